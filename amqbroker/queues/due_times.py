"""Stores when delayed and scheduled messages are due, as state records (queues/stored_state.py).

Each record is a *page*, with a row for each such message among PAGE_INDEXES consecutive indexes of
a line. A row has all that the queue must know about a message that is paged out, so restoring the
delays reads no segment. A page is encoded afresh from the entries in memory, in the turn that adds
a delay. It therefore reaches the disk and the mirrors together with the requeue.

A delay that runs out causes no write, because a time in the past is ignored. The page is deleted
after its last delay has ended.

A node that begins to serve a queue first makes all messages ready. It then takes out those that the
pages list, and delivers nothing until it has finished.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final
from zlib import crc32

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.message import VOLATILE, WRITTEN
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.lookup import take_unread, unread_segment_of
from amqbroker.queues.stored_state import (
    RECORD_COST,
    StateWriter,
    load_state,
    owns_state,
    save_state,
    state_names,
    sync_state,
)
from amqbroker.runtime.scheduler import Budget, Job
from amqbroker.store.format.records import as_i32

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

PREFIX: Final = "due."
PAGE_INDEXES: Final = 64
PAGE_HEADER_BYTES: Final = 4
ROW_FIXED_BYTES: Final = 14
# The flags of a row.
HAS_DEADLINE: Final = 1
HAS_COUNT: Final = 2
HAS_GROUP_KEY: Final = 4
IS_SCHEDULED: Final = 8
IS_UNDELIVERED: Final = 16
IS_TASK: Final = 32
IS_SYSTEM_TIME: Final = 64
# A smaller difference between the two clocks is not worth rewriting a page.
CONVERTED_OFFSET_MS_MIN: Final = 1000
# Shorter delays are not worth a sync, because a machine takes longer to restart.
SYNCED_DELAY_MS_MIN: Final = 1000
UNLIMITED_WORK: Final = 1 << 60

# A line id, and an index divided by PAGE_INDEXES.
Page = tuple[int, int]


@final
class Row:
    """A decoded row. `end` is the offset of the next one."""

    __slots__ = (
        "deliveries",
        "due_ms",
        "end",
        "expires_at",
        "flags",
        "group_key",
        "index",
        "is_scheduled",
        "is_undelivered",
        "size",
    )

    def __init__(self, data: bytes, offset: i64, first_index: i64) -> None:
        flags: i64 = data[offset + 1]
        self.flags: i64 = flags
        self.index: i64 = first_index + i64(data[offset])
        self.is_scheduled = flags & IS_SCHEDULED != 0
        self.is_undelivered = flags & IS_UNDELIVERED != 0
        self.due_ms: i64 = read_i64_be(data, offset + 2)
        self.size: i64 = i64(read_i32_be(data, offset + 10))
        self.expires_at: i64 = 0
        self.deliveries: i64 = 0
        self.group_key = b""
        offset += ROW_FIXED_BYTES
        if flags & HAS_DEADLINE != 0:
            self.expires_at = read_i64_be(data, offset)
            offset += 8
        if flags & HAS_COUNT != 0:
            self.deliveries = read_i64_be(data, offset)
            offset += 8
        if flags & HAS_GROUP_KEY != 0:
            start = offset + 4
            offset = start + i64(read_i32_be(data, offset))
            self.group_key = data[start:offset]
        self.end: i64 = offset


def _write_row(
    out: BytesWriter, entry: QueueEntry, due_ms: i64, group_key: bytes, flags: int
) -> None:
    flags |= HAS_GROUP_KEY if group_key else 0
    flags |= (HAS_DEADLINE if entry.expires_at else 0) | (HAS_COUNT if entry.deliveries else 0)
    out.append(int(entry.index % PAGE_INDEXES))
    out.append(flags)
    write_i64_be(out, due_ms)
    write_i32_be(out, i32(entry.message.body_bytes()))
    if entry.expires_at != 0:
        write_i64_be(out, entry.expires_at)
    if entry.deliveries != 0:
        write_i64_be(out, entry.deliveries)
    if group_key:
        write_i32_be(out, i32(len(group_key)))
        out.write(group_key)


def due_times_of(queue: Queue) -> DueTimes | None:
    """Return the object that stores a queue's due times, or None if this node stores none."""
    if queue.due_times is None and owns_state(queue) and not queue.is_delay_queue:
        queue.due_times = DueTimes(queue)
    return queue.due_times


