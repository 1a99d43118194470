"""Lets each publish into a queue once, however often it is sent.

Each process of a node numbers what it publishes (clients/outgoing.py). Every node with a copy of a
queue knows the last number of each process that the queue has, also on disk. So the next leader
leaves out all that the queue has had.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.checksum import crc32
from amqbroker.store.journal import Journal

# A process that publishes is known by its node's id, and by its life in the last bits.
LIFE_BITS: Final = 31
LIFE_MASK: Final = (1 << LIFE_BITS) - 1


def source_of(node: str, life: int) -> int:
    """The number by which publishes of this life of a node are known."""
    return crc32(node.encode()) << LIFE_BITS | (life & LIFE_MASK)


@final
class PublishNumbers:
    """The publishes that the queues of this node have, by their sources."""

    def __init__(self, journal: Journal, numbers: dict[int, dict[int, int]]) -> None:
        """`numbers` are those that a start has found on disk."""
        self._journal = journal
        self._numbers = numbers
        # Publishes of one process to one queue follow each other: the one that came last is here,
        # and in no dict before `write_down`.
        self._last_queue: i64 = 0
        self._last_source: i64 = 0
        self._last_number: i64 = 0
        self._must_write_down = False
        # Of a mirror that does not have all messages yet: those publishes that it has got.
        self._partial: dict[int, dict[tuple[int, int], bool]] = {}

    def has(self, queue_id: i64, source: i64, number: i64) -> bool:
        """Whether a queue has this publish."""
        if queue_id == self._last_queue and source == self._last_source:
            last = self._last_number
        else:
            last = self._numbers.get(queue_id, {}).get(source, 0)
        if number <= last or not self._partial:
            return number <= last
        partial = self._partial.get(queue_id)
        return partial is not None and (int(source), int(number)) in partial

    def note(self, queue_id: i64, source: i64, number: i64) -> None:
        """Note that a queue has all that this process published to it, up to this number."""
        if queue_id != self._last_queue or source != self._last_source:
            self.write_down()
            self._last_queue = queue_id
            self._last_source = source
        self._last_number = number
        self._must_write_down = True

    def write_down(self) -> None:
        """Write the last numbers to disk with the messages: this comes before each batch."""
        if self._must_write_down:
            self._must_write_down = False
            queue_id, source = int(self._last_queue), int(self._last_source)
            number = int(self._last_number)
            self._numbers.setdefault(queue_id, {})[source] = number
            self._journal.numbers.advance(queue_id, source, number)

    def of(self, queue_id: i64) -> dict[int, int]:
        """The last number of each source that this queue has."""
        self.write_down()
        return self._numbers.get(queue_id, {})

    # Of a mirror.

    def begin_copy(self, queue_id: i64) -> None:
        """Note single publishes from now on, as this mirror may lack others."""
        self._partial.setdefault(int(queue_id), {})

    def copied(self, queue_id: i64, source: i64, number: i64, *, is_old: bool) -> None:
        """Note a publish that a mirror has got; with `is_old` it is one that it had lacked."""
        partial = self._partial.get(queue_id)
        if partial is None:
            if number != 0:
                self.note(queue_id, source, number)
        elif is_old:
            partial[(int(source), int(number))] = True

    def replace(self, queue_id: int, numbers: dict[int, int], *, is_complete: bool) -> None:
        """Take over the numbers that the leader knows. The mirror has all of them if it
        `is_complete`."""
        self.write_down()
        self._last_queue = 0
        self._partial.pop(queue_id, None)
        if not is_complete:
            self._partial[queue_id] = {}
        self._journal.numbers.replace(queue_id, self._numbers.get(queue_id, {}), numbers)
        self._numbers[queue_id] = numbers

    def forget(self, queue_id: i64) -> None:
        """Forget a queue that is deleted."""
        self.write_down()
        self._last_queue = 0
        self._numbers.pop(queue_id, None)
        self._partial.pop(queue_id, None)
