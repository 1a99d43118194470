"""The base class for messages that wait outside a queue's ready list, and the limit on their
number.

Blocked messages (groups.py), delayed messages (retries.py) and messages that a move has skipped
(skipped.py) belong to their queue, not to a client. They are kept in delivery order, so that
peeking, moving and finding the oldest message need no scan.

Their bodies are paged out under memory pressure (core/page_out.py), but their entries stay in
memory. `Quota` limits the number of these entries across all queues of a node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# The memory used by a waiting message whose body is paged out.
WAITING_BYTES: Final = 200
# Blocked messages and delayed messages may each use this fraction of the memory watermark.
WATERMARK_DIVISOR: Final = 4
# A fifth of a quota is reserved for queues with fewer waiting messages than this, so that one long
# backlog does not stop all other queues.
SMALL_BACKLOG_MAX: Final = 1024
RESERVE_DIVISOR: Final = 5
# Queues that hit the quota resume when this fraction of it has been freed.
RESUME_DIVISOR: Final = 64
UNLIMITED: Final = 1 << 60


class WaitingMessages(Holder):
    """The messages of one queue that are waiting for the same reason, and their total body size."""

    __slots__ = ("body_bytes", "entries")

    def __init__(self) -> None:
        self.entries = SortedEntries()
        self.body_bytes: i64 = 0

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

    def remove_all_entries(self) -> list[QueueEntry]:
        """Empty the list, and return its entries."""
        entries = self.entries.entries()
        for entry in entries:
            entry.outstanding = False
        self.entries = SortedEntries()
        self.body_bytes = 0
        return entries

    def held(self) -> list[QueueEntry]:
        return self.entries.entries()

    def loaded(self) -> list[QueueEntry]:
        return [entry for entry in self.held() if not entry.message.is_evicted()]


@final
class Quota:
    """A node-wide count and limit of the messages in one waiting state."""

    def __init__(self) -> None:
        self.count: i64 = 0
        self.count_max: i64 = UNLIMITED
        # The queues that hit the limit, by id, and the count at which they resume.
        self._stopped: dict[int, Queue] = {}
        self._resume_at: i64 = 0

    def limit_to(self, watermark_bytes: int) -> None:
        """Derive the limit from the node's memory watermark."""
        self.count_max = watermark_bytes // WATERMARK_DIVISOR // WAITING_BYTES
        self._resume()

    def allows(self, queue: Queue, queue_count: i64) -> bool:
        """Return whether a queue with `queue_count` messages in this state may add another.

        If the node-wide limit is the obstacle, the queue is woken when capacity is freed.
        """
        if queue_count >= queue.turn.waiting_per_queue_max:
            return False
        limit = self.count_max
        if queue_count >= SMALL_BACKLOG_MAX:
            limit -= limit // RESERVE_DIVISOR
        if self.count < limit:
            return True
        if not self._stopped:
            self._resume_at = 0
        self._resume_at = max(self._resume_at, limit - 1 - limit // RESUME_DIVISOR)
        self._stopped[queue.id] = queue
        return False

    def release(self, count: i64) -> None:
        """Record that `count` messages have left the state."""
        self.count -= count
        if self._stopped and self.count <= self._resume_at:
            self._resume()

    def _resume(self) -> None:
        stopped = self._stopped
        self._stopped = {}
        for queue in stopped.values():
            if not queue.deleted:
                queue.wake()
