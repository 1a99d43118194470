"""Chooses the backlogs that are moved to disk, and runs their file I/O in worker threads."""

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, final

from amqbroker.core.resources.alarms import Condition, format_megabytes
from amqbroker.errors import DiskError
from amqbroker.management.findings import kinds
from amqbroker.server.spool.backlog import Backlog, Chunk
from amqbroker.server.spool.files import CHUNKS_PER_WRITE, Extent, SpoolFiles
from amqbroker.server.spool.link_bodies import store_link_bodies

if TYPE_CHECKING:
    from amqbroker.core.cluster_api import PublishGate
    from amqbroker.server.loop.runner import Runner
    from amqbroker.sessions.flow.read_ahead import ReadAhead
    from amqbroker.wire.outbox import Piece

THREADS: Final = 4
# One write takes further backlogs until it has this size.
WRITE_BYTES: Final = 4 * 1024 * 1024
RETRY_S: Final = 1.0
NAMED_RECEIVERS_MAX: Final = 5
SPILLED: Final = "the publishes for an unreachable node"


logger = logging.getLogger("amqbroker")


@final
class Spool:
    """The backlogs of one node, oldest first."""

    def __init__(self, runner: Runner, directory: str) -> None:
        self._runner = runner
        self._broker = runner.node.broker
        self.backlogs: dict[Backlog, None] = {}
        self._threads = ThreadPoolExecutor(THREADS, "amqbroker-spool")
        self._files = SpoolFiles(directory, partial(_close_later, runner.loop, self._threads))
        # True during a write, and for RETRY_S after a failed one.
        self._is_busy = False
        self._is_closed = False
        self._problem = ""
        self._broker.alarms.checks.append(self._conditions)

    def memory_bytes(self) -> int:
        return sum(each.share.size for each in self.backlogs)

    def disk_bytes(self) -> int:
        return sum(each.size for each in self._files.open_files())

    def relieve(self) -> None:
        """Begin to move output of the budgets that are short to disk."""
        if self._is_busy:
            return
        if self._broker.output_budgets.links.must_spool():
            store_link_bodies(self._runner)
        chunks: list[Chunk] = []
        ends: dict[Backlog, int] = {}
        total = 0
        for backlog in self.backlogs:
            if total >= WRITE_BYTES:
                break
            if backlog.share.budget.must_spool():
                own_chunks, ends[backlog] = backlog.begin_write()
                chunks += own_chunks
                total += backlog.share.size
        if total > 0:
            self._is_busy = True
            alarms = self._broker.alarms
            reserved_bytes = alarms.disk_free_limit + alarms.disk_pending_bytes
            # Only deliveries can end a disk alarm, so they may borrow from below the limit.
            is_urgent = any(each.share.budget.is_exhausted for each in ends)
            may_borrow = is_urgent and alarms.disk_is_low and not alarms.disk_full
            lendable_bytes = alarms.disk_free_limit if may_borrow else 0
            pieces = [each.pieces for each in chunks]
            write = partial(self._files.write, pieces, reserved_bytes, lendable_bytes)
            self._run(write, partial(self._end_write, chunks, ends))

    def _end_write(
        self, chunks: list[Chunk], ends: dict[Backlog, int], result: list[Extent] | str
    ) -> None:
        if isinstance(result, str):
            if result != self._problem:
                logger.warning("cannot move the output for slow receivers to disk: %s", result)
            self._problem = result
            self._runner.loop.call_later(RETRY_S, self._resume)
            return
        for chunk, extent in zip(chunks, result, strict=True):
            chunk.pieces, chunk.extent = [], extent
        for backlog, end in ends.items():
            backlog.free_until(end)
        self._broker.alarms.record_disk_write(sum(extent.length for extent in result))
        self._problem = ""
        self._resume()

    def store_input(self, buffer: ReadAhead) -> None:
        """Begin to move a held connection's input to disk."""
        chunks = [] if self._is_busy else buffer.unspooled_chunks(WRITE_BYTES)

        def on_stored(extents: list[Extent]) -> None:
            for chunk, (file, offset, length) in zip(chunks, extents, strict=True):
                buffer.mark_spooled(chunk, partial(file.read, offset, length))

        self._store("the input of held publishers", [[each.data] for each in chunks], on_stored)

    def store_spilled(self, gate: PublishGate) -> None:
        """Begin to move the publishes that wait behind a silent node's buffer to disk."""
        parts = [] if self._is_busy else list(islice(gate.unspooled(), CHUNKS_PER_WRITE))

        def on_stored(extents: list[Extent]) -> None:
            for part, extent in zip(parts, extents, strict=True):
                part.mark_spooled(partial(_read_spilled, extent))
            gate.unspooled()
            gate.changed.notify()

        self._store(SPILLED, [[each.load()] for each in parts], on_stored)

    def _store(
        self, what: str, pieces: list[list[Piece]], on_stored: Callable[[list[Extent]], None]
    ) -> None:
        """Write input that the event loop itself reads back, normally from the page cache."""
        if not pieces:
            return

        def end_write(result: list[Extent] | str) -> None:
            if isinstance(result, str):
                logger.warning("cannot move %s to disk: %s", what, result)
                self._runner.loop.call_later(RETRY_S, self._resume)
                return
            on_stored(result)
            self._broker.alarms.record_disk_write(sum(extent.length for extent in result))
            self._resume()

        self._is_busy, alarms = True, self._broker.alarms
        reserved_bytes = alarms.disk_free_limit + alarms.disk_pending_bytes
        self._run(partial(self._files.write, pieces, reserved_bytes), end_write)

    def _resume(self) -> None:
        self._is_busy = False
        self._runner.end_turn()

    def read(self, backlog: Backlog, extent: Extent) -> None:
        """Read a chunk, and pass it to `Backlog.end_read`."""

        def end_read(result: bytes | str) -> None:
            if isinstance(result, str):
                logger.error("cannot read the output for %s from disk: %s", backlog.name, result)
            backlog.end_read(None if isinstance(result, str) else result)

        self._run(partial(extent.file.read, extent.offset, extent.length), end_read)

    def _run[T](self, work: Callable[[], T], finish: Callable[[T | str], None]) -> None:
        """Call `finish` with the result of blocking work, or with the text of its error."""

        def attempt() -> T | str:
            try:
                return work()
            except OSError as error:
                return error.strerror or str(error)

        def on_done(future: asyncio.Future[T | str]) -> None:
            if not self._is_closed:
                self._broker.now = self._runner.now
                finish(future.result())

        if not self._is_closed:
            self._runner.loop.run_in_executor(self._threads, attempt).add_done_callback(on_done)

    def close(self) -> None:
        self._is_closed = True
        self._threads.shutdown(wait=False)

    def _conditions(self) -> Iterator[Condition]:
        on_disk = self.disk_bytes()
        if on_disk > 0 and self._broker.alarms.is_disk_low_or_full():
            names = ", ".join(each.name for each in islice(self.backlogs, NAMED_RECEIVERS_MAX))
            size_text = format_megabytes(on_disk)
            text = f"unsent output takes {size_text} of the disk. The oldest is for {names}"
            yield kinds.OUTPUT_BLOCKED, "disk", text
        sizes: Counter[str] = Counter()
        for backlog in self.backlogs if self._problem else ():
            if backlog.share.budget.is_exhausted:
                sizes[backlog.name] += backlog.share.size
        if largest := (+sizes).most_common(NAMED_RECEIVERS_MAX):
            names = ", ".join(f"{name} ({format_megabytes(size)})" for name, size in largest)
            text = f"unsent output cannot be moved to disk: {self._problem}. It is held for {names}"
            yield kinds.OUTPUT_BLOCKED, "spool", text


def _read_spilled(extent: Extent) -> bytes:
    """Read spilled publishes. An error stops the node, whose clients then learn of the loss."""
    try:
        return extent.file.read(extent.offset, extent.length)
    except OSError as error:
        raise DiskError(f"cannot read {SPILLED} from the spool: {error.strerror}") from error


def _close_later(
    loop: asyncio.AbstractEventLoop, threads: ThreadPoolExecutor, descriptor: int
) -> None:
    """Close a file in a thread, because deleting it can block. A finalizer must take no lock."""

    def hand_over(submit: Callable[..., object], *call: object) -> None:
        try:
            submit(*call)
        except RuntimeError:  # The node has stopped.
            os.close(descriptor)

    hand_over(loop.call_soon_threadsafe, hand_over, threads.submit, os.close, descriptor)
