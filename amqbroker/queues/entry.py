"""A queue's reference to a message, together with its delivery state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import TERM_BITS, Entry, Message
from amqbroker.queues.deduplication.link_ids import was_delivered_elsewhere, with_outgoing_link_id
from amqbroker.queues.hidden_headers import as_seen_by_links, without_hidden_headers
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
# The `delivery_tag` of an entry that a full queue refused and dead-lettered. Such an entry has the
# same index as the next message that the queue accepts.
NEVER_ENQUEUED: Final = -1


@final
@mypyc_attr(acyclic=True)
class QueueEntry(Entry):
    """A message in a line, with its delivery state.

    While the entry is unacknowledged, `delivery_tag` is its tag on the channel and `consumer` is
    its recipient, or None for `basic.get`. `counts_in_global_prefetch` is true if it counts towards
    the channel's global prefetch limit. `outstanding` is cleared when it is settled or requeued.
    `counted_bytes` is its contribution to the line's `unacked_bytes` or `dead_letter_bytes`, stored
    because the message may no longer be in memory when it is subtracted. In the placeholder for a
    delivery from another node, it holds the message's delivery count instead.

    Outside a channel, `delivery_tag` is reused: it holds the group number of a blocked entry, the
    due time of a delayed one, and the route number of an unroutable dead letter.
    `is_dead_lettering` marks an entry that is being dead-lettered.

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


def delivery_count_in(header: bytes) -> i64:
    """Return the delivery count in the header of a delivered message, or 0 if it has none."""
    offset = find_header(header, DELIVERY_COUNT_HEADER)
    count = None if offset < 0 else decode_checked_value(header, offset)
    # The broker leaves a publisher's header as it is until the first requeue.
    return count if isinstance(count, int) and 0 < count < 1 << 62 else 0
