"""Scheduling of journal writes, one batch at a time.

Batches are normally written by a thread, so that a slow disk delays only the clients that wait for
it. But the round trip to a thread costs more than a small write. While the disk is fast, small
batches are therefore written directly on the event loop, right after their turn has sent its
output. So are larger batches if no client is waiting for the event loop, as on a node that only
mirrors queues, or whose only active client waits for that batch.

Disk latency can be measured accurately only on the event loop. The thread's timings include waiting
for the GIL, which takes long when the loop is busy, so one fast sync is enough for a new attempt.
"""

import asyncio
import time
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from types import TracebackType
from typing import Final, Protocol, final

from anyio import to_thread

from amqbroker.store.journal.batch import SMALL_BATCH_BYTES, Batch

# Completion callback for a batch. It receives the error, or None on success.
type WriteCallback = Callable[[Exception | None], object]

# Small batches are written on the event loop while their average write time is below this limit.
FAST_WRITE_S: Final = 0.0005
# The size of such a batch. It allows for the filler between two copies of a definition.
DIRECT_BATCH_BYTES_MAX: Final = 2 * SMALL_BATCH_BYTES
# The factor by which the time limit is higher for a batch that may block the event loop.
BLOCKING_FACTOR: Final = 10
# A larger batch is written by the thread even if it may block the event loop.
BLOCKING_BATCH_BYTES_MAX: Final = 1024 * 1024
# Weight of the latest write in the moving average of write durations.
AVERAGE_WEIGHT: Final = 0.1
# Number of batches that the writer thread must time before writes move to the event loop.
TRIAL_WRITES: Final = 20
# Delay before the mark file (see store/format/mark.py) is updated after a write on the event loop.
MARK_DELAY_S: Final = 0.1
# The thread uses that delay too, once it has written this many batches without such a pause. After
# each system call, it must wait for the GIL.
BUSY_WRITES_MIN: Final = 100


class Files(Protocol):
    """The journal's files, as implemented in store/directory.py."""

    def write(self, batch: Batch, update_mark: bool) -> None:
        """Write a batch, or raise DiskError."""

    def mark(self) -> None:
        """Record the last synced block in the mark file (`journal.last`)."""


@final
class DiskSpeed:
    """Decides from measured durations whether the event loop may write one class of batches."""

    def __init__(self, limit_factor: int) -> None:
        self._limit_factor = limit_factor
        self.is_fast = False
        # Moving average of the duration of writes on the event loop.
        self._average_write_s = 0.0
        # Number of writes that the thread has timed since the disk was last considered fast.
        self._trial_write_count = 0

    def record_direct_write(self, duration_s: float, fast_write_s: float) -> None:
        """Record a direct write's duration, and fall back to the thread if the disk is slow."""
        self._average_write_s += AVERAGE_WEIGHT * (duration_s - self._average_write_s)
        if self._average_write_s >= fast_write_s * self._limit_factor:
            self.is_fast = False
            self._trial_write_count = 0

    def record_thread_write(self, duration_s: float, fast_write_s: float) -> None:
        """Record a threaded write's duration, and switch to direct writes if the disk is fast."""
        self._trial_write_count += 1
        if (
            self._trial_write_count >= TRIAL_WRITES
            and duration_s < fast_write_s * self._limit_factor
        ):
            self.is_fast = True
            self._average_write_s = duration_s


@final
class WriteTask:
    """A batch to write, with its completion callback. `speed` is None if the batch must always be
    written by the thread.
    """

    __slots__ = ("batch", "loop", "on_done", "speed")

    def __init__(
        self,
        batch: Batch,
        loop: asyncio.AbstractEventLoop,
        done: WriteCallback,
        speed: DiskSpeed | None,
    ) -> None:
        self.batch = batch
        self.loop = loop
        self.on_done = done
        self.speed = speed


@final
class BetweenBatches:
    """An async context manager that waits for the current write and blocks new writes."""

    def __init__(self, write_lock: Lock) -> None:
        self._write_lock = write_lock

    async def __aenter__(self) -> None:
        await to_thread.run_sync(self._write_lock.acquire)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._write_lock.release()


