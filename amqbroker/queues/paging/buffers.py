"""Limits the memory that all stream readers of a node use for pieces of segments.

A reader's read starts only when its piece fits into the budget, and reads start in the order of
their requests. To make room, the oldest idle pieces are evicted. A piece is idle once its stream
has had the chance to deliver from it, so every read makes progress, however small the budget is. A
piece that exceeds the whole budget is read when no other is in memory.

    waiting -> being read -> fresh -> idle -> evicted, or released by its reader
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, final

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.paging.memory import Memory, ReadHandler, ReadRequest

# The readers may use a quarter of the memory for messages.
BUDGET_DIVISOR: Final = 4


@final
class ReadBuffers:
    """The pieces that a node's stream readers hold or wait for. Each reader has at most one."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        # The total size of the pieces that are in memory or being read.
        self.bytes = 0
        self._sizes: dict[ReadHandler, int] = {}
        self._waiting: OrderedDict[ReadHandler, ReadRequest] = OrderedDict()
        self._fresh: dict[ReadHandler, Line] = {}
        self._idle: OrderedDict[ReadHandler, None] = OrderedDict()

    def budget(self) -> int:
        """Return the limit on `bytes`."""
        return int(self._memory.bytes_max) // BUDGET_DIVISOR

    def request(self, reader: ReadHandler, request: ReadRequest) -> None:
        """Start a read as soon as there is room for its piece."""
        self._waiting[reader] = request
        self.balance()

    def hold(self, reader: ReadHandler, line: Line, size: int) -> None:
        """Record that a reader has received its piece."""
        self.bytes += size - self._sizes.get(reader, 0)
        self._sizes[reader] = size
        self._fresh[reader] = line

    def release(self, reader: ReadHandler) -> None:
        """Forget a reader's piece or request, if it has one."""
        if reader not in self._sizes and reader not in self._waiting:
            return
        self.bytes -= self._sizes.pop(reader, 0)
        self._waiting.pop(reader, None)
        self._fresh.pop(reader, None)
        self._idle.pop(reader, None)
        if self._waiting:
            # The next read starts in a delivery pass, because its reader may be about to close too.
            next(iter(self._waiting.values())).line.queue.wake()

    def mark_idle(self, line: Line) -> None:
        """Allow the eviction of a stream's pieces, because its readers have had their turn."""
        if self._fresh:
            for reader in [reader for reader, owner in self._fresh.items() if owner is line]:
                del self._fresh[reader]
                self._idle[reader] = None

    def balance(self) -> None:
        """Start the reads for which there is room, and evict the pieces that exceed the budget."""
        while self._waiting:
            reader, request = next(iter(self._waiting.items()))
            if not self._make_room(request.length):
                return
            del self._waiting[reader]
            self._sizes[reader] = request.length
            self.bytes += request.length
            self._memory.reads.append(request)
        if self._idle:
            self._make_room(0)

    def _make_room(self, size: int) -> bool:
        """Evict idle pieces until `size` more bytes fit. Return whether a read may start."""
        limit = max(self.budget() - size, 0)
        while self.bytes > limit and self._idle:
            next(iter(self._idle)).evict()
        return self.bytes <= limit
