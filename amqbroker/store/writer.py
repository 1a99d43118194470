"""Writes the journal's batches, one at a time.

A thread writes them, so that a slow disk holds up only the clients that wait for it. The way to a
thread and back costs more than the write of a small batch. While the disk is quick, small batches
are therefore written on the event loop, as soon as the turn that made them has sent its outputs.

How long the disk takes is known exactly only there. What the thread measures has the waits for the
interpreter in it, which are long if the event loop has much to do: its quickest write counts.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Lock, Thread
from types import TracebackType
from typing import Final, Protocol, final

from anyio import to_thread

from amqbroker.store.batch import SMALL_BYTES, Batch

# What is called once a batch is written, with the error that kept it from that.
Done = Callable[[Exception | None], object]

# The disk is quick while small batches take less than this on average.
QUICK_S: Final = 0.0005
# What the last write counts in that.
WEIGHT: Final = 0.1
# So many small batches the thread writes before the event loop tries.
TRIAL_WRITES: Final = 20
# The mark of the journal's end may be so much older than that.
MARK_S: Final = 0.1


class Files(Protocol):
    """The journal's files (directory.py)."""

    def write(self, batch: Batch, marks: bool) -> None:
        """Write a batch. Raises DiskError."""

    def mark(self) -> None:
        """Remember that the last synced block is there."""


@final
class Task:
    """A batch that is to be written."""

    __slots__ = ("batch", "done", "is_small", "loop")

    def __init__(self, batch: Batch, loop: asyncio.AbstractEventLoop, done: Done) -> None:
        self.batch = batch
        self.loop = loop
        self.done = done
        self.is_small = batch.only_appends() and batch.size() <= SMALL_BYTES


@final
class BetweenBatches:
    """While it is entered, no batch is written."""

    def __init__(self, turn: Lock) -> None:
        self._turn = turn

    async def __aenter__(self) -> None:
        await to_thread.run_sync(self._turn.acquire)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._turn.release()


@final
class JournalWriter:
    """Writes batches, and says when each is on disk."""

    def __init__(self, files: Files) -> None:
        self._files = files
        # Whether the event loop may write at all.
        self.is_direct = True
        self.quick_s = QUICK_S
        self._is_quick = False
        # On the event loop.
        self._average_s = 0.0
        # Of the thread since the disk was quick.
        self._trial_writes = 0
        self._quickest_s = math.inf
        # The batch that the event loop writes next.
        self._direct: Task | None = None
        self._is_mark_due = False
        self._tasks: SimpleQueue[Task | None] = SimpleQueue()
        self._thread: Thread | None = None
        # Held while a batch is written.
        self._turn = Lock()

    def write(self, batch: Batch, done: Done) -> None:
        """Begin to write a batch.

        `done` is called on the running event loop once the batch is written, and durable if it says
        so, or with the DiskError that kept it from that.
        """
        task = Task(batch, asyncio.get_running_loop(), done)
        if task.is_small and self.is_direct and self._is_quick:
            self._direct = task
            task.loop.call_soon(self._write_directly)
        else:
            self._hand_over(task)

    def between_batches(self) -> BetweenBatches:
        """`async with` this no batch is written."""
        return BetweenBatches(self._turn)

    def close(self) -> None:
        """Return once each batch that was begun is written."""
        self._write_directly()
        if self._thread is not None:
            self._tasks.put(None)
            self._thread.join()
            self._thread = None

    def _write_directly(self) -> None:
        task, self._direct = self._direct, None
        if task is None:
            return
        if self._turn.acquire(blocking=False):
            try:
                began = time.monotonic()
                failure = self._write(task.batch, marks=False)
                self._judge_direct(time.monotonic() - began)
            finally:
                self._turn.release()
            if not self._is_mark_due:
                self._is_mark_due = True
                task.loop.call_later(MARK_S, self._mark)
            task.done(failure)
        else:
            self._hand_over(task)

    def _mark(self) -> None:
        """Mark what was written directly. Whatever is being written marks itself."""
        self._is_mark_due = False
        if self._turn.acquire(blocking=False):
            self._files.mark()
            self._turn.release()

    def _hand_over(self, task: Task) -> None:
        """Let the thread write a batch."""
        self._tasks.put(task)
        if self._thread is None:
            self._thread = Thread(target=self._run, name="journal", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while (task := self._tasks.get()) is not None:
            with self._turn:
                began = time.monotonic()
                failure = self._write(task.batch, marks=True)
                if task.is_small and not self._is_quick:
                    self._judge_thread(time.monotonic() - began)
            # A loop that was closed meanwhile wants to know nothing.
            with suppress(RuntimeError):
                task.loop.call_soon_threadsafe(task.done, failure)

    def _write(self, batch: Batch, marks: bool) -> Exception | None:
        """Write a batch, and return what kept it from that."""
        try:
            self._files.write(batch, marks)
        except Exception as error:
            # A bug must not end the thread in silence: those who wait for the batch are told.
            return error
        return None

    def _judge_direct(self, took_s: float) -> None:
        """Learn from a write on the event loop whether the disk is still quick."""
        self._average_s += WEIGHT * (took_s - self._average_s)
        if self._average_s >= self.quick_s:
            self._is_quick = False
            self._trial_writes = 0
            self._quickest_s = math.inf

    def _judge_thread(self, took_s: float) -> None:
        """Learn from a small write of the thread whether the disk is quick by now."""
        self._trial_writes += 1
        self._quickest_s = min(self._quickest_s, took_s)
        if self._trial_writes >= TRIAL_WRITES and self._quickest_s < self.quick_s:
            self._is_quick = True
            self._average_s = self._quickest_s
