"""Publish numbers, which ensure that a resent publish enters a queue only once.

Each incarnation of a node is a source that numbers its publishes (clients/outgoing.py). Every
replica of a queue stores the last number from each source, in memory and on disk, so that a new
leader can skip publishes that the queue has already received.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.format.checksum import crc32
from amqbroker.store.journal.journal import Journal

# The number of low bits of a source id that hold the node's incarnation number. The high bits are a
# hash of the node id.
INCARNATION_BITS: Final = 31
INCARNATION_MASK: Final = (1 << INCARNATION_BITS) - 1


def source_id(node: str, incarnation: int) -> int:
    """Return the id that identifies one run of a node's process as the source of publishes."""
    return crc32(node.encode()) << INCARNATION_BITS | (incarnation & INCARNATION_MASK)


@final
class PublishNumbers:
    """The number of the last publish that each local queue received from each source (a node's
    process).
    """

    def __init__(
        self, journal: Journal, numbers: dict[int, dict[int, int]], own_source_id: i64
    ) -> None:
        """Initialize with the `numbers` recovered from disk."""
        # The id that identifies this process as the origin of a publish.
        self.own_source_id: i64 = own_source_id
        self._journal = journal
        self._numbers = numbers
        # Consecutive publishes usually share a queue and source, so the latest publish number is
        # cached in the following fields. `flush` copies it to `_numbers`.
        self._last_queue_id: i64 = 0
        self._last_source: i64 = 0
        self._last_number: i64 = 0
        self._is_dirty = False
        # For each queue whose local mirror is still catching up, the (source, publish number) pairs
        # received so far.
        self._catch_up_publishes: dict[int, dict[tuple[int, int], bool]] = {}

    def has_received(self, queue_id: i64, source: i64, number: i64) -> bool:
        """Return whether a queue has already received this publish."""
        if queue_id == self._last_queue_id and source == self._last_source:
            last = self._last_number
        else:
            last = self._numbers.get(queue_id, {}).get(source, 0)
        if number <= last or not self._catch_up_publishes:
            return number <= last
        partial = self._catch_up_publishes.get(queue_id)
        return partial is not None and (int(source), int(number)) in partial

    def record(self, queue_id: i64, source: i64, number: i64) -> None:
        """Record that a queue has received all publishes from `source` up to `number`."""
        if queue_id != self._last_queue_id or source != self._last_source:
            self.flush()
            self._last_queue_id = queue_id
            self._last_source = source
        self._last_number = number
        self._is_dirty = True

    def flush(self) -> None:
        """Write the cached publish number to the journal. Called before each journal batch, so that
        the number is stored together with its messages.

        This process's own numbers are kept only in memory, because it resends nothing after a
        restart. A batch whose messages are all settled then has nothing to write.
        """
        if self._is_dirty:
            self._is_dirty = False
            queue_id, source = int(self._last_queue_id), int(self._last_source)
            number = int(self._last_number)
            self._numbers.setdefault(queue_id, {})[source] = number
            if source != self.own_source_id:
                self._journal.numbers.advance(queue_id, source, number)

    def last_numbers_of(self, queue_id: i64) -> dict[int, int]:
        """Return a queue's last publish number from each source."""
        self.flush()
        return self._numbers.get(queue_id, {})

    # Mirror side.

    def begin_catch_up(self, queue_id: i64) -> None:
        """Start tracking a queue's publishes individually, because the local mirror may have
        gaps.
        """
        self._catch_up_publishes.setdefault(int(queue_id), {})

    def record_replicated(
        self,
        queue_id: i64,
        source: i64,
        number: i64,
        *,
        is_catch_up: bool,
        is_ordered: bool = False,
    ) -> None:
        """Record a publish that the leader has replicated to this mirror.

        `is_ordered` means that the catch-up has sent all earlier publishes, as in a queue without
        priorities. The number is then stored, and survives a restart during the catch-up.
        """
        partial = self._catch_up_publishes.get(queue_id)
        if partial is None:
            if number != 0:
                self.record(queue_id, source, number)
        elif is_catch_up and is_ordered:
            if number != 0 and not self.has_received(queue_id, source, number):
                self.record(queue_id, source, number)
        elif is_catch_up:
            partial[(int(source), int(number))] = True

    def replace(self, queue_id: int, numbers: dict[int, int], *, is_complete: bool) -> None:
        """Adopt the leader's publish numbers. `is_complete` means that the mirror has caught up."""
        self.flush()
        self._last_queue_id = 0
        self._catch_up_publishes.pop(queue_id, None)
        if not is_complete:
            self._catch_up_publishes[queue_id] = {}
        self._journal.numbers.replace(queue_id, self._numbers.get(queue_id, {}), numbers)
        self._numbers[queue_id] = numbers

    def forget(self, queue_id: i64) -> None:
        """Discard the publish numbers of a deleted queue."""
        self.flush()
        self._last_queue_id = 0
        self._numbers.pop(queue_id, None)
        self._catch_up_publishes.pop(queue_id, None)
