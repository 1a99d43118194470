"""Decoding of the text that users supply, and what its JSON and YAML readers share."""

import json
from collections.abc import Generator
from io import BufferedReader, TextIOWrapper
from typing import Any, Final

# The levels of lists and mappings in a file. An argument table in definitions may need 70.
NESTING_MAX: Final = 100
TOO_DEEP: Final = f"values are nested deeper than {NESTING_MAX} levels"

# Work that yields where it may be interrupted, and returns its result.
type Steps[T] = Generator[None, None, T]


def finish[T](steps: Steps[T]) -> T:
    """Take all steps at once, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: T = stop.value
        return result


def decode_text(data: bytes, encoding: str = "utf-8-sig") -> str:
    """Decode UTF-8 with an optional byte order mark. Raises ValueError for anything else."""
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8 text: save it as UTF-8") from None


def text_lines(stream: Any) -> TextIOWrapper:
    """Decode a binary stream of JSON Lines. Invalid bytes become surrogates."""
    buffered = BufferedReader(stream)
    return TextIOWrapper(buffered, json.detect_encoding(buffered.peek(4)), "surrogateescape")
