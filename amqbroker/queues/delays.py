"""The internal queues that hold the messages of delayed-message exchanges.

Delayed messages wait in hidden queues, so they are paged out and stored as safely as any other
message. Messages expire only from the head of a queue, so each queue has a single TTL, which is a
digit times a power of ten in milliseconds. A message enters the queue with the largest TTL that
does not exceed its remaining delay, and moves on when that expires. A delay of 5 s takes one hop;
90 min takes two (5,000 s and 400 s). Each hop uses dead-lettering (core/dead_lettering.py) and
cannot lose the message. Finally the exchange routes it with `x-delay` negated, so that no other
exchange delays it again.

To choose a queue, the remaining delay is rounded up by about 1/64, so that a few milliseconds of
jitter do not cause extra hops. The message keeps its exact deadline, but may have to wait for the
message ahead of it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.exchanges.delayed import DELAY, delay_ms
from amqbroker.message import Message
from amqbroker.queues.dead_letters import has_dead_letter_marker
from amqbroker.wire.properties import headers_of, with_edited_headers, with_last_entries

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.exchanges.base import Table
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.turn import Turn

# The internal header with the end of the delay, in Unix milliseconds. Clients never see it.
DEADLINE_HEADER: Final = "x-delayed-until"


def round_delay(remaining_ms: int) -> int:
    """Return the TTL of the delay queue to use for a message with this remaining delay."""
    upper_bound = with_jitter_margin(remaining_ms)
    power = int("1" + "0" * (len(str(upper_bound)) - 1))
    return upper_bound // power * power


def with_jitter_margin(remaining_ms: int) -> int:
    """Add a small margin to a delay, so that timing jitter does not send a message through an extra
    delay queue.
    """
    return remaining_ms + remaining_ms // 64 + 1


def enqueue(queue: Queue, message: Message) -> i64:
    """Enqueue a delayed message."""
    wall_ms = queue.turn.wall_clock.stamp_ms(queue.turn.now)
    headers: Table = dict(headers_of(message.header) or {})
    delay = delay_ms(headers)
    if delay > 0:
        # The message is newly published, so any deadline header in it is untrusted.
        until = int(wall_ms) + delay
        changes: FieldTable = {DELAY: -delay, DEADLINE_HEADER: until}
        header = with_edited_headers(message.header, changes, [])
        if has_dead_letter_marker(message.header):
            # The dead-letter marker must remain the first header.
            header = with_last_entries(header, [DELAY, DEADLINE_HEADER])
        message = _with_header(message, header)
    else:
        until = _due_ms(headers, queue.turn)
    return queue.line.append(message, max(min(wall_ms + queue.rules.message_ttl_ms, until), 1))


def remaining_delay_ms(message: Message, turn: Turn) -> int:
    """Return the remaining delay in milliseconds, which is 0 or negative once it has elapsed."""
    headers: Table = dict(headers_of(message.header) or {})
    return _due_ms(headers, turn) - int(turn.wall_ms())


def _due_ms(headers: Table, turn: Turn) -> int:
    """Return the end of a waiting message's delay, allowing for a clock that was set back."""
    until, delay = _int_or_zero(headers.get(DEADLINE_HEADER)), -_int_or_zero(headers.get(DELAY))
    history = turn.wall_clock.history
    if history.set_back_from_ms == 0 or delay <= 0:
        return until
    return int(history.deadline_ms(until, delay, turn.wall_ms(), turn.now))


def without_deadline_header(message: Message) -> Message:
    """Return the message without its internal deadline header, ready for routing."""
    return _with_header(message, with_edited_headers(message.header, {}, [DEADLINE_HEADER]))


def with_remaining_delay(header: bytes, wall_ms: int) -> bytes:
    """Return the header with which another delayed exchange keeps the message's deadline."""
    remaining_ms = _int_or_zero((headers_of(header) or {}).get(DEADLINE_HEADER)) - wall_ms
    return with_edited_headers(header, {DELAY: max(remaining_ms, 1)}, [DEADLINE_HEADER])


def _with_header(message: Message, header: bytes) -> Message:
    return Message(message.channel, message.address, 0, header, message.body, message.persistent)


def _int_or_zero(value: object) -> int:
    return value if isinstance(value, int) else 0
