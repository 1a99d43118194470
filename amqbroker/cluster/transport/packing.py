"""Encodes the fields of inter-node messages: 8-byte integers, length-prefixed byte strings and
client messages.
"""

from typing import final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.message import Message


class PacketError(ValueError):
    """Data received from another node is malformed."""


@final
class Packer:
    """Encodes a sequence of values."""

    __slots__ = ("out",)

    def __init__(self) -> None:
        self.out = BytesWriter()

    def number(self, value: i64) -> None:
        """Write a signed 64-bit integer."""
        write_i64_be(self.out, value)

    def numbers(self, values: list[int]) -> None:
        """Write several integers, without their count."""
        for value in values:
            write_i64_be(self.out, value)

    def pairs(self, values: list[tuple[int, int]]) -> None:
        """Write a count, and that many pairs of integers."""
        self.number(len(values))
        for first, second in values:
            self.number(first)
            self.number(second)

    def blob(self, value: bytes) -> None:
        """Write a length-prefixed byte string."""
        write_i32_be(self.out, i32(len(value)))
        self.out.write(value)

    def blob_size(self, value: bytes) -> None:
        """Write only the length prefix of a large byte string, which the caller then appends."""
        write_i32_be(self.out, i32(len(value)))

    def text(self, value: str) -> None:
        """Write a length-prefixed UTF-8 string."""
        self.blob(value.encode("utf-8", "surrogateescape"))

    def take(self) -> bytes:
        """Return the encoded bytes and reset the packer."""
        data = self.out.getvalue()
        self.out.truncate(0)
        return data


def pack_integers(*numbers: i64) -> bytes:
    """Encode a message body that consists only of integers."""
    out = BytesWriter()
    for number in numbers:
        write_i64_be(out, number)
    return out.getvalue()


def pack_ranges(queue_id: i64, priority: i64, ranges: list[tuple[int, int]]) -> bytes:
    """Encode a message body that lists index ranges of one line."""
    out = BytesWriter()
    write_i64_be(out, queue_id)
    write_i64_be(out, priority)
    for first, last in ranges:
        write_i64_be(out, first)
        write_i64_be(out, last)
    return out.getvalue()


@final
class Unpacker:
    """Decodes values written by `Packer`. Raises PacketError if the data is truncated."""

    __slots__ = ("_data", "_offset")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset: i64 = 0

    def number(self) -> int:
        """Read a signed 64-bit integer."""
        return read_i64_be(self._data, self._skip(8))

    def pair(self) -> tuple[int, int]:
        return self.number(), self.number()

    def pairs(self) -> list[tuple[int, int]]:
        """Read a count, and that many pairs of integers."""
        return [self.pair() for _ in range(self.number())]

    def remaining_pairs(self) -> list[tuple[int, int]]:
        """Read pairs of integers up to the end."""
        found: list[tuple[int, int]] = []
        while self.has_more():
            found.append(self.pair())
        return found

    def blob(self) -> bytes:
        """Read a length-prefixed byte string."""
        start = self._skip(i64(read_i32_be(self._data, self._skip(4))) & 0xFFFFFFFF)
        return self._data[start : self._offset]

    def text(self) -> str:
        """Read a length-prefixed UTF-8 string."""
        return self.blob().decode("utf-8", "surrogateescape")

    def has_more(self) -> bool:
        """Return whether unread bytes remain."""
        return self._offset < len(self._data)

    def _skip(self, size: i64) -> i64:
        """Advance past `size` bytes, and return their offset."""
        start = self._offset
        end = start + size
        if end > len(self._data):
            raise PacketError(f"truncated message: {end - len(self._data)} bytes are missing")
        self._offset = end
        return start


def read_message(body: bytes, start: i64, persistent: bool) -> Message:
    """Decode the client message in `body[start:]`. Raises PacketError."""
    size: i64 = len(body)
    address_end = _field_end(body, start, size)
    header_end = _field_end(body, address_end, size)
    return Message(
        0,
        body[start + 4 : address_end],
        0,
        body[address_end + 4 : header_end],
        body[header_end:],
        persistent,
    )


def _field_end(body: bytes, start: i64, size: i64) -> i64:
    """Return the end offset of the length-prefixed field at `start`."""
    if start + 4 > size:
        raise PacketError("truncated client message")
    end = start + 4 + (i64(read_i32_be(body, start)) & 0xFFFFFFFF)
    if end > size:
        raise PacketError("truncated client message")
    return end
