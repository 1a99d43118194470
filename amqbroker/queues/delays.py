"""Queues in which the messages of delayed-message exchanges wait.

They wait in queues of the broker's own, which no client sees: with their time to live, on disk if
there are many, and as safe as any message. A queue expires from its head only, so each of them has
one time to live, a round one: 1 to 9 times a power of ten, in milliseconds. A message goes to the
largest of these that is not longer than its delay, and from there to the next, until the delay has
passed: one of 5 s waits once, one of 90 min (5,400 s) twice. Nothing is lost on the way, since it
leaves as dead letters do (dead_lettering.py). Then its exchange routes it, with `x-delay` negative,
so that no other exchange delays it again.

What is left is rounded up by a sixty-fourth at most, so that a millisecond here and there makes no
further way; the message itself does not wait for longer, but perhaps for the one before it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.exchanges.delayed import DELAY, delay_ms
from amqbroker.message import Message
from amqbroker.queues.dead_letters import is_marked
from amqbroker.wire.properties import headers_of, with_edited_headers, with_last_entries

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.exchanges.base import Table
    from amqbroker.queues.queue import Queue

# The header that says when the delay has passed, in milliseconds since 1970; nobody gets to see it.
UNTIL: Final = "x-delayed-until"


def round_delay(left_ms: int) -> int:
    """The time to live of the queue in which a message waits that has so much left."""
    most = rounded_up(left_ms)
    power = int("1" + "0" * (len(str(most)) - 1))
    return most // power * power


def rounded_up(left_ms: int) -> int:
    """Add a little to a delay, so that a millisecond here and there makes no further way."""
    return left_ms + left_ms // 64 + 1


def enqueue(queue: Queue, message: Message) -> i64:
    """Enqueue a delayed message."""
    wall_ms = queue.turn.wall_ms()
    headers: Table = dict(headers_of(message.header) or {})
    delay = delay_ms(headers)
    until = _number(headers.get(UNTIL))
    if delay > 0:
        # It comes from a publisher, who may have said anything.
        until = int(wall_ms) + delay
        changes: FieldTable = {DELAY: -delay, UNTIL: until}
        header = with_edited_headers(message.header, changes, [])
        if is_marked(message.header):
            # A dead letter is known by its first header.
            header = with_last_entries(header, [DELAY, UNTIL])
        message = _with_header(message, header)
    return queue.line.append(message, max(min(wall_ms + queue.rules.message_ttl_ms, until), 1))


def left_ms(message: Message, wall_ms: int) -> int:
    """The milliseconds that are left of a message's delay; 0 or less if it has passed."""
    headers: Table = dict(headers_of(message.header) or {})
    return _number(headers.get(UNTIL)) - wall_ms


def delayed(message: Message) -> Message:
    """Make the message that consumers get when its delay has passed."""
    return _with_header(message, with_edited_headers(message.header, {}, [UNTIL]))


def _with_header(message: Message, header: bytes) -> Message:
    return Message(message.channel, message.address, 0, header, message.body, message.persistent)


def _number(value: object) -> int:
    return value if isinstance(value, int) else 0
