"""Logging to standard error, one line per event, as text or JSON.

All loggers are children of `amqbroker`. Structured fields go in `extra`, not in the message:

    logger.info("client connected", extra={"peer": "10.0.0.1:40000", "user": "ann"})

Client-supplied strings such as names and close reasons end up in the log. Control characters are
therefore escaped, so that a client cannot split or forge a line.
"""

from __future__ import annotations

import logging
import re
import sys
import time
from functools import lru_cache
from typing import Final, TextIO

ROOT_LOGGER: Final = "amqbroker"

# The standard attributes of a LogRecord. Any other attribute was passed in `extra`.
_STANDARD_ATTRIBUTES: Final = frozenset(
    logging.LogRecord("", 0, "", 0, "", (), None).__dict__.keys()
    | {"asctime", "message", "taskName"}
)
_ESCAPES: Final = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))} | {
    0x0A: "\\n",
    0x0D: "\\r",
    0x09: "\\t",
    0x2028: "\\u2028",
    0x2029: "\\u2029",
}

# Values that contain one of these characters are quoted.
_NEEDS_QUOTES: Final = re.compile(r'[ ="\\\t\n\r]')


def configure(level: str, log_format: str, stream: TextIO | None = None) -> None:
    """Send the broker's log to `stream` (default: standard error), replacing any earlier handler.

    `level` is debug, info, warning or error; `log_format` is text or json.
    """
    handler = logging.StreamHandler(sys.stderr if stream is None else stream)
    handler.setFormatter(_json_formatter() if log_format == "json" else TextFormatter())
    logger = logging.getLogger(ROOT_LOGGER)
    logger.handlers[:] = [handler]
    set_level(level)
    logger.propagate = False


def set_level(level: str) -> None:
    """Set the minimum level of logged events."""
    logging.getLogger(ROOT_LOGGER).setLevel(level.upper())


def disable_caller_info() -> None:
    """Speed up logging in the whole process by not collecting caller, thread or process details."""
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False


class TextFormatter(logging.Formatter):
    """The formatter for the text log format.

    Extra fields are appended as key=value, unless the message already contains them:

        2026-01-31T12:00:00.000Z INFO amqbroker.server client connected peer=10.0.0.1:40000
    """

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as a single line, escaping the newlines in any traceback."""
        message = record.getMessage()
        words = [
            _timestamp(record.created),
            record.levelname,
            record.name,
            _escape(message),
        ]
        words += [
            f"{key}={_quote_if_needed(value)}"
            for key, value in record.__dict__.items()
            if key not in _STANDARD_ATTRIBUTES and not _is_in_message(key, str(value), message)
        ]
        if record.exc_info:
            words.append(f"error={_quote_if_needed(self.formatException(record.exc_info))}")
        return " ".join(words)


def _is_in_message(key: str, value: str, message: str) -> bool:
    """Return whether the message already contains the field, as in `user 'ann'` or `channel 3`."""
    if f"{key} '{value}'" in message:
        return True
    _, found, rest = message.partition(f"{key} {value}")
    return found != "" and not rest[:1].isalnum()


def _timestamp(created: float) -> str:
    seconds, milliseconds = divmod(int(created * 1000), 1000)
    return f"{_format_seconds(seconds)}.{milliseconds:03d}Z"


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


def _json_formatter() -> logging.Formatter:
    # Imported lazily, so that a broker that logs as text starts faster.
    from pythonjsonlogger.json import JsonFormatter

    class Formatter(JsonFormatter):
        """Formats an event as a JSON object with time, level, logger, message and extra fields."""

        def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
            return _timestamp(record.created)

    return Formatter(
        "%(asctime)s %(levelname)s %(name)s %(message)s",
        rename_fields={
            "asctime": "time",
            "levelname": "level",
            "name": "logger",
            "exc_info": "error",
        },
    )
