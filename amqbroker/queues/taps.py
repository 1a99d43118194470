"""The observers of a virtual host's queues and exchanges, for `ctl tail` (transfer/tails.py).

Taps add no test to the message path. A tapped line takes the branch that samples its latency for
every message, a tapped stream the branch for its first message, and the routes through a tapped
exchange are not plain. Taps go by name, so they are not tied to a node's role for the queue.
"""

from typing import TYPE_CHECKING, final

from amqbroker.message import Message

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue


class Tap:
    """Receives the messages that enter one queue, or pass one exchange."""

    def offer(self, message: Message) -> None:
        """Look at a message, without changing it or keeping a reference to it."""
        raise NotImplementedError


@final
class Taps:
    """The taps on the queues, or on the exchanges, of one virtual host."""

    def __init__(self) -> None:
        self.by_name: dict[str, list[Tap]] = {}

    def add(self, name: str, tap: Tap) -> None:
        self.by_name.setdefault(name, []).append(tap)

    def remove(self, name: str, tap: Tap) -> None:
        self.by_name[name].remove(tap)
        if not self.by_name[name]:
            del self.by_name[name]

    def offer(self, name: str, message: Message) -> bool:
        """Show a message to the taps on one object, and return whether it has any."""
        taps = self.by_name.get(name)
        if taps is None:
            return False
        for tap in taps:
            tap.offer(message)
        return True


def offer_arrival(queue: Queue, message: Message) -> bool:
    """Show a message that enters a queue to its taps, and return whether it has any."""
    return queue.vhost is not None and queue.vhost.queue_taps.offer(queue.name, message)


def observe_arrivals(queue: Queue) -> None:
    """Make a queue call `offer_arrival` for every message, until that finds no tap."""
    for line in queue.lines():
        line.observe_arrivals()
    if queue.stream is not None:
        queue.stream.observe_arrivals()
