"""Packet framing. At the end of a turn, a node sends each peer its messages in a single packet.

A packet is processed completely or not at all. Its header carries the sender's position and
acknowledges the receiver's positions at three levels:

    4 bytes   size of the rest of the packet
    8 bytes   position of the sender's turn
    8 bytes   seen: the sender has processed the receiver's turns up to this position
    8 bytes   stored: their effects are on the sender's disk
    8 bytes   done: their effects are also on all other nodes that must have them
    then for each message: 1 byte type, 4 bytes size, the body

Replication waits for `stored` and forwarding waits for `done`. With a single level, two nodes that
forward to each other would deadlock.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be
from mypy_extensions import i32, i64, u8

from amqbroker.cluster.transport.packing import PacketError
from amqbroker.message import Message
from amqbroker.wire.outbox import LARGE_BODY_BYTES

HEADER_BYTES: Final = 36
# The size of a message's type and length prefix.
MESSAGE_HEADER_BYTES: Final = 5
# A write buffer that has grown beyond this size is discarded instead of reused.
BUFFER_BYTES_MAX: Final = 1024 * 1024
# The maximum packet size, which fits the largest client message plus a turn's other output.
PACKET_BYTES_MAX: Final = 1 << 30


@final
class Packet:
    """A decoded packet. `messages` holds (type, body) pairs, and `size` is the encoded size."""

    __slots__ = (
        "done_position",
        "messages",
        "position",
        "seen_position",
        "size",
        "stored_position",
    )

    def __init__(self, position: int, seen: int, stored: int, done: int) -> None:
        self.size: i64 = 0
        self.position: i64 = position
        self.seen_position: i64 = seen
        self.stored_position: i64 = stored
        self.done_position: i64 = done
        self.messages: list[tuple[int, bytes]] = []


@final
class PacketWriter:
    """Builds one packet from the messages that a turn sends to one peer."""

    def __init__(self) -> None:
        self._out = _new_buffer()
        # The large byte strings, which are not copied, each with its offset in `_out`.
        self._references: list[tuple[int, bytes]] = []
        self._referenced_bytes: i64 = 0
        # The offset in `_out` of the body that `begin_unsized` started, and `size()` at that time.
        self._size_before_body: i64 = 0
        self._body_offset: i64 = 0

    def add(self, kind: int, body: bytes) -> None:
        self.begin(kind, len(body))
        self.write(body)

    def write(self, data: bytes) -> None:
        """Append bytes to the current message, without copying a large string."""
        if len(data) < LARGE_BODY_BYTES:
            self._out.write(data)
        else:
            self._references.append((len(self._out), data))
            self._referenced_bytes += len(data)

    def write_field(self, data: bytes) -> None:
        """Append a length-prefixed byte string."""
        write_i32_be(self._out, i32(len(data)))
        self.write(data)

    def write_message(self, message: Message) -> None:
        """Append a client message: length-prefixed address and header, followed by the raw body."""
        self.write_field(message.address)
        self.write_field(message.header)
        self.write(message.body)

    def begin(self, kind: int, size: i64) -> BytesWriter:
        """Start a message. The caller must write exactly `size` body bytes to the returned
        buffer.
        """
        self._out.append(kind)
        write_i32_be(self._out, i32(size))
        return self._out

    def begin_unsized(self, kind: int) -> BytesWriter:
        """Start a message of unknown size. The caller writes the body, then calls `end_unsized`."""
        out = self.begin(kind, 0)
        self._body_offset = len(out)
        self._size_before_body = self.size()
        return out

    def end_unsized(self) -> None:
        """Fill in the size of the message that `begin_unsized` started."""
        _patch_int(self._out, self._body_offset - 4, 4, self.size() - self._size_before_body)

    def size(self) -> int:
        """Return the number of buffered bytes, excluding the packet header."""
        return len(self._out) + self._referenced_bytes - HEADER_BYTES

    def take(self, position: i64, seen: i64, stored: i64, done: i64) -> list[bytes]:
        """Return the pieces of the finished packet, and reset the writer."""
        out = self._out
        size: i64 = len(out)
        _patch_int(out, 0, 4, size + self._referenced_bytes - 4)
        _patch_int(out, 4, 8, position)
        _patch_int(out, 12, 8, seen)
        _patch_int(out, 20, 8, stored)
        _patch_int(out, 28, 8, done)
        packet = out.getvalue()
        if size > BUFFER_BYTES_MAX:
            self._out = _new_buffer()
        else:
            # Reuse the buffer so that it does not have to grow again.
            out.truncate(HEADER_BYTES)
        if not self._references:
            return [packet]
        pieces: list[bytes] = []
        start = 0
        for offset, data in self._references:
            pieces += [packet[start:offset], data]
            start = offset
        pieces.append(packet[start:])
        self._references, self._referenced_bytes = [], 0
        return [piece for piece in pieces if piece]


def _new_buffer() -> BytesWriter:
    """Return a buffer with space reserved for the packet header."""
    out = BytesWriter()
    out.write(bytes(HEADER_BYTES))
    return out


def _patch_int(out: BytesWriter, offset: i64, size: i64, value: i64) -> None:
    """Overwrite `size` bytes at `offset` with a big-endian integer."""
    while size > 0:
        size -= 1
        out[offset + size] = u8(value & 0xFF)
        value >>= 8


@final
class PacketReader:
    """Reassembles packets from a byte stream."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._buffered_bytes: i64 = 0

    def receive(self, data: bytes) -> list[Packet]:
        """Add received bytes and return the complete packets. Raises PacketError if malformed."""
        self._chunks.append(data)
        self._buffered_bytes += len(data)
        packets: list[Packet] = []
        if self._buffered_bytes < HEADER_BYTES or self._buffered_bytes < self._next_packet_size():
            return packets
        data = self._chunks[0] if len(self._chunks) == 1 else b"".join(self._chunks)
        self._chunks = [data]
        offset: i64 = 0
        end: i64 = len(data)
        while end - offset >= HEADER_BYTES:
            size = _packet_size_at(data, offset)
            if end - offset < size:
                break
            packets.append(_decode_packet(data, offset, offset + size))
            offset += size
        rest = data[offset:]
        self._chunks = [rest] if rest else []
        self._buffered_bytes = len(rest)
        return packets

    def _next_packet_size(self) -> i64:
        """Return the size of the first buffered packet."""
        first = self._chunks[0]
        if len(first) < 4:
            first = b"".join(self._chunks)
            self._chunks = [first]
        return _packet_size_at(first, 0)


def _packet_size_at(data: bytes, offset: i64) -> i64:
    """Return the size of the packet that starts at `offset`."""
    size = 4 + i64(read_i32_be(data, offset))
    if size < HEADER_BYTES or size > PACKET_BYTES_MAX:
        raise PacketError(f"invalid packet size: {size} bytes")
    return size


def _decode_packet(data: bytes, start: i64, end: i64) -> Packet:
    packet = Packet(
        read_i64_be(data, start + 4),
        read_i64_be(data, start + 12),
        read_i64_be(data, start + 20),
        read_i64_be(data, start + 28),
    )
    packet.size = end - start
    offset = start + HEADER_BYTES
    while offset < end:
        if offset + MESSAGE_HEADER_BYTES > end:
            raise PacketError("truncated message header")
        body = offset + MESSAGE_HEADER_BYTES
        after = body + i64(read_i32_be(data, offset + 1))
        if after < body or after > end:
            raise PacketError("message is longer than its packet")
        packet.messages.append((data[offset], data[body:after]))
        offset = after
    return packet
