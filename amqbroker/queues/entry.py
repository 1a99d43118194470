"""A queue's reference to a message, together with its delivery state."""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import ON_REMOTE_NODE, RELEASED_MESSAGE, TERM_BITS, Entry, Message
from amqbroker.queues.hidden_headers import as_seen_by_links, without_hidden_headers
from amqbroker.queues.link_ids import was_delivered_elsewhere, with_outgoing_link_id
from amqbroker.wire.properties import find_header, with_edited_headers
from amqbroker.wire.tables import decode_checked_value

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.line import Line

DELIVERY_COUNT_HEADER: Final = "x-delivery-count"
# RabbitMQ 4.3 counts every requeue in this header, but only failures in `x-delivery-count`. This
# broker counts every requeue in both.
ACQUIRED_COUNT_HEADER: Final = "x-acquired-count"
_NEVER_ENQUEUED: Final = -1


@final
@mypyc_attr(acyclic=True)
class QueueEntry(Entry):
    """A message in a line, with its delivery state.

    While the entry is unacknowledged, `delivery_tag` is its tag on the channel and `consumer` is
    its recipient, or None for `basic.get`. `counts_in_global_prefetch` is true if it counts towards
    the channel's global prefetch limit. `outstanding` is cleared when it is settled or requeued.
    `counted_bytes` is its contribution to the line's `unacked_bytes` or `dead_letter_bytes`, stored
    because the message may no longer be in memory when it is subtracted.
    `is_dead_lettering` marks an entry that is being dead-lettered.

    To save memory, the facts of other states share these slots. Only the accessors below know how.

    `acyclic` exempts entries from cyclic garbage collection, which saves 16 bytes and 80
    instructions each. An entry and its queue do form a cycle, but deleting the queue breaks it.
    """

    __slots__ = (
        "consumer",
        "counted_bytes",
        "counts_in_global_prefetch",
        "delivery_tag",
        "is_dead_lettering",
        "line",
        "outstanding",
    )

    def __init__(self, message: Message, line: Line, index: i64) -> None:
        super().__init__(message, line.id, index)
        self.line = line
        self.delivery_tag: i64 = 0
        self.consumer: Consumer | None = None
        self.counted_bytes: i64 = 0
        self.counts_in_global_prefetch = False
        self.outstanding = False
        self.is_dead_lettering = False

    def is_from_earlier_term(self) -> bool:
        """Return whether the message was enqueued under an earlier leader of its replicated
        queue.
        """
        return self.index >> TERM_BITS < self.line.next_index >> TERM_BITS

    def message_to_send(self, wants_link_id: bool = False) -> Message:
        """Return the message to send to a client. Hidden headers are removed, and a redelivery gets
        delivery-count headers if the queue counts deliveries. Read `redelivered` afterwards.
        """
        message = self.message
        header = message.header
        queue = self.line.queue
        if queue.has_hidden_headers:
            self.redelivered = self.redelivered or was_delivered_elsewhere(header)
            if wants_link_id:
                header = with_outgoing_link_id(as_seen_by_links(header), queue.id)
            else:
                header = without_hidden_headers(header)
        if self.deliveries != 0 and queue.rules.counts_deliveries:
            requeues = int(self.deliveries)
            counts: FieldTable = {DELIVERY_COUNT_HEADER: requeues, ACQUIRED_COUNT_HEADER: requeues}
            header = with_edited_headers(header, counts, [])
        if header is message.header:
            return message
        return Message(
            message.channel, message.address, 0, header, message.body, message.persistent
        )

    # An entry that no channel holds is in at most one of the following states.

    def group_number(self) -> i64:
        """Return the number of the group for which a blocked entry waits."""
        return self.delivery_tag

    def set_group_number(self, number: i64) -> None:
        self.delivery_tag = number

    def due_ms(self) -> i64:
        """Return the Unix time at which a scheduled entry is due or expires."""
        return self.delivery_tag

    def set_due_ms(self, time_ms: i64) -> None:
        self.delivery_tag = time_ms

    def is_scheduled_task(self) -> bool:
        """Return whether a scheduled entry is a Celery task, even if it is paged out."""
        return self.counted_bytes != 0

    def set_scheduled_task(self, is_task: bool) -> None:
        self.counted_bytes = 1 if is_task else 0

    def retry_at_us(self) -> i64:
        """Return the end of a retry delay, on the clock of the queue's `Retries`."""
        return self.delivery_tag

    def set_retry_at_us(self, time_us: i64) -> None:
        self.delivery_tag = time_us

    def route_number(self) -> i64:
        """Return the number of the route for which an unroutable dead letter waits."""
        return self.delivery_tag

    def set_route_number(self, number: i64) -> None:
        self.delivery_tag = number

    def waiting_key(self) -> i64:
        """Return whichever of these four applies, for containers that serve several states."""
        return self.delivery_tag

    def set_waiting_key(self, key: i64) -> None:
        self.delivery_tag = key

    def is_refused(self) -> bool:
        """Return whether a full queue has dead-lettered the entry instead of enqueuing it.

        Such an entry has the same index as the next message that the queue accepts.
        """
        return self.delivery_tag == _NEVER_ENQUEUED

    def set_refused(self) -> None:
        self.delivery_tag = _NEVER_ENQUEUED

    # The facts of a `remote_delivery`, which the queue's next leader may need.

    def leader_tag(self) -> i64:
        """Return the delivery's tag on the leader, or 0 if that session or term has ended."""
        return self.deliveries

    def set_leader_tag(self, tag: i64) -> None:
        self.deliveries = tag

    def remote_delivery_count(self) -> i64:
        return self.counted_bytes

    def remote_eta_ms(self) -> i64:
        return self.expires_at

    def remote_group_key(self) -> bytes:
        return self.message.address


def remote_delivery(
    line: Line, index: i64, group_key: bytes, delivery_count: i64, eta_ms: i64
) -> QueueEntry:
    """Return the placeholder that a channel keeps for a message that is stored on another node."""
    message = Message(0, group_key, 0, b"", b"", False) if group_key else RELEASED_MESSAGE
    entry = QueueEntry(message, line, index)
    entry.file = ON_REMOTE_NODE
    entry.counted_bytes = delivery_count
    entry.expires_at = eta_ms
    return entry


def delivery_count_in(header: bytes) -> i64:
    """Return the delivery count in the header of a delivered message, or 0 if it has none."""
    offset = find_header(header, DELIVERY_COUNT_HEADER)
    count = None if offset < 0 else decode_checked_value(header, offset)
    # The broker leaves a publisher's header as it is until the first requeue.
    return count if isinstance(count, int) and 0 < count < 1 << 62 else 0
