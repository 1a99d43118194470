"""The form in which a tail, an export and an import pass messages between a broker and a command.

Messages stay in their wire encoding, so the broker neither decodes nor encodes them:

    three 32-bit sizes | address | content header | body

The header has the body's full size, even if a tail has truncated the body.
"""

from struct import Struct
from typing import Final

from librt.strings import read_i32_be
from mypy_extensions import i64

from amqbroker.message import Message

SIZES: Final = Struct(">III")
SIZES_BYTES: Final = 12


def pack_prefix(address: bytes, header: bytes, body_bytes: int) -> bytes:
    """Return the part of a packed message that precedes its body."""
    return SIZES.pack(len(address), len(header), body_bytes) + address + header


def unpack_at(data: bytes, start: i64) -> Message:
    """Return the message at an offset, without validating its parts. Raises ValueError."""
    if start + SIZES_BYTES > i64(len(data)):
        raise ValueError("a packed message is truncated")
    address = start + SIZES_BYTES
    header = address + (i64(read_i32_be(data, start)) & 0xFFFFFFFF)
    body = header + (i64(read_i32_be(data, start + 4)) & 0xFFFFFFFF)
    end = body + (i64(read_i32_be(data, start + 8)) & 0xFFFFFFFF)
    if end > i64(len(data)):
        raise ValueError("a packed message is truncated")
    return Message(0, data[address:header], 0, data[header:body], data[body:end], False)


def last_message(data: bytes) -> tuple[int, int, int]:
    """Return the start, the start of the body and the end of the last message whose sizes the data
    has. The last two may be beyond the data.
    """
    start = body = end = 0
    while end + SIZES_BYTES <= len(data):
        address_bytes, header_bytes, body_bytes = SIZES.unpack_from(data, end)
        start, body = end, end + SIZES_BYTES + address_bytes + header_bytes
        end = body + body_bytes
    return start, body, end


def packed_size(message: Message) -> i64:
    return SIZES_BYTES + i64(len(message.address) + len(message.header) + len(message.body))


def unpack(data: bytes) -> list[Message]:
    """Return all messages. Raises ValueError."""
    messages: list[Message] = []
    position: i64 = 0
    while position < i64(len(data)):
        message = unpack_at(data, position)
        messages.append(message)
        position += packed_size(message)
    return messages