@final
class JournalWriter:
    """A writer that runs each batch on the event loop or in a thread, and reports completion."""

    def __init__(self, files: Files) -> None:
        self._files = files
        # Whether writes on the event loop are allowed.
        self.allows_direct_writes = True
        self.fast_write_s = FAST_WRITE_S
        self.busy_writes_min = BUSY_WRITES_MIN
        self._small_speed = DiskSpeed(1)
        self._blocking_speed = DiskSpeed(BLOCKING_FACTOR)
        # The batch scheduled for a direct write on the event loop.
        self._direct_task: WriteTask | None = None
        self._is_mark_due = False
        # When the thread must update the mark file, or 0 if it has no unmarked batch.
        self._mark_deadline = 0.0
        self._tasks: SimpleQueue[WriteTask | None] = SimpleQueue()
        self._thread: Thread | None = None
        # Held while a batch is being written.
        self._write_lock = Lock()

    def write(self, batch: Batch, done: WriteCallback) -> None:
        """Start writing a batch.

        `done` is called on the event loop when the write and any required sync have finished. Its
        argument is the error, or None on success.
        """
        speed = self._speed_for(batch)
        task = WriteTask(batch, asyncio.get_running_loop(), done, speed)
        if speed is not None and speed.is_fast and self.allows_direct_writes:
            self._direct_task = task
            task.loop.call_soon(self._write_directly)
        else:
            self._submit_to_thread(task)

    def _speed_for(self, batch: Batch) -> DiskSpeed | None:
        if not batch.only_appends():
            return None
        size = batch.size()
        if batch.may_block and size <= BLOCKING_BATCH_BYTES_MAX and len(batch.segments) <= 1:
            return self._blocking_speed
        return self._small_speed if size <= DIRECT_BATCH_BYTES_MAX and not batch.segments else None

    def between_batches(self) -> BetweenBatches:
        """Return an async context manager inside which no batch is written."""
        return BetweenBatches(self._write_lock)

    def close(self) -> None:
        """Finish all submitted writes and stop the thread."""
        self._write_directly()
        if self._thread is not None:
            self._tasks.put(None)
            self._thread.join()
            self._thread = None

    def _write_directly(self) -> None:
        task, self._direct_task = self._direct_task, None
        if task is None:
            return
        if self._write_lock.acquire(blocking=False):
            try:
                started_at = time.monotonic()
                failure = self._write(task.batch, update_mark=False)
                assert task.speed is not None
                task.speed.record_direct_write(time.monotonic() - started_at, self.fast_write_s)
            finally:
                self._write_lock.release()
            if not self._is_mark_due:
                self._is_mark_due = True
                task.loop.call_later(MARK_DELAY_S, self._update_mark)
            task.on_done(failure)
        else:
            self._submit_to_thread(task)

    def _update_mark(self) -> None:
        """Update the mark file, unless the writer thread is busy and will do so itself."""
        self._is_mark_due = False
        if self._write_lock.acquire(blocking=False):
            self._files.mark()
            self._write_lock.release()

    def _submit_to_thread(self, task: WriteTask) -> None:
        """Pass a batch to the writer thread, starting the thread if necessary."""
        self._tasks.put(task)
        if self._thread is None:
            self._thread = Thread(target=self._run, name="journal", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        busy_writes, last_started_at = 0, 0.0
        while (task := self._next_task()) is not None:
            with self._write_lock:
                started_at = time.monotonic()
                busy_writes = busy_writes + 1 if started_at - last_started_at < MARK_DELAY_S else 0
                last_started_at = started_at
                is_busy = busy_writes >= self.busy_writes_min
                failure = self._write(task.batch, update_mark=not is_busy)
                if is_busy and self._mark_deadline == 0:
                    self._mark_deadline = started_at + MARK_DELAY_S
                if task.speed is not None and not task.speed.is_fast and task.batch.sync:
                    task.speed.record_thread_write(time.monotonic() - started_at, self.fast_write_s)
            try:  # noqa: SIM105 - `suppress` is not compiled
                task.loop.call_soon_threadsafe(task.on_done, failure)
            except RuntimeError:
                pass  # The event loop has been closed in the meantime.
            # An idle thread must not keep its last batch, which may hold a large body.
            task = None

    def _next_task(self) -> WriteTask | None:
        """Wait for the thread's next batch, and update the mark file when that is due."""
        if self._mark_deadline != 0:
            remaining_s = self._mark_deadline - time.monotonic()
            try:
                if remaining_s > 0:
                    return self._tasks.get(True, remaining_s)
            except Empty:
                pass
            self._mark_deadline = 0.0
            with self._write_lock:
                self._files.mark()
        return self._tasks.get()

    def _write(self, batch: Batch, update_mark: bool) -> Exception | None:
        """Write a batch and return the exception, if any."""
        try:
            self._files.write(batch, update_mark)
        except Exception as error:
            # Return any exception, so that waiting clients are notified and the thread survives.
            return error
        return None
