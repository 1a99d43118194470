"""The id of a message for deduplication, as it is read from the message's headers.

An id is the encoded value of one header, with its type octet. The id of several headers is an array
of their values. A queue remembers only a digest of it (deduplication.py).

Clients encode the same number in different widths. Stored digests cannot be converted, so a number
is remembered in the width that it came in, and looked up in the other widths as well.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final

from mypy_extensions import i64

from amqbroker.wire.properties import HEADERS, find_header, flags_of
from amqbroker.wire.tables import (
    ARRAY,
    SIZED,
    SIZES,
    TABLE,
    VOID,
    checked_value_end,
    decode_checked_table,
    encode_table,
)

# One more octet would cost 16 more of memory.
DIGEST_BYTES: Final = 15
NO_ID: Final = b""

# The formats of `struct` for the types of numbers, by their type octets.
_INTEGERS: Final = dict(zip(b"bBsuIilL", [f">{code}" for code in "bBhHiIqq"], strict=True))
_FLOATS: Final = dict(zip(b"fd", (">f", ">d"), strict=True))
NUMBER_TYPES: Final = bytes([*_INTEGERS, *_FLOATS])
# A type octet and a size.
_EMPTY_BYTES: Final = 5


def find_value(header: bytes, name: str) -> i64:
    """Find the value of a header, as `find_header` does; -1 also if it is null or empty."""
    place = find_header(header, name) if flags_of(header) & HEADERS != 0 else -1
    if place < 0 or i64(header[place]) == VOID:
        return -1
    is_sized = i64(SIZES[header[place]]) == SIZED
    return -1 if is_sized and checked_value_end(header, place) == place + _EMPTY_BYTES else place


def read_id(header: bytes, names: list[str]) -> bytes:
    """Read the id in these headers. A message that lacks a value for any of them has NO_ID: the
    other values alone do not identify it."""
    if len(names) == 1:
        return _read_value(header, names[0])
    values = [_read_value(header, name) for name in names]
    if NO_ID in values:
        return NO_ID
    items = b"".join(values)
    return normalized(bytes([ARRAY]) + len(items).to_bytes(4, "big") + items)


def _read_value(header: bytes, name: str) -> bytes:
    place = find_value(header, name)
    return NO_ID if place < 0 else header[place : checked_value_end(header, place)]


def digest_of(message_id: bytes) -> bytes:
    """Compute the digest that stands for an id in memory and on disk."""
    return blake2b(message_id, digest_size=DIGEST_BYTES).digest()


def is_compound(message_id: bytes) -> bool:
    """Whether the id is an array or a table."""
    return i64(message_id[0]) == ARRAY or i64(message_id[0]) == TABLE


def is_number(message_id: bytes) -> bool:
    """Whether the id is an integer or a floating-point number."""
    return message_id[0] in _INTEGERS or message_id[0] in _FLOATS


def normalized(message_id: bytes) -> bytes:
    """Encode all numbers in an id with 64 bits, so that equal ids have equal bytes."""
    if not is_compound(message_id) and not is_number(message_id):
        return message_id
    # As the only field of a table, with an empty name.
    table = (len(message_id) + 1).to_bytes(4, "big") + b"\0" + message_id
    return encode_table(decode_checked_table(table, 0))[5:]


def other_widths(number: bytes, types: bytes) -> list[bytes]:
    """Encode a number in each of these other types that can hold it exactly. Integers never equal
    floating-point numbers."""
    formats = _INTEGERS if number[0] in _INTEGERS else _FLOATS
    found: list[bytes] = []
    for kind in types:
        if kind == number[0] or kind not in formats:
            continue
        value = struct.unpack_from(formats[number[0]], number, 1)
        try:
            encoded = struct.pack(formats[kind], value[0])
        except (struct.error, OverflowError):
            continue
        if struct.unpack(formats[kind], encoded) == value:
            found.append(bytes([kind]) + encoded)
    return found
