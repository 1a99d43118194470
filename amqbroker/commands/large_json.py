"""Parses a large JSON document in time slices, such as the definitions of 100,000 queues.

A thread would not help, because the parser holds the GIL. Objects are parsed member by member, and
arrays element by element. Each element is left to the standard parser.
"""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Iterator
from typing import Final

import anyio.lowlevel

from amqbroker.server.loop.time_slices import collect

# A shorter document is parsed at once, in a few milliseconds.
LARGE_BYTES_MIN: Final = 256 * 1024
_WHITESPACE: Final = re.compile(r"[ \t\n\r]*")
# Possible lone surrogates, as JSON escapes and as UTF-8. Valid escaped pairs do not match.
# Keep the patterns separate: `re` searches much faster for a pattern with a literal prefix.
_ESCAPED_SURROGATE: Final = re.compile(
    rb"\\u[dD](?:[89abAB]..(?!\\u[dD][c-fC-F])|[c-fC-F](?<!\\u[dD][89abAB]..\\u..))"
)
_ENCODED_SURROGATE: Final = re.compile(rb"\xed[\xa0-\xbf]")
_DECODER: Final = json.JSONDecoder()

# A parser that yields where it may be interrupted, and returns a value and the position after it.
Steps = Generator[None, None, tuple[object, int]]


class LoneSurrogateError(ValueError):
    """A string is not text. The surrogates that escape the bytes of a name do count as text."""


def parse_small_json(data: bytes) -> object:
    """Like `parse_json`, but without a pause."""
    return _encodable(json.loads(data), data)


def _encodable(value: object, data: bytes) -> object:
    if _ESCAPED_SURROGATE.search(data) or _ENCODED_SURROGATE.search(data):
        try:
            json.dumps(value, ensure_ascii=False).encode("utf-8", "surrogateescape")
        except UnicodeEncodeError:
            raise LoneSurrogateError("a string contains a lone surrogate") from None
    return value


async def parse_json(data: bytes) -> object:
    """Return the result of `json.loads`. Raises ValueError or RecursionError, as that does."""
    if len(data) < LARGE_BYTES_MIN:
        return parse_small_json(data)
    text = data.decode(json.detect_encoding(data), "surrogatepass")
    await anyio.lowlevel.checkpoint()
    [(value, end)] = await collect(_document(text))
    end = _skip_whitespace(text, end)
    if end < len(text):
        raise json.JSONDecodeError("Extra data", text, end)
    return _encodable(value, data)


def _document(text: str) -> Iterator[tuple[object, int] | None]:
    result = yield from _value(text, _skip_whitespace(text, 0))
    yield result


def _value(text: str, start: int) -> Steps:
    if text.startswith("{", start):
        return (yield from _object(text, _skip_whitespace(text, start + 1)))
    if text.startswith("[", start):
        return (yield from _array(text, _skip_whitespace(text, start + 1)))
    return _DECODER.raw_decode(text, start)


def _object(text: str, position: int) -> Steps:
    members: dict[str, object] = {}
    while not text.startswith("}", position):
        if members:
            position = _skip_delimiter(text, position, ",")
        if not text.startswith('"', position):
            problem = "Expecting property name enclosed in double quotes"
            raise json.JSONDecodeError(problem, text, position)
        name, position = _DECODER.raw_decode(text, position)
        position = _skip_delimiter(text, _skip_whitespace(text, position), ":")
        members[name], position = yield from _value(text, position)
        position = _skip_whitespace(text, position)
        yield
    return members, position + 1


def _array(text: str, position: int) -> Steps:
    elements: list[object] = []
    while not text.startswith("]", position):
        if elements:
            position = _skip_delimiter(text, position, ",")
        element, position = _DECODER.raw_decode(text, position)
        elements.append(element)
        position = _skip_whitespace(text, position)
        yield
    return elements, position + 1


def _skip_delimiter(text: str, position: int, delimiter: str) -> int:
    if not text.startswith(delimiter, position):
        raise json.JSONDecodeError(f"Expecting '{delimiter}' delimiter", text, position)
    return _skip_whitespace(text, position + 1)


def _skip_whitespace(text: str, position: int) -> int:
    match = _WHITESPACE.match(text, position)
    assert match is not None, position
    return match.end()
