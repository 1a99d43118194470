"""Divides a file of messages into JSON objects, in bounded memory and without parsing them.

The file has one object per line, until a line begins an array or an indented object. From there on,
it is a series of objects and arrays of objects in any layout.
"""

import re
from collections.abc import Iterator
from typing import Final, TextIO, final

PIECE_CHARACTERS: Final = 1024 * 1024
# The most that an object may have besides its payload. This bounds the cost of parsing it.
FIELDS_BYTES_MAX: Final = 4 * 1024 * 1024
FIELDS_ERROR: Final = f"apart from its payload, it has more than {FIELDS_BYTES_MAX:,} bytes"
# Files that were concatenated may have several byte order marks.
SPACE: Final = "\ufeff \t\r\n"
SEPARATORS: Final = re.compile(rb"(?:[\s,]++|\xef\xbb\xbf)*+")
# Everything before the next bracket, or before a string that has no end yet.
NO_BRACKETS: Final = re.compile(rb'(?:[^][{}"]++|"(?:[^"\\]++|\\.)*+")*+', re.DOTALL)
STRING_CONTENT: Final = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)


@final
class JsonValues:
    """The texts of a file's objects. A blank line is an empty text."""

    def __init__(self, file: TextIO, bytes_max: int) -> None:
        # Whether each text so far is a line.
        self.has_lines = True
        self._file = file
        self._bytes_max = bytes_max
        self._buffer = bytearray()

    def texts(self) -> Iterator[str | bytearray]:
        """Yield the texts. Raises ValueError for the next one."""
        readline = self._file.readline
        while line := readline(PIECE_CHARACTERS):
            text = line.lstrip(SPACE)
            if text[:1] == "[" or text == "{\n":
                self.has_lines = False
                self._add(text)
                yield from self._objects()
                return
            if len(line) < PIECE_CHARACTERS:
                yield text
                continue
            # As a string, one rare character would quadruple the size of the line.
            self._add(text)
            while not line.endswith("\n") and (line := readline(PIECE_CHARACTERS)):
                self._add(line)
            yield self._take(len(self._buffer))

    def _add(self, text: str) -> None:
        if len(self._buffer) > self._bytes_max:
            raise ValueError(f"it is longer than the limit of {self._bytes_max:,} bytes")
        self._buffer += text.encode("utf-8", "surrogateescape")

    def _read(self) -> bool:
        text = self._file.read(PIECE_CHARACTERS)
        self._add(text)
        return text != ""

    def _take(self, end: int) -> bytearray:
        """Remove the start of the buffer, and copy only the smaller part."""
        taken = self._buffer
        if 2 * end < len(taken):
            taken = taken[:end]
            del self._buffer[:end]
        else:
            self._buffer = taken[end:]
            del taken[end:]
        return taken

    def _skip(self, pattern: re.Pattern[bytes], start: int) -> int:
        found = pattern.match(self._buffer, start)
        return start if found is None else found.end()

    def _objects(self) -> Iterator[bytearray]:
        is_in_array = False
        while True:
            del self._buffer[: self._skip(SEPARATORS, 0)]
            first = bytes(self._buffer[:1])
            if first == b"{":
                yield self._take(self._object_end())
            elif first == (b"]" if is_in_array else b"["):
                is_in_array = not is_in_array
                del self._buffer[0]
            elif first:
                raise ValueError("each message must be one JSON object")
            elif not self._read():
                break
        if is_in_array:
            raise ValueError("the array has no end, so the file may be truncated")

    def _object_end(self) -> int:
        position = depth = brackets = 0
        is_in_string = False
        while True:
            position = self._skip(STRING_CONTENT if is_in_string else NO_BRACKETS, position)
            found = bytes(self._buffer[position : position + 1])
            if found in (b"", b"\\"):
                if not self._read():
                    raise ValueError("it has no end, so the file may be truncated")
                continue
            position += 1
            if found == b'"':
                is_in_string = not is_in_string
                continue
            depth += 1 if found in b"[{" else -1
            brackets += 1
            if depth == 0:
                return position
            if brackets > FIELDS_BYTES_MAX:
                raise ValueError(FIELDS_ERROR)
