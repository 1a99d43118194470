"""Messages with an expiration, and counts of timers and ready messages."""

from pamqp.commands import Basic

from tests.support.node import MemoryNode
from tests.support.peer import Channel


def lives(ms: int) -> Basic.Properties:
    """Return the properties of a persistent message with the given expiration."""
    return Basic.Properties(delivery_mode=2, expiration=str(ms))


def timers(node: MemoryNode) -> int:
    """Return the number of timers that are not cancelled."""
    return sum(not timer.cancelled for timer in node.broker.timers._heap)


def ready(ch: Channel, queue: str = "q") -> int:
    return ch.declare_queue(queue, passive=True).message_count or 0
