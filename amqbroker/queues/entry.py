"""A message's place in one queue, with what the broker needs while it is out for delivery."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import TERM_BITS, Entry, Message
from amqbroker.queues.dead_letters import shown
from amqbroker.wire.properties import with_edited_headers

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.line import Line

DELIVERY_COUNT: Final = "x-delivery-count"
# RabbitMQ 4.3 counts all returns here, and only failures in the other. This broker counts all
# returns in both.
ACQUIRED_COUNT: Final = "x-acquired-count"
# The `delivery_tag` of a refused publish that is dead-lettered. Its index is not its own: the next
# message that the queue accepts has it too.
NEVER_ENQUEUED: Final = -1


@final
@mypyc_attr(acyclic=True)
class QueueEntry(Entry):
    """An entry of `line`, ready or outstanding.

    While it is outstanding, `delivery_tag` is its tag on the channel that has it and `consumer` is
    who got it, None for basic.get. `limited` says that it counts in the channel's global prefetch.
    `outstanding` is False as soon as it is settled or requeued. `counted_bytes` is its share of the
    line's `unacked_bytes` or `dead_letter_bytes`: the message may be gone when that is taken off.

    Outside a channel `delivery_tag` is free for other uses: a blocked entry has the number of its
    group there, and a delayed one the end of its wait. `is_dead` marks an entry that is being
    dead-lettered.

    `acyclic` keeps entries out of garbage collection, which saves 16 bytes and 80 instructions
    each. An entry and its queue do know each other, but a deleted queue lets go of its entries.
    """

    __slots__ = (
        "consumer",
        "counted_bytes",
        "delivery_tag",
        "is_dead",
        "limited",
        "line",
        "outstanding",
    )

    def __init__(self, message: Message, line: Line, index: i64) -> None:
        super().__init__(message, line.id, index)
        self.line = line
        self.delivery_tag: i64 = 0
        self.consumer: Consumer | None = None
        self.counted_bytes: i64 = 0
        self.limited = False
        self.outstanding = False
        self.is_dead = False

    def is_of_earlier_term(self) -> bool:
        """Whether this came to a leader before the one that its mirrored queue has now."""
        return self.index >> TERM_BITS < self.line.next_index >> TERM_BITS

    def message_to_send(self) -> Message:
        """The message as it goes out: without BCC keys, and if it was out before and deliveries are
        counted, it says how often it came back."""
        message = self.message
        header = message.header
        queue = self.line.queue
        if queue.has_bcc:
            header = shown(header)
        if self.deliveries != 0 and queue.rules.counts_deliveries:
            returns = int(self.deliveries)
            counts: FieldTable = {DELIVERY_COUNT: returns, ACQUIRED_COUNT: returns}
            header = with_edited_headers(header, counts, [])
        if header is message.header:
            return message
        return Message(
            message.channel, message.address, 0, header, message.body, message.persistent
        )
