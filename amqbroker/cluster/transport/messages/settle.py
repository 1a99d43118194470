"""SETTLE, which a node resends until a serving leader has applied it (claims.py)."""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.queues.header_times import NO_TIME
from amqbroker.queues.waiting.public import NO_KEY
from amqbroker.sessions.transactions.buffer import ACK, FAIL, REQUEUE

# The index that encodes a `ConsumerLeft`.
_NO_MESSAGE: Final = -1


class Settlement:
    """A client's settlement of a message that another leader delivered."""

    __slots__ = (
        "channel_number",
        "client_id",
        "consumer_name",
        "deliveries",
        "eta_ms",
        "group_key",
        "index",
        "line_id",
        "outcome",
        "position",
        "queue_id",
        "term",
    )

    def __init__(self, queue_id: i64, client_id: int, channel_number: int, line_id: i64) -> None:
        self.queue_id: i64 = queue_id
        self.client_id = client_id
        self.channel_number = channel_number
        self.outcome: int = ACK
        self.line_id: i64 = line_id
        self.index: i64 = _NO_MESSAGE
        # The term in which it was sent. A leader of an earlier term must never receive it.
        self.term: i64 = 0
        # The delivery count with which the client received the message.
        self.deliveries: i64 = 0
        self.group_key = NO_KEY
        self.eta_ms: i64 = NO_TIME
        # The name of a stream's consumer, or that of a link that requeues the message.
        self.consumer_name = ""
        # Not transmitted: the sender's journal position when it sent the settlement.
        self.position: i64 = 0

    def message_key(self) -> tuple[int, int]:
        """Return the (line id, index) pair that identifies the message."""
        return int(self.line_id), int(self.index)

    def is_requeue(self) -> bool:
        return self.outcome in (REQUEUE, FAIL)

    def pack(self) -> bytes:
        packer, has_failed = Packer(), self.outcome == FAIL
        packer.numbers([self.queue_id, self.client_id, self.channel_number])
        packer.number(REQUEUE if has_failed else self.outcome)
        packer.numbers([self.line_id, self.index, int(has_failed), self.term, self.deliveries])
        packer.blob(self.group_key)
        packer.number(self.eta_ms)
        if self.consumer_name:
            packer.text(self.consumer_name)
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> Settlement:
        queue_id, client_id, channel = unpacker.number(), unpacker.number(), unpacker.number()
        outcome, line_id, index = unpacker.number(), unpacker.number(), unpacker.number()
        if index == _NO_MESSAGE:
            settlement: Settlement = ConsumerLeft(queue_id, client_id, channel, line_id)
        else:
            settlement = Settlement(queue_id, client_id, channel, line_id)
            settlement.index = index
        settlement.outcome = FAIL if unpacker.number() else outcome
        settlement.term = unpacker.number()
        settlement.deliveries = unpacker.number()
        settlement.group_key = unpacker.blob()
        settlement.eta_ms = unpacker.number()
        settlement.consumer_name = unpacker.text() if unpacker.has_more() else ""
        return settlement


@final
class ConsumerLeft(Settlement):
    """Reports that a consumer has left an auto-delete queue. It names no message."""

    __slots__ = ()


@final
class SettlementsIgnored:
    """Reports that a resigning leader ignores the settlements sent after a journal position."""

    def __init__(self, queue_id: i64, position: i64, term: i64) -> None:
        self.queue_id = queue_id
        self.position = position
        self.term = term

    def pack(self) -> bytes:
        return pack_integers(self.queue_id, self.position, self.term)

    @staticmethod
    def read(unpacker: Unpacker) -> SettlementsIgnored:
        return SettlementsIgnored(unpacker.number(), unpacker.number(), unpacker.number())
