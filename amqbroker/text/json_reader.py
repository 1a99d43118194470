"""Parses the JSON that users supply, in steps if it is large, such as the definitions of a broker.

A thread would not help, because the parser holds the GIL. Objects are parsed member by member, and
arrays element by element. Each element is left to the standard parser.
"""

import json
import re
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from typing import Any, Final, final

from amqbroker.text.decoding import NESTING_MAX, TOO_DEEP, Steps, finish

_WHITESPACE: Final = re.compile(r"[ \t\n\r]*")
_COMMA: Final = re.compile(r"[ \t\n\r]*,[ \t\n\r]*")
_AS_BRACKETS: Final = bytes.maketrans(b"{}", b"[]")
_NOT_BRACKETS: Final = bytes(byte for byte in range(256) if byte not in b"[]{}")
# Possible lone surrogates, as JSON escapes and as UTF-8. Valid escaped pairs do not match.
# Keep the patterns separate: `re` searches much faster for a pattern with a literal prefix.
_ESCAPED_SURROGATE: Final = re.compile(
    rb"\\u[dD](?:[89abAB]..(?!\\u[dD][c-fC-F])|[c-fC-F](?<!\\u[dD][89abAB]..\\u..))"
)
_ENCODED_SURROGATE: Final = re.compile(rb"\xed[\xa0-\xbf]")

# Returns a value and the position after it.
type _Part = Generator[None, None, tuple[Any, int]]


class LoneSurrogateError(ValueError):
    """A string is not text. The surrogates that escape the bytes of a name do count as text."""


def check_surrogates(value: object, data: bytes) -> object:
    """Return the value that was parsed from `data`, or raise LoneSurrogateError."""
    if _ESCAPED_SURROGATE.search(data) or _ENCODED_SURROGATE.search(data):
        try:
            json.dumps(value, ensure_ascii=False).encode("utf-8", "surrogateescape")
        except UnicodeEncodeError:
            raise LoneSurrogateError("a string contains a lone surrogate") from None
    return value


def read_json(text: str) -> Any:
    """Parse a short text, such as an argument. Raises ValueError, also if it is nested too deep."""
    return finish(JsonReader(text).read())


def read_if_valid(data: bytes) -> Any:
    """Parse a document with unique keys twice as fast as `JsonReader`, but without steps.

    Return None if only `JsonReader` can tell whether the document is valid, or where it is not.
    """
    brackets = data.translate(_AS_BRACKETS, _NOT_BRACKETS)
    for _ in range(NESTING_MAX):
        if not (brackets := brackets.replace(b"[]", b"")):
            with suppress(ValueError, RecursionError):
                return json.loads(data, object_pairs_hook=_without_duplicates)
            break
    return None


@final
class JsonReader:
    """A parser for one document. As in `json.loads`, the last of two equal keys wins by default."""

    def __init__(self, text: str, *, has_unique_keys: bool = False) -> None:
        self._text = text
        self._has_unique_keys = has_unique_keys
        hook = _without_duplicates if has_unique_keys else None
        # The type stubs omit the scanner, which parses one value at an offset.
        self._scan = json.JSONDecoder(object_pairs_hook=hook).scan_once  # type: ignore[attr-defined]

    def read(self) -> Steps[Any]:
        """Parse the document. Raises JSONDecodeError."""
        value, end = yield from self._value(self._skip(0), 0)
        if (end := self._skip(end)) < len(self._text):
            raise self._error("Extra data", end)
        return value

    def _value(self, start: int, depth: int) -> _Part:
        if not self._text.startswith(("{", "["), start):
            return self._whole(start, depth)
        if depth == NESTING_MAX:
            raise self._error(TOO_DEEP, start)
        read = self._object if self._text[start] == "{" else self._array
        return (yield from read(self._skip(start + 1), depth + 1))

    def _object(self, position: int, depth: int) -> _Part:
        members: dict[str, object] = {}
        while not self._text.startswith("}", position):
            start = self._after(",", position) if members else position
            if not self._text.startswith('"', start):
                raise self._error("Expecting property name enclosed in double quotes", start)
            name, position = self._whole(start, depth)
            if self._has_unique_keys and name in members:
                raise self._error(_twice(name), start)
            position = self._after(":", self._skip(position))
            members[name], position = yield from self._value(position, depth)
            position = self._skip(position)
            yield
        return members, position + 1

    def _array(self, position: int, depth: int) -> _Part:
        text = self._text
        elements: list[object] = []
        while elements or not text.startswith("]", position):
            element, position = self._whole(position, depth)
            elements.append(element)
            if (comma := _COMMA.match(text, position)) is None:
                break
            position = comma.end()
            yield
        if not text.startswith("]", position := self._skip(position)):
            raise self._error("Expecting ',' delimiter", position)
        return elements, position + 1

    def _whole(self, start: int, depth: int) -> tuple[Any, int]:
        try:
            value, end = self._scan(self._text, start)
        except StopIteration as stop:
            raise self._error("Expecting value", stop.value) from None
        except RecursionError:
            raise self._error(TOO_DEEP, start) from None
        except json.JSONDecodeError:
            raise
        except ValueError as error:
            raise self._error(str(error), start) from None
        # Counting brackets is much faster than visiting the value.
        room, count = NESTING_MAX - depth, self._text.count
        may_be_deep = (
            end - start > 2 * room and count("[", start, end) + count("{", start, end) > room
        )
        if may_be_deep and is_deeper(value, room):
            raise self._error(TOO_DEEP, start)
        return value, end

    def _after(self, delimiter: str, position: int) -> int:
        if not self._text.startswith(delimiter, position):
            raise self._error(f"Expecting '{delimiter}' delimiter", position)
        return self._skip(position + 1)

    def _skip(self, position: int) -> int:
        match = _WHITESPACE.match(self._text, position)
        assert match is not None, position
        return match.end()

    def _error(self, problem: str, position: int) -> ValueError:
        if self._text.startswith(("//", "/*", "#"), position):
            problem = "Comments are not allowed"
        elif problem.startswith(("Expecting value", "Expecting property")):
            before = self._text[max(position - 200, 0) : position].rstrip()
            if before.endswith(",") and self._text.startswith(("]", "}"), position):
                problem = "Illegal trailing comma"
        return json.JSONDecodeError(problem, self._text, position)


def is_deeper(value: object, levels: int) -> bool:
    """Return whether a JSON value has more than this many levels of objects and arrays."""
    if isinstance(value, dict):
        value = list(value.values())
    if not isinstance(value, list):
        return False
    return levels <= 0 or any(is_deeper(item, levels - 1) for item in value)


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    table = dict(pairs)
    if len(table) < len(pairs):
        raise ValueError(_twice(Counter(name for name, _ in pairs).most_common(1)[0][0]))
    return table


def _twice(name: str) -> str:
    return f"the key {name[:64]!r} appears twice in one object"
