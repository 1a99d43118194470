"""The ready messages that a move has looked at and left in their queue.

A move reads a queue from its head, so it must set aside the messages that it does not select. They
still count as ready, and they are still first: whoever wants the head of the queue gets them back,
a few at a time. The move sets aside again those that nobody took.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.sorted_entries import precedes
from amqbroker.queues.waiting import Waiting

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# So many return to the ready list at once. If they are on disk, they share a read.
RESTORED_AT_ONCE: Final = 64


def skip(queue: Queue, entry: QueueEntry) -> None:
    """Set aside an entry that was taken from the head of the queue."""
    skipped = queue.skipped
    if skipped is None:
        skipped = Skipped(queue)
        queue.skipped = skipped
        queue.turn.skipped[queue.id] = skipped
        # Queues without rules never look for skipped messages.
        queue.has_rules = True
    skipped.enter(entry)


@final
class Skipped(Waiting):
    """The skipped messages of one queue. The queue knows this object while there are any."""

    __slots__ = ("_queue",)

    def __init__(self, queue: Queue) -> None:
        super().__init__()
        self._queue = queue

    def restore_head(self) -> bool:
        """Make sure that the ready list begins with the first message of the queue. Returns whether
        that changed the list."""
        first = self.entries.first()
        assert first is not None, self._queue.name
        line = self._queue.first_line()
        has_head = line.ready.count > 0 and not line.is_head_uncommitted()
        if has_head and not precedes(first, line.id, line.first_index()):
            return False
        entries = self.entries.some(RESTORED_AT_ONCE)
        for entry in entries:
            self.take(entry)
        self._queue.put_back(entries)
        return True

    def take(self, entry: QueueEntry) -> None:
        """Remove one message."""
        self.leave(entry)
        if self.entries.count == 0:
            self._close()

    def take_all(self) -> list[QueueEntry]:
        """Remove and return all messages."""
        self._close()
        return self.leave_all()

    def let_go(self) -> None:
        self.leave_all()

    def _close(self) -> None:
        self._queue.skipped = None
        del self._queue.turn.skipped[self._queue.id]
