"""A scan of a queue's ready, blocked, delayed and scheduled messages, in delivery order.

A move uses the scan to examine each message and either take it or leave it. A message that is left
keeps its state and position, and consumers keep running meanwhile: blocked and delayed messages are
examined in place, and ready ones are set aside (skipped.py).

The scan covers only the messages that the queue had when it began. It does not revisit a message
that was unacknowledged when the scan passed its position.

If a search has already found the messages, the scan goes straight to their indexes. It then sets
nothing aside, and reads only the segments that contain them (queues/paging/lookup.py).
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.due_times import is_restoring
from amqbroker.queues.limits.ttl import drop_expired, may_expire
from amqbroker.queues.paging.lookup import EvictedMessageReader, UnreadLoader, unread_segment_of
from amqbroker.queues.paging.memory import ReadHandler, ReadRequest
from amqbroker.queues.paging.page_in import page_in
from amqbroker.queues.sorted_entries import precedes
from amqbroker.queues.state_names import BLOCKED, DELAYED, READY, SCHEDULED
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.queues.waiting.retries import delay_again, retries_of
from amqbroker.queues.waiting.schedule import Schedule, ensure_schedule, is_task
from amqbroker.queues.waiting.skipped import SkippedMessages, skip
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.store.line_ids import rank_of

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.store.ranges import Ranges

# The results of `QueueScan.step`.
# The scan has reached a message, which is in `QueueScan.current`.
FOUND: Final = 0
# The scan has made progress without reaching a message. Call `step` again.
AGAIN: Final = 1
# The first ready message is on disk or uncommitted. Wait until `is_head_known` is true.
AWAITING_HEAD: Final = 2
# A message body is being read from disk. Wait until `is_reading` is false.
READING: Final = 3
END: Final = 4


@final
class ScannedMessage:
    """A message that a scan has reached. `message` includes the body even if the entry is paged
    out. `is_first_visit` is False if the scan has visited it before.
    """

    __slots__ = (
        "due_at",
        "entry",
        "exemption",
        "is_first_visit",
        "message",
        "scheduled_ms",
        "state",
    )

    def __init__(
        self, entry: QueueEntry, message: Message, state: str, is_first_visit: bool
    ) -> None:
        self.entry = entry
        self.message = message
        self.state = state
        self.is_first_visit = is_first_visit
        # If a delayed message was taken, the time at which its delay would have ended.
        self.due_at = 0.0
        # If a scheduled message was taken, its due time in Unix milliseconds.
        self.scheduled_ms: i64 = 0
        # If one of `Schedule.exemptions` was taken, its stub.
        self.exemption: QueueEntry | None = None


@final
class QueueScan(ReadHandler):
    """One scan of a queue. `unreadable_count` counts the messages skipped because their bodies
    could not be read. `wanted` restricts the scan to these indexes, by line id.
    """

    def __init__(self, queue: Queue, wanted: dict[int, Ranges] | None = None) -> None:
        self._queue = queue
        # The index at which the scan ends, by line id.
        self.end_indexes: dict[int, int] = {line.id: line.next_index for line in queue.lines()}
        self._wanted = wanted
        self._loader = UnreadLoader()
        # The line id and index of the next message to examine.
        self._line_id: i64 = queue.lines()[0].id
        self._index: i64 = 0
        # The farthest line id and index that the scan has reached.
        self._farthest_line_id: i64 = self._line_id
        self._farthest_index: i64 = 0
        self._evicted_reader = EvictedMessageReader()
        # The entry whose body is being read from disk.
        self._reading_entry: QueueEntry | None = None
        # The last entry whose body could not be read.
        self._unreadable_entry: QueueEntry | None = None
        self.current: ScannedMessage | None = None
        self.unreadable_count = 0

    def step(self) -> int:
        """Advance towards the next message. After FOUND, the caller must call `take`, `leave` or
        `revisit` immediately.
        """
        queue = self._queue
        if is_restoring(queue):
            return AWAITING_HEAD
        if (skipped := queue.find(SkippedMessages)) is not None and skipped.is_returning:
            # The scan does not visit skipped messages.
            skipped.restore_some()
            return AGAIN
        if queue.needs_message_checks and may_expire(queue) and drop_expired(queue, 1, False) > 0:
            queue.wake()
            return AGAIN
        if (schedule := queue.find(Schedule)) is not None and schedule.clear_heads(1) > 0:
            return AGAIN
        if self._awaits_commit():
            return AWAITING_HEAD
        if self._wanted is not None:
            return self._step_to_wanted(self._wanted)
        waiting, state = self._next_waiting()
        if not self._has_more_ready():
            return END if waiting is None else self._visit_waiting(waiting, state)
        line = queue.first_line()
        if waiting is not None and precedes(waiting, line.id, line.first_index()):
            return self._visit_waiting(waiting, state)
        if not line.is_head_loaded():
            return AWAITING_HEAD
        entry = line.ready.head()
        if self._arrived_after_start(entry) or precedes(entry, self._line_id, self._index):
            skip(queue, line.ready.take())
            return AGAIN
        return self._set_found(entry, entry.message, READY)

    def take(self, scanned: ScannedMessage) -> None:
        """Take the current message out of the queue, and count it as unacknowledged."""
        queue, entry = self._queue, scanned.entry
        if scanned.state == DELAYED:
            retries = retries_of(queue)
            assert retries is not None, queue.name
            scanned.due_at = retries.due_at(entry)
            retries.take_by_index(entry.queue_id, entry.index)
        elif scanned.state == SCHEDULED:
            listed = ensure_schedule(queue).find(entry.queue_id, entry.index)
            assert listed is not None, queue.name
            scanned.scheduled_ms = listed.due_ms()
            ensure_schedule(queue).remove(listed)
            if listed is not entry:
                entry.line.pick(entry)
        elif scanned.state == BLOCKED:
            groups = queue.find(MessageGroups)
            assert groups is not None, queue.name
            groups.take(entry)
        else:
            if entry.message.is_evicted():
                page_in(entry, scanned.message)
            if (groups := queue.find(MessageGroups)) is not None:
                groups.acquire_slot(entry)
            if entry.outstanding:
                ensure_schedule(queue).due_tasks.take(entry)
            elif self._wanted is None or _is_head(entry):
                entry.line.ready.take()
            else:
                entry.line.pick(entry)
        if (schedule := queue.find(Schedule)) is not None:
            scanned.exemption = schedule.exemptions.find(entry.queue_id, entry.index)
        entry.line.record_latency(entry)
        entry.outstanding = True
        entry.consumer = None
        queue.add_unacked(entry)
        queue.wake()

    def leave(self, scanned: ScannedMessage) -> None:
        """Leave the current message in the queue."""
        if scanned.state == READY and self._wanted is None and not scanned.entry.outstanding:
            skip(self._queue, scanned.entry.line.ready.take())

    def revisit(self, scanned: ScannedMessage) -> None:
        """Rewind the scan, as if it had not reached the current message yet."""
        self._line_id, self._index = scanned.entry.queue_id, scanned.entry.index
        if scanned.is_first_visit:
            self._farthest_line_id, self._farthest_index = self._line_id, self._index

    def put_back(self, taken: list[ScannedMessage], *, rewinds: bool = True) -> None:
        """Return taken messages to the queue. With `rewinds`, the scan visits them again. The
        caller must already have removed them from the unacknowledged count.
        """
        ready: list[QueueEntry] = []
        for scanned in taken:
            entry = scanned.entry
            if rewinds and precedes(entry, self._line_id, self._index):
                self._line_id, self._index = entry.queue_id, entry.index
            if scanned.state == DELAYED:
                delay_again(self._queue, entry, scanned.due_at)
            elif scanned.state == SCHEDULED:
                schedule = ensure_schedule(self._queue)
                entry.set_scheduled_task(is_task(self._queue, scanned.message))
                schedule.add_stub(entry, scanned.scheduled_ms)
                self._queue.needs_message_checks = True
                ready.append(entry)
            else:
                if (task := scanned.exemption) is not None:
                    ensure_schedule(self._queue).exempt_task(task, task.due_ms())
                ready.append(entry)
        if ready:
            self._queue.make_ready(ready)

    def end_batch(self) -> None:
        """Note that all taken messages have been settled, put back or surrendered."""
        for line in self._queue.lines():
            line.picked = None

    def end(self) -> None:
        """Return the skipped messages to the ready list."""
        queue = self._queue
        self._reading_entry = None
        if (skipped := queue.find(SkippedMessages)) is not None:
            queue.put_back(skipped.take_all())
            queue.wake()

    def is_head_known(self) -> bool:
        """Return whether the scan can continue after returning AWAITING_HEAD."""
        if is_restoring(self._queue):
            return False
        return not self._awaits_commit() and self._queue.first_line().is_head_loaded()

    def is_reading(self) -> bool:
        """Return whether a message other than the first ready one is being read from disk."""
        return self._reading_entry is not None or self._loader.is_waiting()

    def _step_to_wanted(self, wanted: dict[int, Ranges]) -> int:
        for line in self._queue.lines():
            if rank_of(line.id) <= rank_of(self._line_id) and line.id in wanted:
                index = wanted[line.id].first_from(self._index if line.id == self._line_id else 0)
                if 0 <= index < self.end_indexes.get(line.id, 0):
                    return self._visit_index(line, index)
        return END

    def _visit_index(self, line: Line, index: i64) -> int:
        """Visit a message in whichever state it waits. Pass it if it has left or is in flight."""
        self._line_id, self._index = line.id, index
        waiting, state = self._next_waiting()
        if waiting is not None and waiting.line is line and waiting.index == index:
            return self._visit_waiting(waiting, state)
        entry = line.ready.find(index)
        if entry is not None:
            schedule = self._queue.find(Schedule)
            is_marked = schedule is not None and schedule.find(line.id, index) is not None
            return self._set_found(entry, entry.message, SCHEDULED if is_marked else READY)
        segment = unread_segment_of(line, index)
        if segment is not None:
            if self._loader.advance(line, segment, index):
                return AGAIN
            self.unreadable_count += 1
        self._index = index + 1
        return AGAIN

    def _awaits_commit(self) -> bool:
        watermark = self._queue.watermark
        if watermark is None or not watermark.is_pending():
            return False
        lines = self._queue.lines()
        return any(
            line.first_uncommitted_index < self.end_indexes.get(line.id, 0) for line in lines
        )

    def _arrived_after_start(self, entry: QueueEntry) -> bool:
        return entry.index >= self.end_indexes.get(entry.queue_id, 0)

    def _has_more_ready(self) -> bool:
        """Return whether any ready list has messages from before the scan began."""
        for line in self._queue.lines():
            # Called only for its side effect of updating the line's first on-disk index.
            line.is_head_loaded()
            if (
                line.first_index() < self.end_indexes.get(line.id, 0)
                and not line.is_head_uncommitted()
            ):
                return True
        return False

    def _next_waiting(self) -> tuple[QueueEntry | None, str]:
        """Return the next message that waits outside the ready lists, and its state."""
        first: QueueEntry | None = None
        state = READY
        for waiting in self._queue.waiting_lists():
            entry = (
                None if isinstance(waiting, SkippedMessages) else self._next_waiting_entry(waiting)
            )
            if entry is not None and (
                first is None or precedes(entry, first.queue_id, first.index)
            ):
                first, state = entry, waiting.state
        return first, state

    def _next_waiting_entry(self, waiting: WaitingMessages) -> QueueEntry | None:
        entry = waiting.entries.first_from(self._line_id, self._index)
        while entry is not None and self._arrived_after_start(entry):
            entry = waiting.entries.first_from(entry.queue_id - 1, 0)
        return entry

    def _set_found(self, entry: QueueEntry, message: Message, state: str) -> int:
        self.current = ScannedMessage(entry, message, state, self._advance_past(entry))
        return FOUND

    def _advance_past(self, entry: QueueEntry) -> bool:
        """Move the cursor past an entry, and return whether this is the first visit."""
        self._line_id, self._index = entry.queue_id, entry.index + 1
        if precedes(entry, self._farthest_line_id, self._farthest_index):
            return False
        self._farthest_line_id, self._farthest_index = self._line_id, self._index
        return True

    # Paged-out bodies.

    def _visit_waiting(self, entry: QueueEntry, state: str) -> int:
        if not entry.message.is_evicted():
            return self._set_found(entry, entry.message, state)
        message = self._evicted_reader.find(entry.line, entry.index)
        if message is not None:
            return self._set_found(entry, message, state)
        failed = self._unreadable_entry
        piece = (
            None
            if failed is not None and failed.line is entry.line and failed.index == entry.index
            else self._evicted_reader.next_piece(entry.line, entry.index)
        )
        if piece is None:
            if self._advance_past(entry):
                self.unreadable_count += 1
            return AGAIN
        request = ReadRequest(entry.line, piece)
        request.reader = self
        entry.line.memory.reads.append(request)
        self._reading_entry = entry
        return READING

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        """Return whether the message being read is still blocked or delayed."""
        entry = self._reading_entry
        return entry is not None and any(
            each.entries.find(entry.queue_id, entry.index) is not None
            for each in self._queue.waiting_lists()
        )

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        """Handle the completed read, so that the scan can continue."""
        if data is None:
            self._unreadable_entry = self._reading_entry
        else:
            self._evicted_reader.piece_read(data)
        self._reading_entry = None
        self._queue.wake()


def _is_head(entry: QueueEntry) -> bool:
    return entry.line.is_head_loaded() and entry.line.ready.head() is entry
