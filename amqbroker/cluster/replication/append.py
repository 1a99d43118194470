"""The APPEND message, in which a leader replicates one client message to a mirror.

    APPEND   queue, priority, index, deadline, deliveries, source, number, flags, then the message

`source` and `number` identify the original publish (publish_numbers.py). Both are 0 if that publish
can no longer be resent.

APPEND is used for catch-up. New messages travel as APPEND_RUN (transport/changes.py).
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import PacketError, read_message
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.message import Message

PERSISTENT: Final = 1
APPEND_HEADER_BYTES: Final = 57
# Flag: the message is an older one that the mirror is missing, not a new publish.
CATCH_UP: Final = 2


@final
class Append:
    """A decoded APPEND message."""

    __slots__ = (
        "deliveries",
        "expires_at",
        "index",
        "is_catch_up",
        "message",
        "priority",
        "publish_number",
        "queue_id",
        "source_id",
    )

    def __init__(self, body: bytes) -> None:
        """Decode the body of an APPEND. Raises PacketError."""
        if len(body) < APPEND_HEADER_BYTES:
            raise PacketError("truncated APPEND message")
        self.queue_id: i64 = read_i64_be(body, 0)
        self.priority: i64 = read_i64_be(body, 8)
        self.index: i64 = read_i64_be(body, 16)
        self.expires_at: i64 = read_i64_be(body, 24)
        self.deliveries: i64 = read_i64_be(body, 32)
        self.source_id: i64 = read_i64_be(body, 40)
        self.publish_number: i64 = read_i64_be(body, 48)
        self.is_catch_up = body[56] & CATCH_UP != 0
        self.message = read_message(body, APPEND_HEADER_BYTES, body[56] & PERSISTENT != 0)


def begin_append(connection: PeerLink, message: Message) -> BytesWriter:
    """Start an APPEND. The caller writes the first five fields, then calls `end_append`."""
    size = APPEND_HEADER_BYTES + 8 + len(message.address) + len(message.header) + len(message.body)
    return connection.begin(protocol.APPEND, size)


def end_append(out: BytesWriter, message: Message, source: i64, number: i64, flags: i64) -> None:
    """Write the remaining fields of an APPEND. The caller then writes the message."""
    write_i64_be(out, source)
    write_i64_be(out, number)
    out.append(int(flags | (PERSISTENT if message.persistent else 0)))
