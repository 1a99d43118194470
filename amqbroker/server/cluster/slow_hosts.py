"""Gives status queries more time if their host has proved to be slow rather than dead.

A frozen host looks like a slow one until it answers. A query therefore fails at its usual timeout,
and is repeated in the background with a long one. A late answer extends the next queries' timeouts.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from typing import Final, final

from amqbroker.server.cluster.connector import CONNECT_TIMEOUT_S

EXTRA_S: Final = 7.0
# How long a late answer counts. It exceeds the interval of every periodic query.
SLOW_FOR_S: Final = 60.0


@final
class SlowHosts:
    """The hosts whose latest answer was late. The owner must call `close`."""

    def __init__(self) -> None:
        self._slow_until: dict[Hashable, float] = {}
        self._retries: dict[Hashable, asyncio.Task[None]] = {}

    async def ask[T](self, host: Hashable, query: Callable[[float], Awaitable[T]]) -> T:
        """Call `query` with the seconds to add to its timeouts. It may raise OSError."""
        now = asyncio.get_running_loop().time()
        self._slow_until = {each: until for each, until in self._slow_until.items() if until > now}
        try:
            return await (self._extend(host, query) if host in self._slow_until else query(0.0))
        except TimeoutError:
            if host not in self._retries:
                self._retries[host] = asyncio.create_task(self._retry(host, query))
            raise

    def close(self) -> None:
        for task in self._retries.values():
            task.cancel()

    async def _retry[T](self, host: Hashable, query: Callable[[float], Awaitable[T]]) -> None:
        with suppress(OSError):
            await self._extend(host, query)
        del self._retries[host]

    async def _extend[T](self, host: Hashable, query: Callable[[float], Awaitable[T]]) -> T:
        clock = asyncio.get_running_loop().time
        started_at, known = clock(), self._slow_until.get(host)
        try:
            answer = await query(EXTRA_S)
        finally:
            # Keep the evidence that another query has found meanwhile.
            if self._slow_until.get(host) == known:
                self._slow_until.pop(host, None)
        if clock() - started_at > CONNECT_TIMEOUT_S:
            self._slow_until[host] = clock() + SLOW_FOR_S
        return answer
