"""Stores when delayed and scheduled messages are due, as state records (queues/stored_state.py).

Each record is a *page*, with a row for each such message among PAGE_INDEXES consecutive indexes of
a line. A row has all that the queue must know about a message that is paged out, so restoring the
delays reads no segment. A page is encoded afresh from the entries in memory, in the turn that adds
a delay. It therefore reaches the disk and the mirrors together with the requeue.

A delay that runs out causes no write, because a time in the past is ignored. The page is deleted
after its last delay has ended.

A node that begins to serve a queue first makes all messages ready. It then takes out those that the
pages list (waiting/restoring.py), and delivers nothing until it has finished.
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, Final, final, override
from zlib import crc32

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.message import VOLATILE
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.stored_state import (
    RECORD_COST,
    StateWriter,
    load_state,
    owns_state,
    save_state,
    state_names,
    sync_state,
)
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.runtime.scheduler import Budget, Job
from amqbroker.store.format.records import as_i32

if TYPE_CHECKING:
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

# A line id, and an index divided by PAGE_INDEXES.
type Page = tuple[int, int]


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


def write_row(
    out: BytesWriter, entry: QueueEntry, due_ms: i64, group_key: bytes, flags: int
) -> None:
    """Encode the row of a message."""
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
    times = queue.find(DueTimes)
    if times is None and owns_state(queue) and not queue.is_delay_queue:
        times = DueTimes(queue)
        queue.served().attach(times)
    return times


def waiting_indexes(queue: Queue, page: Page) -> list[int]:
    """Return the messages of a stored page that are not due yet."""
    wall_ms, system_ms = queue.context.wall_ms(), queue.context.system_ms()
    rows = rows_in(load_state(queue, _name_of(page)), page)
    return [int(e.index) for e in rows if e.due_ms > (system_ms if e.is_scheduled else wall_ms)]


def rows_in(data: bytes, page: Page) -> list[Row]:
    rows: list[Row] = []
    offset: i64 = PAGE_HEADER_BYTES
    while offset < len(data):
        rows.append(Row(data, offset, page[1] * PAGE_INDEXES))
        offset = rows[-1].end
    return rows


def has_due_times(queue: Queue) -> bool:
    """Return whether this replica of a queue has a stored page."""
    return len(state_names(queue, PREFIX)) > 0


def is_restoring(queue: Queue) -> bool:
    """Return whether the ready lists may still have messages that are not due."""
    times = queue.find(DueTimes)
    return times is not None and times.loader is not None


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
            pages = stored_pages(self.queue)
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

    @override
    def write(self, budget: Budget) -> bool:
        self.write_urgent()
        for _ in range(budget.take(len(self._later_pages), RECORD_COST)):
            page, is_changed = self._later_pages.popitem()
            if is_changed or not any(_timed_in(e, page) for e in self.queue.waiting_lists()):
                self._save(page)
        if self._needs_sync:
            self._needs_sync = False
            sync_state(self.queue)
        return bool(self._later_pages)

    @override
    def close(self) -> None:
        """Leave the pages as they are, because this node no longer serves the queue."""
        super().close()
        self._urgent_pages, self._later_pages = {}, {}
        if self.loader is not None:
            self.loader.finish()
        self.queue.served().detach(self)

    def _save(self, page: Page) -> None:
        if self.loader is not None:
            self.loader.load(page)
        queue, out = self.queue, BytesWriter()
        write_i32_be(out, grouping_of(queue))
        for waiting in queue.waiting_lists():
            if waiting.write_rows(_timed_in(waiting, page), out):
                self._needs_sync = True
        save_state(queue, _name_of(page), out.getvalue() if len(out) > PAGE_HEADER_BYTES else b"")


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

    @override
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
        """Load a page, unless it has been loaded."""
        if page in self._unloaded_pages:
            del self._unloaded_pages[page]
            self._queue.touch()
            self.restore(page, load_state(self._queue, _name_of(page)))

    @abstractmethod
    def restore(self, page: Page, data: bytes) -> None:
        """Make the messages of a page wait. Rewrite the page if any row no longer applies."""


def _timed_in(waiting: WaitingMessages, page: Page) -> list[QueueEntry]:
    first = page[1] * PAGE_INDEXES
    return waiting.timed_between(page[0], first, first + PAGE_INDEXES)


def grouping_of(queue: Queue) -> i32:
    return as_i32(crc32(queue.rules.group_header.encode("utf-8", "surrogateescape")))


def _name_of(page: Page) -> str:
    return f"{PREFIX}{page[0]}.{page[1]}"


def stored_pages(queue: Queue) -> list[Page]:
    parts = [name.split(".") for name in state_names(queue, PREFIX)]
    return [(int(each[1]), int(each[2])) for each in parts]
