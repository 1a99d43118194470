"""Extraction of deduplication ids from message headers.

An id is the encoded value of a header, including its type byte. An id formed from several headers
is an array of their values. Queues store only a digest of the id (cache.py).

Different clients encode the same number in different widths. A stored digest cannot be converted,
so a number is stored in the width in which it arrived, and lookups try the other widths too.
"""

import struct
from hashlib import blake2b
from typing import Final

from mypy_extensions import i64

from amqbroker.message import MOVED, Message
from amqbroker.queues.dead_letters.headers import has_dead_letter_marker
from amqbroker.queues.link_ids import may_be_returning
from amqbroker.wire.properties import find_value
from amqbroker.wire.tables import (
    ARRAY,
    TABLE,
    checked_value_end,
    decode_checked_table,
    encode_table,
)

# With 16 bytes, CPython would allocate 16 more bytes of memory for each digest.
DIGEST_BYTES: Final = 15
NO_ID: Final = b""

# The `struct` formats of the numeric field types, by type byte.
_INTEGER_FORMATS: Final = dict(zip(b"bBsuIilL", [f">{code}" for code in "bBhHiIqq"], strict=True))
_FLOAT_FORMATS: Final = dict(zip(b"fd", (">f", ">d"), strict=True))
NUMBER_TYPES: Final = bytes([*_INTEGER_FORMATS, *_FLOAT_FORMATS])


def read_id(header: bytes, names: list[str]) -> bytes:
    """Return the deduplication id formed from the named headers.

    Return NO_ID if any header has no value, because the remaining headers do not identify the
    message.
    """
    if len(names) == 1:
        return _read_value(header, names[0])
    values = [_read_value(header, name) for name in names]
    if NO_ID in values:
        return NO_ID
    items = b"".join(values)
    return normalize_id(bytes([ARRAY]) + len(items).to_bytes(4, "big") + items)


def _read_value(header: bytes, name: str) -> bytes:
    offset = find_value(header, name)
    return NO_ID if offset < 0 else header[offset : checked_value_end(header, offset)]


def is_exempt(message: Message) -> bool:
    """Return whether the publisher's id must not be checked, because the queue may remember it from
    this very message: a dead letter, or a message moved by an administrator or by federation.
    """
    header = message.header
    return message.bits & MOVED != 0 or has_dead_letter_marker(header) or may_be_returning(header)


def digest_of(message_id: bytes) -> bytes:
    """Compute the digest that represents an id in memory and on disk."""
    return blake2b(message_id, digest_size=DIGEST_BYTES).digest()


def is_compound(message_id: bytes) -> bool:
    """Return whether the id is an array or a table."""
    return i64(message_id[0]) == ARRAY or i64(message_id[0]) == TABLE


def is_number(message_id: bytes) -> bool:
    """Return whether the id is an integer or a floating-point number."""
    return message_id[0] in _INTEGER_FORMATS or message_id[0] in _FLOAT_FORMATS


def normalize_id(message_id: bytes) -> bytes:
    """Encode all numbers in an id with 64 bits, so that equal ids have equal bytes."""
    if not is_compound(message_id) and not is_number(message_id):
        return message_id
    # Wrap the id in a table, under an empty key, to reuse the table codec.
    table = (len(message_id) + 1).to_bytes(4, "big") + b"\0" + message_id
    return encode_table(decode_checked_table(table, 0))[5:]


def encode_in_other_widths(number: bytes, types: bytes) -> list[bytes]:
    """Return the encodings of `number` in each of the other field `types` that can represent it
    exactly. Integers and floating-point numbers are not converted into each other.
    """
    formats = _INTEGER_FORMATS if number[0] in _INTEGER_FORMATS else _FLOAT_FORMATS
    encodings: list[bytes] = []
    for kind in types:
        if kind == number[0] or kind not in formats:
            continue
        value = struct.unpack_from(formats[number[0]], number, 1)
        try:
            encoded = struct.pack(formats[kind], value[0])
        except struct.error, OverflowError:
            continue
        if struct.unpack(formats[kind], encoded) == value:
            encodings.append(bytes([kind]) + encoded)
    return encodings
