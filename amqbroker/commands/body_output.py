"""Counts responses that contain message bodies against the node's output budget.

A request reserves an estimate before it runs, because reading and encoding take the memory. Its
encoded response then waits in a backlog, which can be moved to disk.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, final

from amqbroker.core.resources.output_budget import OutputShare
from amqbroker.server.spool.backlog import Backlog

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.server.loop.runner import Runner

BODY_COMMANDS: Final = ("get", "peek", "lease_messages")
# The default `body_bytes_max`, which no body reaches.
WHOLE_BODY: Final = 2**40
# The assumed size of a body on another node.
REMOTE_BODY_BYTES: Final = 1024 * 1024
# A body exists as bytes, as text and as JSON.
COPIES: Final = 3
# A reservation ends after this time. The request may be a long poll, or wait for a leader whose own
# budget is taken by requests that wait for this node.
RESERVATION_S: Final = 3.0


@asynccontextmanager
async def reserved_output(
    runner: Runner | None, command: str, arguments: Mapping[str, object]
) -> AsyncIterator[None]:
    """Wait until there is memory for a command's response, and hold it while the block runs."""
    if runner is None or command not in BODY_COMMANDS:
        yield
        return
    share, retry = OutputShare(runner.node.broker.output_budgets.responses), asyncio.Event()
    timer: asyncio.TimerHandle | None = None

    def reserve(broker: Broker) -> bool:
        size = COPIES * min(_expected_bytes(broker, arguments), share.budget.limit_bytes // 4)
        if is_admitted := share.admits(size, retry.set):
            share.hold(size)
        return is_admitted

    try:
        while not runner.administer(reserve):
            await retry.wait()
            retry.clear()
        timer = runner.loop.call_later(RESERVATION_S, runner.administer, lambda _: share.close())
        yield
    finally:
        if timer is not None:
            timer.cancel()
        runner.administer(lambda _: share.close())


@final
class PendingResponse:
    """An encoded response that its client has yet to read. The owner must call `close`."""

    def __init__(self, runner: Runner, name: str) -> None:
        self._runner = runner
        self._has_read = asyncio.Event()
        budget = runner.node.broker.output_budgets.responses
        self._backlog = Backlog(runner.spool, budget, name, self._has_read.set)

    async def add(self, *pieces: bytes) -> None:
        self._runner.administer(lambda _: self._backlog.add(list(pieces)))

    async def send(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        while not self._backlog.is_empty():
            if self._backlog.is_lost:
                raise ConnectionResetError("the response cannot be read from disk")
            if data := self._backlog.take():
                await write(data)
            else:
                await self._has_read.wait()
                self._has_read.clear()

    def close(self) -> None:
        self._runner.administer(lambda _: self._backlog.close())


def _expected_bytes(broker: Broker, arguments: Mapping[str, object]) -> int:
    """Estimate the size of the requested bodies. The command reports invalid arguments."""
    vhost = broker.vhosts.get(str(arguments.get("vhost")))
    queue = None if vhost is None else vhost.queues.get(str(arguments.get("name")))
    count, size = arguments.get("count", 1), arguments.get("body_bytes_max", WHOLE_BODY)
    if queue is None or not isinstance(count, int) or not isinstance(size, int):
        return 0
    if queue.is_served():
        count = min(count, queue.ready_count())
        size = queue.ready_bytes() // max(queue.ready_count(), 1)
        size = max(size, queue.first_line().head_bytes())
    elif arguments.get("wait_s"):
        # A long poll would reserve memory although the queue is probably empty.
        return 0
    else:
        size = min(size, REMOTE_BODY_BYTES)
    return max(count * size, 0)
