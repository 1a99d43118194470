"""The base class for messages that wait outside a queue's ready list, and the limit on their
number.

Blocked messages (groups.py), delayed messages (retries.py) and messages that a move has skipped
(skipped.py) belong to their queue, not to a client. They are kept in delivery order, so that
peeking, moving and finding the oldest message need no scan.

Their bodies are paged out under memory pressure (core/resources/page_out.py), but their entries
stay in memory. `Quota` limits the number of these entries across all queues of a node. Packed
entries (packed_entries.py) count by their size, which is about a tenth.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.packed_entries import PackedEntries
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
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
    """The messages of one queue that are waiting for the same reason, and their total body size."""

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

    def detach_entries(self) -> SortedEntries:
        """Remove and return all entries without visiting them. They stay marked as outstanding.

        A subclass extends this to update its indexes and its queue.
        """
        return self._replace_entries()

    def take_all(self) -> list[QueueEntry]:
        """Remove and return all entries."""
        return _unmarked(self.detach_entries())

    def abandon_packed(self) -> None:
        """Spare the `take_all` that must follow the packed entries, which a mirror does not
        need.
        """
        if isinstance(self.entries, PackedEntries):
            self.entries.abandon_packed()

    def remove_all_entries(self) -> list[QueueEntry]:
        """Empty the list without any effect on the queue, and return its entries."""
        return _unmarked(self._replace_entries())

    def _replace_entries(self) -> SortedEntries:
        entries = self.entries
        self.entries = SortedEntries()
        self.body_bytes = 0
        return entries

    def redelivered_entries(self) -> list[QueueEntry]:
        held = self.entries
        found = [entry for chunk in held.chunks() for entry in chunk if entry.redelivered]
        return found + held.packed_redelivered() if isinstance(held, PackedEntries) else found

    def held_entries(self) -> list[QueueEntry]:
        return self.entries.entries()

    def held_slices(self) -> Iterator[list[QueueEntry]]:
        return iter(self.entries.chunks())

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
