"""Runs a broker in a background thread."""

import asyncio
import os
import selectors
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from typing import Final, override

import anyio
from anyio.from_thread import BlockingPortal, start_blocking_portal

from amqbroker.commands.registry import Commands
from amqbroker.config import Config
from amqbroker.lifecycle.cluster_service import Environment
from amqbroker.lifecycle.startup import serve
from amqbroker.queues.clock import CLOCK_STEP_S
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.listeners import Listeners

START_TIMEOUT_S: Final = 20.0
STOP_TIMEOUT_S: Final = 20.0
# How long shutdown waits for connection.close-ok. The wait is short because a blocking client in
# the test's own thread cannot reply.
CLOSE_TIMEOUT_S: Final = 0.1


# The selectors of all brokers in this process, used to find their sockets after a fork.
_selectors: set[selectors.BaseSelector] = set()


class ThreadEnvironment(Environment):
    """The environment of a test broker, with clocks that keep running if a test freezes `time`.

    `ahead_s` is an offset added to the wall clock.
    """

    clock = staticmethod(partial(time.clock_gettime, time.CLOCK_MONOTONIC))

    def __init__(self, ahead_s: float = 0.0) -> None:
        self.clock_offset_s = ahead_s
        self.runner: Runner | None = None
        self.commands: Commands | None = None
        self._wall_lead_s = 0.0
        self.follow_wall_clock()

    @override
    def wall_time(self) -> float:
        """Return the wall-clock time, including the offset."""
        return self.clock() + self._wall_lead_s + self.clock_offset_s

    def follow_wall_clock(self) -> None:
        """Adopt the system's time, between two turns.

        A server distrusts a jump forward. In a test, it is meant as time that has passed.
        """
        before, wall, after = self.clock(), time.clock_gettime(time.CLOCK_REALTIME), self.clock()
        # A delay between these readings is no step.
        step_s = min(max(self._wall_lead_s, wall - after), wall - before) - self._wall_lead_s
        self._wall_lead_s += step_s
        if step_s > CLOCK_STEP_S and self.runner is not None:
            self.runner.node.check_clock(self.runner.now, suspended_s=step_s)
            self.runner.end_turn()

    @override
    def on_start(self, runner: Runner, commands: Commands) -> None:
        """Keep references to the broker's runner and commands once it has started."""
        self.runner, self.commands = runner, commands


class RealTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock keeps running if a test freezes `time`."""

    @override
    def time(self) -> float:
        return time.clock_gettime(time.CLOCK_MONOTONIC)


class WakingSelector(selectors.DefaultSelector):
    """A selector that calls `on_wake` before the event loop handles the events."""

    def __init__(self, on_wake: Callable[[], None]) -> None:
        super().__init__()
        self._on_wake = on_wake

    @override
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(timeout)
        self._on_wake()
        return events


class BrokerThread:
    """A broker running in a background thread and controlled from the test's thread."""

    def __init__(self, config: Config, environment: ThreadEnvironment) -> None:
        self.config = config
        self.environment = environment
        self._stack = ExitStack()
        self._portal = self._stack.enter_context(loop_in_thread(environment.follow_wall_clock))
        self._stop_event = self._portal.call(anyio.Event)
        self._listeners_future: Future[Listeners] = Future()
        self._serve_future = self._portal.start_task_soon(self._serve)

    async def _serve(self) -> None:
        try:
            await serve(
                self.config,
                on_ready=self._listeners_future.set_result,
                stop=self._stop_event,
                close_timeout_s=CLOSE_TIMEOUT_S,
                environment=self.environment,
            )
        except BaseException as error:
            if not self._listeners_future.done():
                self._listeners_future.set_exception(error)
            raise

    def wait(self) -> Listeners:
        """Wait until the broker accepts connections. Raises StartError or DiskError."""
        try:
            return self._listeners_future.result(START_TIMEOUT_S)
        except BaseException:
            with suppress(BaseException):
                self.kill()
            raise

    @property
    def runner(self) -> Runner:
        assert self.environment.runner is not None
        return self.environment.runner

    def peer_transports(self) -> list[asyncio.Transport | None]:
        """Return the transports connected to other cluster nodes."""
        return []

    def call[T](self, action: Callable[[], T]) -> T:
        """Call a function in the broker's thread and return its result."""
        return self._portal.call(action)

    def run[T](self, action: Callable[[], Awaitable[T]]) -> T:
        """Run an async function in the broker's thread and return its result."""
        return self._portal.call(action)

    def kill(self) -> None:
        """Stop the broker immediately, with no further disk writes or network output."""
        if self.environment.runner is not None:
            self.runner.halt()
        self._serve_future.cancel()
        self._stack.close()

    def begin_stop(self) -> None:
        """Start a graceful shutdown, as SIGTERM does."""
        self._portal.call(self._stop_event.set)

    def join(self) -> None:
        """Wait for the shutdown to finish, then stop the thread."""
        try:
            self._serve_future.result(STOP_TIMEOUT_S)
        finally:
            self._stack.close()


def temporary_data_dir() -> AbstractContextManager[str]:
    """Return a context manager that provides a temporary data directory."""
    return tempfile.TemporaryDirectory(prefix="amqbroker-", ignore_cleanup_errors=True)


@contextmanager
def loop_in_thread(on_wake: Callable[[], None]) -> Iterator[BlockingPortal]:
    """Run an event loop in a background thread, and yield a portal to it."""
    selector = WakingSelector(on_wake)
    options = {"loop_factory": lambda: RealTimeLoop(selector)}
    with start_blocking_portal("asyncio", options) as portal:
        _selectors.add(selector)
        try:
            yield portal
        finally:
            _selectors.remove(selector)


def _close_inherited_sockets() -> None:
    """Close the brokers' sockets in a forked child process.

    Otherwise the child would keep ports and connections open after the brokers have stopped.
    """
    null_fd = os.open(os.devnull, os.O_RDWR)
    for selector in _selectors:
        for key in selector.get_map().values():
            # Keep the descriptor number in use, because the socket object may close it later.
            os.dup2(null_fd, key.fd, inheritable=False)
    os.close(null_fd)
    _selectors.clear()


os.register_at_fork(after_in_child=_close_inherited_sockets)