def restore_due_times(queue: Queue, *, is_paced: bool) -> None:
    """Delay the ready messages that the pages list, because this node begins to serve the queue."""
    pages = _stored_pages(queue)
    times = due_times_of(queue) if pages else None
    if times is not None:
        loader = times.loader = PageLoader(times, pages)
        loader.run(queue.context.budget.share() if is_paced else UNLIMITED_WORK)


def waiting_indexes(queue: Queue, page: Page) -> list[int]:
    """Return the messages of a stored page that are not due yet."""
    wall_ms, system_ms = queue.context.wall_ms(), queue.context.system_ms()
    rows = _rows_in(load_state(queue, _name_of(page)), page)
    return [int(e.index) for e in rows if e.due_ms > (system_ms if e.is_scheduled else wall_ms)]


def _rows_in(data: bytes, page: Page) -> list[Row]:
    rows: list[Row] = []
    offset: i64 = PAGE_HEADER_BYTES
    while offset < len(data):
        rows.append(Row(data, offset, page[1] * PAGE_INDEXES))
        offset = rows[-1].end
    return rows


def is_restoring(queue: Queue) -> bool:
    """Return whether the ready lists may still have messages that are not due."""
    return queue.due_times is not None and queue.due_times.loader is not None


@final
class DueTimes(StateWriter):
    """The pages of one queue that are out of date."""

    def __init__(self, queue: Queue) -> None:
        super().__init__(queue)
        # The pages to rewrite in this turn.
        self._urgent_pages: dict[Page, None] = {}
        # The pages that can wait: True to rewrite one, and False only to delete it if it is empty.
        self._later_pages: dict[Page, bool] = {}
        self._needs_sync = False
        self.loader: PageLoader | None = None

    def changed(self, entry: QueueEntry) -> None:
        """Note that a message has a new due time, or has stopped waiting before its time."""
        if entry.state != VOLATILE:
            self.rewrite((int(entry.queue_id), int(entry.index // PAGE_INDEXES)))

    def elapsed(self, entry: QueueEntry) -> None:
        """Note that a message has become due."""
        self._later_pages.setdefault((int(entry.queue_id), int(entry.index // PAGE_INDEXES)), False)
        self.mark_changed()

    def all_changed(self) -> None:
        """Note that any number of messages have stopped waiting."""
        if owns_state(self.queue):
            pages = _stored_pages(self.queue)
            self._later_pages.update(dict.fromkeys(pages, True))
            for page in pages[: self.queue.context.budget.share(RECORD_COST)]:
                self.rewrite(page)

    def rewrite(self, page: Page) -> None:
        """Have a page encoded again at the end of the turn."""
        if page not in self._urgent_pages:
            context = self.queue.context
            if not self._urgent_pages:
                context.changed_due_times.append(self)
                self.mark_changed()
            self._urgent_pages[page] = None
            context.budget.charge(1)

    def write_urgent(self) -> None:
        """Save the pages that have changed in this turn."""
        pages, self._urgent_pages = self._urgent_pages, {}
        if owns_state(self.queue):
            for page in pages:
                self._later_pages.pop(page, None)
                self._save(page)

    def write(self, budget: Budget) -> bool:
        self.write_urgent()
        for _ in range(budget.take(len(self._later_pages), RECORD_COST)):
            page, is_changed = self._later_pages.popitem()
            if is_changed or not (self._delayed_in(page) or self._scheduled_in(page)):
                self._save(page)
        if self._needs_sync:
            self._needs_sync = False
            sync_state(self.queue)
        return bool(self._later_pages)

    def close(self) -> None:
        """Leave the pages as they are, because this node no longer serves the queue."""
        self._urgent_pages, self._later_pages = {}, {}
        if self.loader is not None:
            self.loader.finish()
        self.queue.due_times = None

    def _delayed_in(self, page: Page) -> list[QueueEntry]:
        retries, first = self.queue.retries, page[1] * PAGE_INDEXES
        if retries is None:
            return []
        return retries.entries.between(page[0], first, first + PAGE_INDEXES, PAGE_INDEXES)

    def _scheduled_in(self, page: Page) -> list[QueueEntry]:
        schedule, first = self.queue.schedule, page[1] * PAGE_INDEXES
        if schedule is None:
            return []
        return [
            entry
            for entries in [schedule.entries, schedule.stubs, schedule.exemptions]
            for entry in entries.between(page[0], first, first + PAGE_INDEXES, PAGE_INDEXES)
        ]

    def _save(self, page: Page) -> None:
        if self.loader is not None:
            self.loader.load(page)
        queue, out = self.queue, BytesWriter()
        write_i32_be(out, _grouping_of(queue))
        retries, groups = queue.retries, queue.groups
        now, wall_ms = queue.context.now, queue.context.wall_ms()
        if retries is not None:
            for entry in self._delayed_in(page):
                remaining_ms = i64((retries.due_at(entry) - now) * 1000 + 0.5)
                if remaining_ms > 0 and entry.state != VOLATILE:
                    key = b"" if groups is None else groups.key_at(entry.index)
                    _write_row(out, entry, wall_ms + remaining_ms, key, 0)
                    self._needs_sync = self._needs_sync or remaining_ms > SYNCED_DELAY_MS_MIN
        for entry in self._scheduled_in(page):
            if entry.state != VOLATILE:
                flags = IS_SCHEDULED | (0 if entry.redelivered else IS_UNDELIVERED)
                flags |= IS_SYSTEM_TIME | (IS_TASK if entry.is_scheduled_task() else 0)
                _write_row(out, entry, entry.due_ms(), b"", flags)
        save_state(queue, _name_of(page), out.getvalue() if len(out) > PAGE_HEADER_BYTES else b"")


@final
class PageLoader(Job):
    """Takes the messages that the stored pages list out of the ready lists."""

    def __init__(self, times: DueTimes, pages: list[Page]) -> None:
        queue = times.queue
        super().__init__(queue.context.scheduler.background)
        self._times = times
        self._queue = queue
        # The last page is loaded first.
        self._pages = sorted(pages, reverse=True)
        self._unloaded_pages: dict[Page, None] = dict.fromkeys(pages)
        # Cleared if all delays are ended meanwhile.
        self.keeps_delays = True
        self._consumers = queue.consumers
        self._consumers.awaited_requeues += 1
        # This makes get requests wait too.
        queue.needs_message_checks = True

    def step(self, budget: Budget) -> bool:
        for _ in range(budget.take(len(self._pages), PAGE_INDEXES)):
            self.load(self._pages.pop())
        if not self._pages:
            self.finish()
            self._queue.wake()
        return bool(self._pages)

    def finish(self) -> None:
        """Let the queue deliver."""
        self.cancel()
        self._times.loader = None
        self._consumers.awaited_requeues -= 1

    def load(self, page: Page) -> None:
        """Load a page, unless it has been loaded. It is rewritten if any row no longer applies."""
        if page not in self._unloaded_pages:
            return
        del self._unloaded_pages[page]
        queue = self._queue
        queue.touch()
        lines = [line for line in queue.lines() if line.id == page[0]]
        data = load_state(queue, _name_of(page))
        rows = _rows_in(data, page)
        # The keys of another group header would block the wrong groups.
        has_keys = queue.groups is None or read_i32_be(data, 0) == _grouping_of(queue)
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
        retries = queue.ensure_retries()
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
                if queue.groups is not None:
                    queue.groups.assign_slot(entry, row.group_key)
                retries.restore(entry, now + float(max(remaining_ms, 0)) / 1000)
                kept_count += 1 if remaining_ms == row.due_ms - wall_ms else 0
        retries.update_timer()
        return kept_count == len(rows)


def ignores_backoff(queue: Queue) -> bool:
    """Return whether a queue ignores a policy with a backoff because of some other key. That is
    probably a mistake, so its current delays stay as they are.
    """
    keys = [] if queue.vhost is None else queue.vhost.ignored_keys(queue.name, queue.type)
    return any(key.startswith("delayed-retry-") for key in keys)


def _restore_scheduled(line: Line, row: Row, system_ms: i64) -> bool:
    """Schedule a row's message, if it is ready and not due. Return whether the row still holds."""
    queue, loaded = line.queue, line.ready.find(row.index)
    segment = unread_segment_of(line, row.index)
    if loaded is None and (segment is None or segment.settled.contains(row.index)):
        return False
    schedule = queue.ensure_schedule()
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


def _grouping_of(queue: Queue) -> i32:
    return as_i32(crc32(queue.rules.group_header.encode("utf-8", "surrogateescape")))


def _name_of(page: Page) -> str:
    return f"{PREFIX}{page[0]}.{page[1]}"


def _stored_pages(queue: Queue) -> list[Page]:
    parts = [name.split(".") for name in state_names(queue, PREFIX)]
    return [(int(each[1]), int(each[2])) for each in parts]
