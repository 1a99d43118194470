"""Spreads the work for thousands of sockets over several iterations of the event loop.

Closing a socket, cleaning up after it or writing to it takes tens of microseconds. When a load
balancer restarts, or a message fans out to every client, all sockets need this at once.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, final, override

# The number of calls in one iteration.
CALLS_PER_ROUND: Final = 128
# The events and the end of a TLS socket cost this many times as much as those of a plain one.
TLS_COST: Final = 4


class Rounds:
    """The base class for work that runs at most one round in each iteration of the event loop."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._call_soon = call_soon
        self._is_scheduled = False

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._call_soon(self._start_round)

    def _start_round(self) -> None:
        self._is_scheduled = False
        self._run_round()

    def _run_round(self) -> None:
        raise NotImplementedError


@final
class PacedCalls(Rounds):
    """A FIFO queue of calls, of which each iteration of the event loop runs a limited number."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        super().__init__(call_soon)
        self._waiting: deque[Callable[[], None]] = deque()
        self._used = 0

    def admit(self) -> bool:
        """Return whether the caller may do its work now. If not, it must call `defer`."""
        self._schedule()
        self._used += 1
        return self._used <= CALLS_PER_ROUND and not self._waiting

    def charge(self, calls: int) -> None:
        """Count the current call as this many more, because it is expensive."""
        self._used += calls

    def defer(self, call: Callable[[], None]) -> None:
        """Run a call in a later iteration."""
        self._waiting.append(call)
        self._schedule()

    @override
    def _run_round(self) -> None:
        self._used = 0
        try:
            while self._waiting and self._used < CALLS_PER_ROUND:
                self._used += 1
                self._waiting.popleft()()
        finally:
            self._used = 0
            if self._waiting:
                self._schedule()


@final
class PacedScan(Rounds):
    """Visits a changing set of connections, a limited number in each iteration of the event loop.

    Every request is followed by a complete pass. Requests during a pass share the next one.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        connection_ids: Iterable[int],
        visit: Callable[[list[int]], None],
    ) -> None:
        """`connection_ids` is read when a pass begins, so `visit` must ignore outdated ids."""
        super().__init__(call_soon)
        self._connection_ids = connection_ids
        self._visit = visit
        self._remaining: list[int] = []
        self._is_requested = False

    def request(self) -> None:
        """Have all connections visited in the following iterations."""
        self._is_requested = True
        self._schedule()

    @override
    def _run_round(self) -> None:
        if not self._remaining:
            self._is_requested = False
            self._remaining = list(self._connection_ids)
        due = self._remaining[:CALLS_PER_ROUND]
        del self._remaining[:CALLS_PER_ROUND]
        if self._remaining or self._is_requested:
            self._schedule()
        self._visit(due)
