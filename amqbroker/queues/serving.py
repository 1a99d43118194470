"""The state that a queue has only while this node serves it."""

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.consumers import Consumers
from amqbroker.queues.feature import Gate
from amqbroker.queues.waiting_messages import WaitingMessages

if TYPE_CHECKING:
    from amqbroker.queues.rules.settings import Settings

# Lists are replaced instead of changed. Most queues can then share these, and a loop over a list
# may attach or detach a part.
NO_PARTS: Final[list[object]] = []
NO_WAITING: Final[list[WaitingMessages]] = []
NO_GATES: Final[list[Gate]] = []


@final
class Serving:
    """The consumers of a queue, and the *parts* that hold the state of its features.

    `Queue.begin_serving` creates it after a declaration, a restart, a failover and a handover
    alike. `Queue.end_serving` discards it, so no part has to reset itself.
    """

    def __init__(self, settings: Settings, now: float) -> None:
        self.consumers = Consumers(settings.is_single_active(), settings.is_paused)
        self.parts = NO_PARTS
        # The parts that implement these interfaces. The waiting messages are sorted by `rank`.
        self.waiting = NO_WAITING
        self.gates = NO_GATES
        # The parts that hold so many messages that deliveries must stop.
        self.suspended_by = NO_PARTS
        # Whether another node is taking over, and the messages are being collected for the replica.
        self.is_ending = False
        # Whether the first message must be read from disk before a feature can continue.
        self.needs_head_read = False
        # Whether more messages must leave the head than this turn's budget allowed.
        self.is_overdue = False
        # The monotonic time at which a client last used the queue.
        self.last_used_at = now

    def attach(self, part: object) -> None:
        """Add a part. A queue has at most one of each class."""
        self.parts = [*self.parts, part]
        if isinstance(part, WaitingMessages):
            self.waiting = sorted([*self.waiting, part], key=_rank_of)
        elif isinstance(part, Gate):
            self.gates = [*self.gates, part]

    def detach(self, part: object) -> None:
        """Remove a part, if it is attached."""
        self.parts = [each for each in self.parts if each is not part] or NO_PARTS
        if isinstance(part, WaitingMessages):
            self.waiting = [each for each in self.waiting if each is not part] or NO_WAITING
        elif isinstance(part, Gate):
            self.gates = [each for each in self.gates if each is not part] or NO_GATES

    def detach_all(self) -> None:
        """Remove all parts, because the queue is deleted."""
        self.parts = self.suspended_by = NO_PARTS
        self.waiting, self.gates = NO_WAITING, NO_GATES


def _rank_of(waiting: WaitingMessages) -> int:
    return waiting.rank
