"""Writes the messages of a busy stream only once, directly to a segment.

A stream's messages normally go to the journal, which shares one sync among all queues, and move to
a segment later. A direct write saves that copy but costs a sync of its own, so it is used only for
a large batch of a busy stream. A stream is busy while its newest segment is at most BUSY_MS behind
its new messages. The leader and each mirror decide for themselves.

    batch of     8 MiB in the journal   300 KiB    2 KiB      300 KiB      (a pause)   300 KiB
    goes to      segment 1              segment 2  journal    segment 2                journal

The third batch joins segment 2 together with the fourth, so a segment never has a gap.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, Message
from amqbroker.queues.streams.stamps import time_of

if TYPE_CHECKING:
    from amqbroker.queues.streams.storage import Storage
    from amqbroker.store.journal.queue_log import QueueLog

BUSY_MS: Final = 1000


@final
class DirectWrites:
    """Decides when the unwritten messages of one stream bypass the journal."""

    __slots__ = ("_is_busy", "_storage", "_unwritten_bytes")

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._is_busy = False
        self._unwritten_bytes: i64 = 0

    def message_added(self, log: QueueLog, message: Message) -> None:
        """Count a message that has just been appended to `log`, and write if enough are waiting.

        They are encoded at once, while they are still in the CPU cache.
        """
        memory = self._storage.line.memory
        if log.pending_count() <= 1:
            segments = log.backlog.segments
            self._is_busy = bool(segments) and time_of(message) - segments[-1].newest_ms <= BUSY_MS
            self._unwritten_bytes = 0
        if self._is_busy:
            memory.is_backlog_growing = True
            self._unwritten_bytes += message.cost + ENTRY_OVERHEAD_BYTES
            if self._unwritten_bytes > memory.eager_spill_bytes:
                self._write()

    def finish_batch(self) -> None:
        """Add the remaining messages to a direct write, because its batch is about to be taken."""
        log = self._storage.line.log
        if log is not None and log.pending_count() > 0 and log.backlog.open_segment() is not None:
            self._write()

    def _write(self) -> None:
        self._unwritten_bytes = 0
        replica = self._storage.replica()
        # A mirror that is catching up receives two ranges in turn, and would start a segment for
        # each piece.
        if replica.missing_until == 0:
            replica.move_to_segments(0, is_direct=True)
