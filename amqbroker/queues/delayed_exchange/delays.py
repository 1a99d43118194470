"""The internal queues that hold the messages of delayed-message exchanges.

Delayed messages wait in hidden queues, so they are paged out and stored as safely as any other
message. Messages expire only from the head of a queue, so each queue has a single TTL, which is a
digit times a power of ten in milliseconds. A message enters the queue with the largest TTL that
does not exceed its remaining delay, and moves on when that expires. A delay of 5 s takes one hop;
90 min takes two (5,000 s and 400 s). The last second needs none (last_second.py). Each hop uses
dead-lettering (core/dead_letters/router.py) and cannot lose the message. Finally the exchange
routes it with `x-delay` negated, so that no other exchange delays it again.

To choose a queue, the remaining delay is rounded up by about 1/64, so that a few milliseconds of
jitter do not cause extra hops. The message keeps its exact deadline, but may have to wait for the
message ahead of it.
"""

from typing import TYPE_CHECKING

from mypy_extensions import i64

from amqbroker.exchanges.delayed import DELAY
from amqbroker.message import Message
from amqbroker.queues.delayed_exchange import delay_headers
from amqbroker.queues.delayed_exchange.delay_headers import DEADLINE_HEADER as DEADLINE_HEADER
from amqbroker.wire.properties import with_edited_headers

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue


def round_delay(remaining_ms: i64) -> i64:
    """Return the TTL of the delay queue to use for a message with this remaining delay."""
    digits = with_jitter_margin(remaining_ms)
    power: i64 = 1
    while digits >= 10:
        digits //= 10
        power *= 10
    return digits * power


def with_jitter_margin(remaining_ms: i64) -> i64:
    """Add a small margin to a delay, so that timing jitter does not send a message through an extra
    delay queue.
    """
    return remaining_ms + remaining_ms // 64 + 1


def enqueue(queue: Queue, message: Message) -> i64:
    """Enqueue a delayed message."""
    message, deadline_ms = stamped(queue, message)
    return queue.line.append(message, deadline_ms)


def stamped(queue: Queue, message: Message) -> tuple[Message, i64]:
    """Return the message as a delay queue stores it, and the time at which it leaves that queue."""
    wall_ms = queue.context.wall_clock.arrival_ms(queue.context.now)
    delay = delay_headers.requested_delay_ms(message.header)
    if delay > 0:
        # The message is newly published, so any deadline header in it is untrusted.
        until = wall_ms + delay
        message = _with_header(message, delay_headers.with_deadline(message.header, delay, until))
    else:
        until = _due_ms(message.header, queue.context)
    return message, max(min(wall_ms + queue.rules.message_ttl_ms, until), 1)


def remaining_delay_ms(message: Message, context: QueueContext) -> int:
    """Return the remaining delay in milliseconds, which is 0 or negative once it has elapsed."""
    return int(_due_ms(message.header, context) - context.wall_ms())


def _due_ms(header: bytes, context: QueueContext) -> i64:
    """Return the end of a waiting message's delay, allowing for a clock that was set back."""
    until = delay_headers.deadline_ms(header)
    history = context.wall_clock.history
    delay: i64 = 0 if history.set_back_from_ms == 0 else delay_headers.original_delay_ms(header)
    return (
        until if delay <= 0 else history.deadline_ms(until, delay, context.wall_ms(), context.now)
    )


def without_deadline_header(message: Message) -> Message:
    """Return the message without its internal deadline header, ready for routing."""
    return _with_header(message, delay_headers.without_deadline(message.header))


def with_remaining_delay(header: bytes, wall_ms: int) -> bytes:
    """Return the header with which another delayed exchange keeps the message's deadline."""
    remaining_ms = int(delay_headers.deadline_ms(header)) - wall_ms
    return with_edited_headers(header, {DELAY: max(remaining_ms, 1)}, [DEADLINE_HEADER])


def _with_header(message: Message, header: bytes) -> Message:
    return Message(message.channel, message.address, 0, header, message.body, message.persistent)
