"""The base class for messages that wait outside a queue's ready list, and the limit on their
number.

Blocked messages (groups.py), delayed messages (retries.py) and messages that a move has skipped
(skipped.py) belong to their queue, not to a client. They are kept in delivery order, so that
peeking, moving and finding the oldest message need no scan.

Their bodies are paged out under memory pressure (core/resources/page_out.py), but their entries
stay in memory. `Quota` limits the number of these entries across all queues of a node. Packed
entries (packed_entries.py) count by their size, which is about a tenth.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, final, override

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.queues.packed_entries import PackedEntries
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import BLOCKED, READY
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.feature import Usage
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The memory used by a waiting message whose body is paged out.
WAITING_ENTRY_BYTES: Final = 200
# Blocked messages may use a quarter of the memory watermark, and so may delayed messages.
WATERMARK_DIVISOR: Final = 4
# A queue may use the reserved share of a quota while it has fewer waiting messages than this, or
# than the quota has left.
SMALL_BACKLOG_MAX: Final = 1024
# A fifth of each quota is reserved, so that one long backlog does not stop all other queues.
RESERVE_DIVISOR: Final = 5
# Queues that have hit a quota resume when 1/64 of the quota has been freed.
RESUME_DIVISOR: Final = 64
UNLIMITED: Final = 1 << 60


class WaitingMessages(Holder):
    """The messages of one queue that wait for the same reason, and their total body size.

    While it is attached to `queue.serving`, its messages are counted, searched, moved and purged as
    being in `state`, and it is told about the queue's other messages. The queue visits its lists by
    `rank`, lowest first.
    """

    def __init__(self, state: str, rank: int = 9) -> None:
        self.state = state
        self.rank = rank
        self.entries = SortedEntries()
        self.body_bytes: i64 = 0

    # Figures.

    def count(self) -> i64:
        """Return the number of messages that are in `state` because of this list."""
        return self.entries.count

    def total_bytes(self) -> i64:
        """Return the total body size of those messages."""
        return self.body_bytes

    def sorted_lists(self) -> list[SortedEntries]:
        """Return the lists that have an entry for each of those messages."""
        return [self.entries]

    def ready_count(self) -> i64:
        """Return what this list adds to `Queue.ready_count`."""
        return self.entries.count if self.state in (READY, BLOCKED) else 0

    def ready_bytes(self) -> i64:
        """Return what this list adds to `Queue.ready_bytes`."""
        return self.body_bytes if self.state in (READY, BLOCKED) else 0

    def add_usage(self, usage: Usage) -> None:
        """Add the messages that have left the ready lists for this one."""
        usage.messages += self.entries.count
        usage.body_bytes += self.body_bytes

    def waiting_since(self, line: Line, index: i64) -> float:
        """Return the monotonic time since which a ready message has waited for a consumer."""
        return line.arrivals.arrived_by(index)

    # The queue's messages. A subclass overrides the notifications that it needs.

    def delivering(self, entry: QueueEntry) -> None:
        """Note that the first ready message is about to be sent to a client."""

    def taken(self, entry: QueueEntry) -> None:
        """Note that a message has become unacknowledged, or is being discarded."""

    def returning(self, entries: list[QueueEntry]) -> None:
        """Note that messages are about to return to their ready list."""

    def set_aside(self, entry: QueueEntry) -> None:
        """Note that a message is settled, or waits for so long that others may overtake it."""

    def paged_out(self, entry: QueueEntry) -> None:
        """Note that a message outside the ready lists has left the memory."""

    def paged_in(self, loaded: list[QueueEntry | None], passed: dict[int, Message]) -> None:
        """Note that a read has `loaded` ready messages, and `passed` others, by index."""

    def mark_redelivered(self, line: Line, first: i64, last: i64) -> None:
        """Note that the messages with these indexes are possible duplicates."""

    def pass_ended(self, is_empty: bool) -> None:
        """Note the end of a delivery pass. `is_empty` means that nothing is ready or scheduled."""

    # Expiry. A list that has a timer of its own needs neither method.

    def next_expiring(self) -> QueueEntry | None:
        """Return the message whose deadline the queue must check next."""
        return None

    def take_expired(self, entry: QueueEntry) -> None:
        """Remove the result of `next_expiring`."""
        self.remove_entry(entry)

    # Stored times (due_times.py).

    def timed_between(self, line_id: i64, first: i64, end: i64) -> list[QueueEntry]:
        """Return the entries from index `first` to below `end` whose due times must be stored."""
        return []

    def write_rows(self, entries: list[QueueEntry], out: BytesWriter) -> bool:
        """Encode the due times of those entries. Return whether they are worth a sync."""
        return False

    # The entries.

    def shed(self) -> list[QueueEntry]:
        """Free the entries that a mirror does not need, because this node stops serving the queue.
        Return any others that the following `take_all` will miss.
        """
        if isinstance(self.entries, PackedEntries):
            self.entries.abandon_packed()
        return []

    def add_entry(self, entry: QueueEntry) -> None:
        """Add an entry and mark it as outstanding."""
        entry.outstanding = True
        self.entries.add(entry)
        self.body_bytes += entry.message.body_bytes()

    def remove_entry(self, entry: QueueEntry) -> None:
        """Remove an entry and clear its `outstanding` flag."""
        entry.outstanding = False
        self.entries.remove(entry)
        self.body_bytes -= entry.message.body_bytes()

    def detach_entries(self) -> SortedEntries:
        """Remove and return all entries without visiting them. They stay marked as outstanding.

        A subclass extends this to update its indexes and its queue.
        """
        return self._replace_entries()

    def take_all(self) -> list[QueueEntry]:
        """Remove and return all entries."""
        return _unmarked(self.detach_entries())

    def remove_all_entries(self) -> list[QueueEntry]:
        """Empty the list without any effect on the queue, and return its entries."""
        return _unmarked(self._replace_entries())

    def _replace_entries(self) -> SortedEntries:
        entries = self.entries
        self.entries = SortedEntries()
        self.body_bytes = 0
        return entries

    @override
    def redelivered_entries(self) -> list[QueueEntry]:
        held = self.entries
        found = [entry for chunk in held.chunks() for entry in chunk if entry.redelivered]
        return found + held.packed_redelivered() if isinstance(held, PackedEntries) else found

    @override
    def held_entries(self) -> list[QueueEntry]:
        return self.entries.entries()

    @override
    def held_slices(self) -> Iterator[list[QueueEntry]]:
        return iter(self.entries.chunks())

    @override
    def paging_slices(self, cutoffs: dict[int, int]) -> Iterator[list[QueueEntry]]:
        return self.entries.paging_chunks(cutoffs)


def _unmarked(held: SortedEntries) -> list[QueueEntry]:
    entries = held.entries()
    if isinstance(held, PackedEntries):
        held.clear_packed()
    for entry in entries:
        entry.outstanding = False
    return entries


@final
class Quota:
    """The node-wide count of one kind of waiting messages, and the limit on that count."""

    def __init__(self) -> None:
        self.count: i64 = 0
        self.count_max: i64 = UNLIMITED
        # The queues that have hit the limit, by id.
        self._stopped_queues: dict[int, Queue] = {}
        # The stopped queues resume when `count` falls to this value.
        self._resume_count: i64 = 0

    def limit_to(self, watermark_bytes: int) -> None:
        """Derive the limit from the node's memory watermark."""
        self.count_max = watermark_bytes // WATERMARK_DIVISOR // WAITING_ENTRY_BYTES
        self._resume()

    def allows(self, queue: Queue, queue_count: i64) -> bool:
        """Return whether a queue that has `queue_count` messages under this quota may add another.

        A queue that is refused because of the node-wide limit is woken when capacity is freed.
        """
        if queue_count >= queue.context.waiting_per_queue_max:
            return False
        limit = self.count_max
        if queue_count >= max(SMALL_BACKLOG_MAX, limit - self.count):
            limit -= limit // RESERVE_DIVISOR
        if self.count < limit:
            return True
        if not self._stopped_queues:
            self._resume_count = 0
        self._resume_count = max(self._resume_count, limit - 1 - limit // RESUME_DIVISOR)
        self._stopped_queues[queue.id] = queue
        return False

    def release(self, count: i64) -> None:
        """Subtract `count` messages from the quota's usage, and wake stopped queues if enough is
        free.
        """
        self.count -= count
        if self._stopped_queues and self.count <= self._resume_count:
            self._resume()

    def _resume(self) -> None:
        stopped = self._stopped_queues
        self._stopped_queues = {}
        for queue in stopped.values():
            if not queue.deleted:
                queue.wake()
