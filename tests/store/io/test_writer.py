"""Small batches bypass the thread on a fast disk, and a slow disk does not block the event loop."""

import sys
import threading

import anyio
import anyio.lowlevel
import pytest

from amqbroker.errors import DiskError
from amqbroker.store.io.writer import (
    BLOCKING_BATCH_BYTES_MAX,
    DIRECT_BATCH_BYTES_MAX,
    TRIAL_WRITES,
    DiskSpeed,
    JournalWriter,
)
from amqbroker.store.journal.batch import Batch
from amqbroker.store.segments.outbox import SegmentWrite
from amqbroker.store.segments.segment import Segment
from tests.support.polling import wait_until
from tests.support.store.journal import write

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


class Disk:
    """A fake set of journal files that records each batch and the thread that wrote it."""

    def __init__(self) -> None:
        self.threads: list[str] = []
        self.written: list[int] = []
        self.may_go_on = threading.Event()
        self.may_go_on.set()
        self.marked = threading.Event()
        self.unmarked = 0

    def mark(self) -> None:
        self.marked.set()

    def write(self, batch: Batch, update_mark: bool) -> None:
        self.unmarked += not update_mark
        self.threads.append(threading.current_thread().name)
        self.may_go_on.wait()
        self.written.append(batch.position)
        if batch.position < 0:
            raise DiskError("broken")


def small(position: int) -> Batch:
    batch = Batch(1, [b"x"], False, None, [])
    batch.position = position
    batch.sync = True
    return batch


def patient_writer(disk: Disk) -> JournalWriter:
    """Return a writer that considers even a loaded machine's disk fast."""
    writer = JournalWriter(disk)
    writer.fast_write_s = 1.0
    return writer


async def warm_up(writer: JournalWriter) -> None:
    for position in range(TRIAL_WRITES):
        await write(writer, small(position))


async def test_small_batches_are_written_on_the_event_loop_if_the_disk_is_fast() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    await warm_up(writer)
    assert set(disk.threads) == {"journal"}
    await write(writer, small(100))
    assert disk.threads[-1] == "MainThread"
    large = Batch(1, [bytes(DIRECT_BATCH_BYTES_MAX + 1)], False, None, [])
    await write(writer, large)
    new_file = Batch(2, [b"x"], True, None, [])
    await write(writer, new_file)
    assert disk.threads[-2:] == ["journal", "journal"]
    writer.close()


async def test_a_slow_write_moves_later_batches_back_to_the_thread() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    await warm_up(writer)
    # Every write takes longer than this.
    writer.fast_write_s = 0.0
    await write(writer, small(100))
    await warm_up(writer)
    await write(writer, small(101))
    writer.fast_write_s = 1.0
    await write(writer, small(102))
    await write(writer, small(103))
    by_thread = ["journal"] * (TRIAL_WRITES + 2)
    assert disk.threads[TRIAL_WRITES:] == ["MainThread", *by_thread, "MainThread"]
    writer.close()


async def test_batches_written_on_the_event_loop_share_one_journal_mark_update() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    await warm_up(writer)
    assert disk.unmarked == 0
    for position in range(100, 103):
        await write(writer, small(position))
    assert disk.unmarked == 3
    assert not disk.marked.is_set()
    assert await anyio.to_thread.run_sync(disk.marked.wait, 60)
    writer.close()


async def test_a_busy_thread_delays_the_journal_mark_but_updates_it_when_idle() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    writer.busy_writes_min = 0
    await write(writer, small(1))
    assert (disk.threads, disk.unmarked) == (["journal"], 1)
    assert await anyio.to_thread.run_sync(disk.marked.wait, 60)
    writer.close()


def test_a_disk_that_slows_down_during_the_trial_stays_off_the_event_loop() -> None:
    speed = DiskSpeed(1)
    for duration_s in [0.0001, *[0.2] * TRIAL_WRITES]:
        speed.record_thread_write(duration_s, 0.0005)
    assert not speed.is_fast
    speed.record_thread_write(0.0001, 0.0005)
    assert speed.is_fast


async def test_disabling_direct_writes_sends_every_batch_to_the_thread() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    writer.allows_direct_writes = False
    await warm_up(writer)
    await write(writer, small(100))
    assert set(disk.threads) == {"journal"}
    writer.close()


async def test_direct_writes_report_errors_and_pause_during_a_backup() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    await warm_up(writer)
    with pytest.raises(DiskError, match="broken"):
        await write(writer, small(-1))
    await warm_up(writer)
    async with anyio.create_task_group() as tasks, writer.between_batches():
        tasks.start_soon(write, writer, small(100))
        await anyio.wait_all_tasks_blocked()
        assert disk.written[-1] != 100
    assert disk.written[-1] == 100
    writer.close()


async def test_close_writes_the_pending_batch_exactly_once() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    await warm_up(writer)
    ended: list[Exception | None] = []
    writer.write(small(100), ended.append)
    assert disk.written[-1] != 100
    writer.close()
    assert disk.written[-1] == 100
    assert ended == [None]
    await anyio.lowlevel.checkpoint()
    assert disk.written.count(100) == 1


async def test_a_disk_of_unknown_speed_does_not_block_the_event_loop() -> None:
    disk = Disk()
    writer = JournalWriter(disk)
    disk.may_go_on.clear()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(write, writer, small(1))
        await anyio.wait_all_tasks_blocked()
        assert disk.written == []
        disk.may_go_on.set()
    assert disk.written == [1]
    writer.close()


def blocking(size: int) -> Batch:
    batch = Batch(1, [bytes(size)], False, None, [])
    batch.may_block = batch.sync = True
    return batch


@pytest.mark.parametrize(
    ("may_block", "offsets", "thread"),
    [
        (True, [64], "MainThread"),
        (True, [0], "journal"),
        (True, [64, 64], "journal"),
        (False, [64], "journal"),
    ],
)
async def test_the_event_loop_appends_to_at_most_one_segment(may_block, offsets, thread) -> None:
    disk = Disk()
    writer = patient_writer(disk)
    for _ in range(TRIAL_WRITES + 1):
        batch = blocking(1)
        batch.may_block = may_block
        batch.segments = [SegmentWrite(Segment(1, 1, bytes(8), 1), offset) for offset in offsets]
        await write(writer, batch)
    assert disk.threads[-1] == thread
    writer.close()


async def test_a_batch_that_may_block_bypasses_the_thread_while_the_disk_is_fast() -> None:
    disk = Disk()
    writer = patient_writer(disk)
    for _ in range(TRIAL_WRITES + 1):
        await write(writer, blocking(BLOCKING_BATCH_BYTES_MAX))
    assert disk.threads == ["journal"] * TRIAL_WRITES + ["MainThread"]
    await write(writer, blocking(BLOCKING_BATCH_BYTES_MAX + 1))
    writer.allows_direct_writes = False
    await write(writer, blocking(1))
    assert disk.threads[-2:] == ["journal", "journal"]
    writer.allows_direct_writes, writer.fast_write_s = True, 0.0
    await write(writer, blocking(1))
    await write(writer, blocking(1))
    assert disk.threads[-2:] == ["MainThread", "journal"]
    writer.close()


async def test_an_idle_writer_does_not_keep_its_last_batch() -> None:
    writer, body = JournalWriter(Disk()), bytes(2 * BLOCKING_BATCH_BYTES_MAX)
    references = sys.getrefcount(body)
    await write(writer, Batch(1, [body], False, None, []))
    wait_until(lambda: sys.getrefcount(body) == references, "the batch is freed")
    writer.close()
