"""The text log format, in which extra fields follow the message as key=value:

    2026-01-31T12:00:00.000Z INFO amqbroker.server client connected peer=10.0.0.1:40000

Client-supplied strings such as names and close reasons end up in the log. Control characters are
therefore escaped, so that a client cannot split or forge a line.

This module is compiled, because every connection logs at least two lines.
"""

import re
import time
from functools import lru_cache
from typing import Final

_ESCAPES: Final = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))} | {
    0x0A: "\\n",
    0x0D: "\\r",
    0x09: "\\t",
    0x2028: "\\u2028",
    0x2029: "\\u2029",
}

# Values that contain one of these characters are quoted.
_NEEDS_QUOTES: Final = re.compile(r'[ ="\\\t\n\r]')


def format_line(
    created: float, level: str, logger: str, message: str, fields: dict[str, object]
) -> str:
    """Format an event as one line, omitting the fields that the message already contains."""
    words = [timestamp(created), level, logger, _escape(message)]
    for key, value in fields.items():
        if not _is_in_message(key, str(value), message):
            words.append(format_field(key, value))
    return " ".join(words)


def format_field(key: str, value: object) -> str:
    """Format a field as key=value."""
    return f"{key}={_quote_if_needed(value)}"


def _is_in_message(key: str, value: str, message: str) -> bool:
    """Return whether the message already contains the field, as in `user 'ann'` or `channel 3`."""
    if f"{key} '{value}'" in message:
        return True
    _, found, rest = message.partition(f"{key} {value}")
    return found != "" and not rest[:1].isalnum()


def timestamp(created: float) -> str:
    """Format a Unix time in UTC, with milliseconds."""
    milliseconds = int(created * 1000)
    # A format specification would not be compiled.
    return f"{_format_seconds(milliseconds // 1000)}.{str(1000 + milliseconds % 1000)[1:]}Z"


@lru_cache(maxsize=1)
def _format_seconds(seconds: int) -> str:
    """Format a timestamp in whole seconds. Cached, because many lines share the same second."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))


def _escape(text: str) -> str:
    # Fast path: a printable string contains nothing to escape.
    return text if text.isprintable() else text.translate(_ESCAPES)


def _quote_if_needed(value: object) -> str:
    text = str(value)
    if text and _NEEDS_QUOTES.search(text) is None:
        return _escape(text)
    text = _escape(text.replace("\\", "\\\\").replace('"', '\\"'))
    return f'"{text}"'
