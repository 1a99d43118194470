"""Ready messages that a move has examined and left in their queue.

A move reads a queue from its head, so it must set aside the messages that it does not select. They
still count as ready and keep their position: whenever the head of the queue is needed, a few of
them are restored to the ready list. The move skips them again if they are not consumed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.sorted_entries import SortedEntries, precedes
from amqbroker.queues.waiting import WaitingMessages

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# The number of messages restored at a time, so that paged-out ones share a disk read.
RESTORE_BATCH_SIZE: Final = 64


def skip(queue: Queue, entry: QueueEntry) -> None:
    """Set aside an entry that was taken from the head of the queue."""
    skipped = queue.skipped
    if skipped is None:
        skipped = SkippedMessages(queue)
        queue.skipped = skipped
        queue.turn.skipped[queue.id] = skipped
        # The delivery loop checks for skipped messages only if this flag is set.
        queue.needs_message_checks = True
    skipped.add_entry(entry)
    queue.touch()


@final
class SkippedMessages(WaitingMessages):
    """The ready messages of one queue that a move has examined and left. `queue.skipped` is None
    while there are no such messages.
    """

    __slots__ = ("_queue",)

    def __init__(self, queue: Queue) -> None:
        super().__init__()
        self._queue = queue

    def restore_head(self) -> bool:
        """Move a batch of skipped messages back to the ready list if they are next in delivery
        order. Return whether any were moved.
        """
        first = self.entries.first()
        assert first is not None, self._queue.name
        line = self._queue.first_line()
        has_head = line.ready.count > 0 and not line.is_head_uncommitted()
        if has_head and not precedes(first, line.id, line.first_index()):
            return False
        entries = self.entries.first_n(RESTORE_BATCH_SIZE)
        for entry in entries:
            self.take(entry)
        self._queue.put_back(entries)
        return True

    def take(self, entry: QueueEntry) -> None:
        """Remove one message."""
        self.remove_entry(entry)
        if self.entries.count == 0:
            self._close()

    def detach_entries(self) -> SortedEntries:
        self._close()
        return super().detach_entries()

    def release_entries(self) -> None:
        self.remove_all_entries()

    def _close(self) -> None:
        self._queue.skipped = None
        del self._queue.turn.skipped[self._queue.id]
