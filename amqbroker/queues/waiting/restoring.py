"""Makes messages wait again, from the times that an earlier leader has stored (due_times.py)."""

from typing import Final, final, override

from librt.strings import read_i32_be
from mypy_extensions import i64

from amqbroker.message import WRITTEN
from amqbroker.queues.due_times import (
    IS_SYSTEM_TIME,
    IS_TASK,
    Page,
    PageLoader,
    Row,
    due_times_of,
    grouping_of,
    rows_in,
    stored_pages,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.paging.lookup import take_unread, unread_segment_of
from amqbroker.queues.queue import Queue
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.queues.waiting.retries import ensure_retries, ignores_backoff
from amqbroker.queues.waiting.schedule import ensure_schedule

# A smaller difference between the two clocks is not worth rewriting a page.
CONVERTED_OFFSET_MS_MIN: Final = 1000
UNLIMITED_WORK: Final = 1 << 60


def restore_due_times(queue: Queue, *, is_paced: bool) -> None:
    """Delay the ready messages that the pages list, because this node begins to serve the queue."""
    pages = stored_pages(queue)
    times = due_times_of(queue) if pages else None
    if times is not None:
        loader = times.loader = _Loader(times, pages)
        loader.run(queue.context.budget.share() if is_paced else UNLIMITED_WORK)


@final
class _Loader(PageLoader):
    @override
    def restore(self, page: Page, data: bytes) -> None:
        queue = self._queue
        lines = [line for line in queue.lines() if line.id == page[0]]
        rows = rows_in(data, page)
        # The keys of another group header would block the wrong groups.
        has_keys = queue.find(MessageGroups) is None or read_i32_be(data, 0) == grouping_of(queue)
        delayed = [row for row in rows if not row.is_scheduled]
        if delayed and not (lines and has_keys and self._restore_delays(lines[0], delayed)):
            self._times.rewrite(page)
        system_ms = queue.context.system_ms()
        for row in rows:
            if row.is_scheduled and not (lines and _restore_scheduled(lines[0], row, system_ms)):
                self._times.rewrite(page)

    def _restore_delays(self, line: Line, rows: list[Row]) -> bool:
        """Delay the messages of these rows. Return whether all of them have kept their times."""
        queue, backoff = self._queue, self._queue.rules.backoff
        is_ignoring = ignores_backoff(queue)
        if (backoff is None and not is_ignoring) or not self.keeps_delays:
            return False
        now = queue.context.now
        wall_ms = queue.context.wall_clock.input_ms(now)
        retries = ensure_retries(queue)
        retries.is_ignoring_backoff = is_ignoring
        line.ready.requeue_through(rows[-1].index)
        kept_count = 0
        for row in rows:
            remaining_ms = row.due_ms - wall_ms
            if backoff is not None and not is_ignoring:
                # The clock may have been set back, or the backoff shortened.
                remaining_ms = min(remaining_ms, backoff.longest_after_ms(row.deliveries))
            # A message that has expired during its delay must not wait behind live ones.
            is_delayed = remaining_ms > 0 or 0 < row.expires_at <= row.due_ms
            entry = _take(line, row) if is_delayed else None
            if entry is not None:
                entry.redelivered = True
                if (groups := queue.find(MessageGroups)) is not None:
                    groups.assign_slot(entry, row.group_key)
                retries.restore(entry, now + float(max(remaining_ms, 0)) / 1000)
                kept_count += 1 if remaining_ms == row.due_ms - wall_ms else 0
        retries.update_timer()
        return kept_count == len(rows)


def _restore_scheduled(line: Line, row: Row, system_ms: i64) -> bool:
    """Schedule a row's message, if it is ready and not due. Return whether the row still holds."""
    queue, loaded = line.queue, line.ready.find(row.index)
    segment = unread_segment_of(line, row.index)
    if loaded is None and (segment is None or segment.settled.contains(row.index)):
        return False
    schedule = ensure_schedule(queue)
    is_redelivered = _restore_flag(line, row, loaded)
    due_ms, offset_ms = row.due_ms, queue.context.wall_clock.from_system_ms(0)
    is_cluster_time = row.flags & IS_SYSTEM_TIME == 0 and not 0 < row.expires_at <= due_ms
    if is_cluster_time and max(offset_ms, -offset_ms) >= CONVERTED_OFFSET_MS_MIN:
        due_ms -= offset_ms
    is_due = due_ms <= system_ms and due_ms != row.expires_at
    taken = take_unread(line, row.index, row.size) if loaded is None and not is_due else None
    entry = taken or QueueEntry(line.memory.placeholder(row.size), line, row.index)
    entry.state = WRITTEN
    entry.expires_at = row.expires_at
    entry.deliveries = row.deliveries
    entry.redelivered = is_redelivered or not row.is_undelivered
    entry.set_scheduled_task(row.flags & IS_TASK != 0)
    if is_due:
        schedule.note_due(line, row.index, queue.context.now - float(system_ms - due_ms) / 1000)
        schedule.exempt_task(entry, due_ms)
        return False
    schedule.add(entry, due_ms, is_stub=taken is None)
    return entry.redelivered != row.is_undelivered and due_ms == row.due_ms


def _restore_flag(line: Line, row: Row, loaded: QueueEntry | None) -> bool:
    """Clear `redelivered` on a message beyond the inherited due horizon. Return the flag."""
    if line.log is None or line.horizon is None:
        return True
    marked = line.log.backlog.redelivered
    due_ms, end = line.horizon.inherited_due
    if row.is_undelivered and row.due_ms >= due_ms and row.index < end:
        marked.remove(row.index)
        if loaded is not None:
            loaded.redelivered = False
    return marked.contains(row.index) if loaded is None else loaded.redelivered


def _take(line: Line, row: Row) -> QueueEntry | None:
    """Take a row's message, if it is ready."""
    entry = line.ready.take_by_index(row.index) or take_unread(line, row.index, row.size)
    if entry is not None:
        entry.expires_at = row.expires_at
        entry.deliveries = max(entry.deliveries, row.deliveries)
    return entry
