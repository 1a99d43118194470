"""A broker in a thread of its own, from its start to its end."""

from __future__ import annotations

import asyncio
import os
import selectors
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from typing import Final, TypeVar

import anyio
from anyio.from_thread import BlockingPortal, start_blocking_portal

from amqbroker.admin.registry import Commands
from amqbroker.config import Config
from amqbroker.server.cluster.service import Environment
from amqbroker.server.listeners import Listeners
from amqbroker.server.runner import Runner
from amqbroker.server.startup import serve

START_TIMEOUT_S: Final = 20.0
STOP_TIMEOUT_S: Final = 20.0
# How long a stop waits for clients to answer connection.close. One in the test's own thread cannot.
CLOSE_TIMEOUT_S: Final = 0.1

T = TypeVar("T")

# What the brokers of this process wait for: their sockets.
_watched: set[selectors.BaseSelector] = set()


class Clocks(Environment):
    """The time for a broker in a test. A test that freezes `time.time` does not stop it, and
    `ahead_s` sets the time of day."""

    clock = staticmethod(partial(time.clock_gettime, time.CLOCK_MONOTONIC))

    def __init__(self, ahead_s: float = 0.0) -> None:
        self.ahead_s = ahead_s
        self.runner: Runner | None = None
        self.commands: Commands | None = None

    def wall(self) -> float:
        """The time of day, as far as this broker knows."""
        return time.clock_gettime(time.CLOCK_REALTIME) + self.ahead_s

    def began(self, runner: Runner, commands: Commands) -> None:
        """The broker is there."""
        self.runner, self.commands = runner, commands


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose time goes on while a test freezes it."""

    def time(self) -> float:
        """The time for the node's timers."""
        return time.clock_gettime(time.CLOCK_MONOTONIC)


class BrokerThread:
    """A running broker. It can be asked for things from the test's thread."""

    def __init__(self, config: Config, outside: Clocks) -> None:
        self.config = config
        self.outside = outside
        self._stack = ExitStack()
        self._portal: BlockingPortal = self._stack.enter_context(loop_in_thread())
        self._stop = self._portal.call(anyio.Event)
        self._ready: Future[Listeners] = Future()
        self._running = self._portal.start_task_soon(self._serve)

    async def _serve(self) -> None:
        try:
            await serve(
                self.config,
                on_ready=self._ready.set_result,
                stop=self._stop,
                close_timeout_s=CLOSE_TIMEOUT_S,
                outside=self.outside,
            )
        except BaseException as error:
            if not self._ready.done():
                self._ready.set_exception(error)
            raise

    def wait(self) -> Listeners:
        """Return when clients can connect. Raises StartError or DiskError if they never can."""
        try:
            return self._ready.result(START_TIMEOUT_S)
        except BaseException:
            with suppress(BaseException):
                self.kill()
            raise

    @property
    def runner(self) -> Runner:
        """The runner of the node."""
        assert self.outside.runner is not None
        return self.outside.runner

    def links_to_nodes(self) -> list[asyncio.Transport | None]:
        """The sockets to the other nodes of a cluster."""
        return []

    def call(self, action: Callable[[], T]) -> T:
        """Do this in the broker's thread."""
        return self._portal.call(action)

    def run(self, action: Callable[[], Awaitable[T]]) -> T:
        """Return when this has been done in the broker's thread."""
        return self._portal.call(action)

    def kill(self) -> None:
        """Nothing more is written or sent."""
        if self.outside.runner is not None:
            self.runner.halt()
        self._running.cancel()
        self._stack.close()

    def begin_stop(self) -> None:
        """Begin to stop, as SIGTERM does."""
        self._portal.call(self._stop.set)

    def end(self) -> None:
        """Return when it has stopped."""
        try:
            self._running.result(STOP_TIMEOUT_S)
        finally:
            self._stack.close()


def temporary_folder() -> AbstractContextManager[str]:
    """A data folder that goes with the block."""
    return tempfile.TemporaryDirectory(prefix="amqbroker-", ignore_cleanup_errors=True)


@contextmanager
def loop_in_thread() -> Iterator[BlockingPortal]:
    """An event loop in a thread of its own."""
    selector = selectors.DefaultSelector()
    options = {"loop_factory": lambda: Loop(selector)}
    with start_blocking_portal("asyncio", options) as portal:
        _watched.add(selector)
        try:
            yield portal
        finally:
            _watched.remove(selector)


def _let_go() -> None:
    """Close the brokers' sockets in a process that the test forked. They would keep the ports and
    the connections of brokers that have stopped."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for selector in _watched:
        for key in selector.get_map().values():
            # The number stays taken: the socket's object may close it once more.
            os.dup2(nothing, key.fd, inheritable=False)
    os.close(nothing)
    _watched.clear()


os.register_at_fork(after_in_child=_let_go)
