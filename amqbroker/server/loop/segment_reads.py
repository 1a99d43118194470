"""Carries out a node's reads of segments, from the page cache or in threads."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, final

import anyio
import anyio.to_thread
from mypy_extensions import i64

from amqbroker.core.recovery.verification import VerificationRead
from amqbroker.errors import DiskError
from amqbroker.node import Node
from amqbroker.queues.paging.memory import READ_BYTES as SEGMENT_READ_BYTES
from amqbroker.queues.paging.memory import FileRead

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner

# The number of concurrent segment reads: enough to keep a disk busy with scattered blocks.
READS_IN_FLIGHT_MAX: Final = 16
# No further read of a large message starts while this many bytes are being read.
READING_BYTES_MAX: Final = 16 * 1024 * 1024
# Segment reads try the page cache before they use a thread. A turn reads at most this much, and
# leaves further reads to the next turn. Each read counts as at least READ_COST_BYTES.
CACHED_READ_BYTES_PER_TURN: Final = 2 * 1024 * 1024
READ_COST_BYTES: Final = 32 * 1024
# After this many misses, all waiting reads use threads: opening an uncached file can block too.
CACHE_MISSES_MAX: Final = 8


@final
class SegmentReads:
    """The reads that wait or are in flight."""

    def __init__(
        self,
        runner: Runner,
        read_at: Callable[[str, int, int], Awaitable[bytes]],
        read_cached: Callable[[str, int, int], bytes | None],
        read_uncached: Callable[[str, int, int], Awaitable[bytes]],
    ) -> None:
        self._runner = runner
        self._node: Node = runner.node
        self._read_at = read_at
        self._read_cached = read_cached
        self._read_uncached = read_uncached
        self._waiting_reads: list[FileRead] = []
        self._large_reads: deque[FileRead] = deque()
        self._reading_bytes: i64 = 0
        self._read_limiter = anyio.CapacityLimiter(READS_IN_FLIGHT_MAX)

    async def read_at(self, name: str, offset: int, length: int) -> bytes:
        """Read a byte range of a segment. Raises DiskError."""
        data = self._node.broker.memory.outbox.read_unwritten(name, offset, length)
        if data is not None:
            return data
        async with self._read_limiter:
            return await self._read_at(name, offset, length)

    def serve(self) -> bool:
        """Serve or start the oldest of the requested reads. Return whether any still wait."""
        waiting = self._waiting_reads
        waiting.extend(self._node.take_reads())
        budget: i64 = CACHED_READ_BYTES_PER_TURN
        misses = 0
        done = 0
        for request in waiting:
            if budget <= 0:
                self._runner.end_turn()
                break
            done += 1
            if isinstance(request, VerificationRead):
                self._runner.start(self._read_for_verification, request)
            elif request.length > SEGMENT_READ_BYTES:
                self._large_reads.append(request)
            elif misses < CACHE_MISSES_MAX and self._try_cached_read(request):
                budget -= max(request.length, READ_COST_BYTES)
            else:
                misses += 1
                self._start_read(request)
        del waiting[:done]
        if self._large_reads:
            self._start_large_read()
        return bool(waiting or self._large_reads)

    def _start_large_read(self) -> None:
        """Start one read, so that each message is sent or paged out before many more arrive."""
        while self._large_reads and self._reading_bytes < READING_BYTES_MAX:
            request = self._large_reads.popleft()
            if not self._node.withdraw_read(request):
                if not self._try_cached_read(request):
                    self._start_read(request)
                self._runner.end_turn()
                return

    def _start_read(self, request: FileRead) -> None:
        self._reading_bytes += request.length
        self._runner.start(self._read, request)

    def _try_cached_read(self, request: FileRead) -> bool:
        """Try to serve a read from the page cache, without a thread. Return True on success."""
        data = self._read_cached(request.name, request.offset, request.length)
        if data is None:
            return False
        self._node.messages_read(request, data, "", self._runner.now)
        # The node may request further reads.
        self._runner.end_turn()
        return True

    async def _read(self, request: FileRead) -> None:
        """Read paged-out messages from a segment and pass them to the node."""
        data: bytes | None = None
        reason = ""
        async with self._read_limiter:
            try:
                data = await self._read_at(request.name, request.offset, request.length)
            except DiskError as error:
                reason = str(error)
        self._reading_bytes -= request.length
        self._node.messages_read(request, data, reason, self._runner.now)
        self._runner.end_turn_now()

    async def _read_for_verification(self, request: FileRead) -> None:
        try:
            data = await self._read_uncached(request.name, request.offset, request.length)
        except DiskError as error:
            self._node.messages_read(request, None, str(error), self._runner.now)
        else:
            self._node.messages_read(request, data, "", self._runner.now)
        self._runner.end_turn()
