"""The interfaces through which a queue uses its features, without importing any.

A `Feature` has no state. It responds to the events of every queue (events.py), and attaches an
object with its state to the queues that use it. That object takes part in the message path if it
implements one of these interfaces:

    Admission         may this message enter?           on every replica
    Gate              may the next one be delivered?    while the queue is served (serving.py)
    WaitingMessages   holds messages that must wait     the same (waiting_messages.py)
    StreamBase        replaces the ready lists          on every replica

A plain queue has no such object, and so calls no interface per message.
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.runtime.scheduler import Job

if TYPE_CHECKING:
    from amqbroker.message import Entry, Message
    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.events import Event
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.store.journal.queue_log import QueueLog

# Returned instead of a journal position: the queue refuses the message.
REFUSED: Final = -1
# Returned by `Admission.screen` for a message that may enter.
ADMITTED: Final = -2

# The flags that accompany a message. PUBLISH (cluster/clients/outgoing.py) fixes their values.
# The queue may have received the message before.
RESENT: Final = 2
# The queue's leader must accept the message regardless of its limits, because the message has no
# publisher that could be told of a refusal. Used for dead letters and delayed messages.
IGNORE_LIMITS: Final = 8
# The length limits were already checked for the transaction that contains the message.
CAPACITY_CHECKED: Final = 64
# A link publishes the message. It keeps a refused message, and later ones must not overtake that.
FROM_LINK: Final = 128
# The publisher holds the message with the same id, so this one is not a duplicate
# (sessions/publish/republished_jobs.py). Only the queue's leader sets this flag, so it is never
# sent.
SUCCESSOR: Final = 256


@final
class Usage:
    """What features hold beside a queue's ready lists and its unacknowledged messages.

    `state_bytes` is the memory for anything but messages, such as ids or token buckets. Of that,
    `id_bytes` is for deduplication ids, and `record_bytes` is included in `Memory.bytes`.
    """

    def __init__(self) -> None:
        self.messages: i64 = 0
        self.body_bytes: i64 = 0
        self.state_bytes: i64 = 0
        self.id_bytes: i64 = 0
        self.record_bytes: i64 = 0


class Feature:
    """An optional part of a queue. assembly.py has the only instance of each subclass."""

    @abstractmethod
    def handle(self, queue: Queue, event: Event) -> None:
        """Respond to an event. Use a `match` without a wildcard, so that mypy reports any event
        that is missing.
        """

    @abstractmethod
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        """Add what the feature holds for a queue, apart from the entries of `WaitingMessages`."""

    def unlisted_entries(self, queue: Queue) -> list[list[Entry]]:
        """Return the journal entries that the feature holds, but no `Holder` lists, in slices."""
        return []

    def redelivered_entries(self, queue: Queue) -> list[QueueEntry]:
        """Return the messages that no `Holder` lists, and that need the flag `redelivered` after a
        handover or a clean stop.
        """
        return []

    def needs_watching(self, queue: Queue) -> bool:
        """Return whether the queue can have a finding although no message is waiting."""
        return False


class Features:
    """All features, as the core of a queue calls them. assembly.py implements this."""

    def __init__(self, features: list[Feature]) -> None:
        self.all = features

    @abstractmethod
    def run_pass(self, queue: Queue) -> bool:
        """Run one pass of the delivery loop. Return whether work remains."""

    @abstractmethod
    def allows_direct_delivery(self, queue: Queue) -> bool:
        """Return whether a new message may reach a consumer without a delivery pass."""

    @abstractmethod
    def enqueue(self, queue: Queue, message: Message, flags: i64, *, has_limits: bool) -> i64:
        """Like `Queue.admit`, for a message that needs checks."""

    @abstractmethod
    def prepare_for(self, queue: Queue, message: Message) -> None:
        """Prepare for a message with a delivery time that has been read from the disk."""

    @abstractmethod
    def discard(self, queue: Queue, entries: list[QueueEntry], reason: int) -> None:
        """Implement `Queue.discard`."""

    @abstractmethod
    def count_attempts(
        self, queue: Queue, entries: list[QueueEntry], failed: bool, is_attempt: bool
    ) -> list[QueueEntry]:
        """Mark requeued entries as redelivered, and return those that become ready at once."""

    @abstractmethod
    def enforce_limits(self, queue: Queue, entries: list[QueueEntry]) -> None:
        """Drop the excess that these entries cause, now that they are ready again."""


class Admission(Job):
    """Examines every message that enters a queue, and can refuse it or drop it.

    It is in `Queue.admissions` on every replica, because a new leader stores publishes before it
    serves the queue.
    """

    @abstractmethod
    def screen(self, message: Message, flags: i64) -> i64:
        """Return ADMITTED, REFUSED, or for a dropped message the position to confirm it at."""

    def prepare(self, message: Message) -> Message:
        """Return an admitted message as the queue must store it."""
        return message

    @abstractmethod
    def entered(self, message: Message, line: Line, index: i64, expires_at: i64) -> None:
        """Note that the leader has stored a message."""

    def withdraw(self, line: Line, ranges: list[tuple[int, int]]) -> list[int]:
        """Forget the messages in these index ranges that could not enter twice, and return their
        indexes. They are uncommitted, and their publishers will send them again.
        """
        return []

    def write(self) -> None:
        """Add records to the next journal batch, as requested through `dirty_admissions`."""


class Gate:
    """Limits the deliveries of a queue to its consumers. An administrator's request passes it."""

    @abstractmethod
    def credit(self, count_max: i64) -> i64:
        """Return how many messages may be delivered now, up to `count_max`."""

    @abstractmethod
    def wait(self) -> None:
        """Call `queue.wake` when there is credit again. A consumer is waiting for it."""

    @abstractmethod
    def reason(self) -> str:
        """Return why the gate holds messages back, for an operator, or "" if it does not."""

    def hold_back(self) -> None:
        """Note that a message is not delivered for lack of credit."""

    @abstractmethod
    def take(self, entry: QueueEntry) -> None:
        """Use up the credit for a message that is being delivered."""


class StreamBase(Job):
    """The messages of a queue that keeps them when they are consumed, and has no ready list."""

    @abstractmethod
    def count(self) -> i64:
        """Return the number of messages."""

    @abstractmethod
    def figures(self) -> tuple[int, int]:
        """Return the number of segments, and of messages that retention has removed unread."""

    @abstractmethod
    def body_bytes(self) -> i64:
        """Return the total body size."""

    @abstractmethod
    def append(self, message: Message) -> i64:
        """Store a message, and return the journal position at which it is durable."""

    @abstractmethod
    def deliver(self) -> bool:
        """Run a delivery pass, and return whether work remains for the next turn."""

    @abstractmethod
    def settle(self, entry: QueueEntry) -> None:
        """Handle an acknowledged or rejected delivery."""

    @abstractmethod
    def requeue(self, entries: list[QueueEntry]) -> None:
        """Handle requeued deliveries."""

    @abstractmethod
    def add_consumer(self, consumer: Consumer) -> None:
        """Start serving a consumer."""

    @abstractmethod
    def remove_consumer(self, consumer: Consumer) -> None:
        """Stop serving a consumer."""

    @abstractmethod
    def observe_arrivals(self) -> None:
        """Show the next messages to the queue's taps, for as long as it has any."""

    @abstractmethod
    def arrival_ms(self, message: Message) -> i64:
        """Return when a stored message arrived, in Unix milliseconds."""

    @abstractmethod
    def write_segment(
        self, queue_log: QueueLog, entries: list[Entry], is_direct: bool
    ) -> list[Entry]:
        """Write the leading entries that can share a segment, and return them."""
