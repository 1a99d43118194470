"""Stops and restarts the broker within its process: for `stop_app`, and after a disk error.

The whole broker shuts down as on SIGTERM: client connections, listeners, the HTTP API and its links
to the cluster. The process keeps running, holds the lock on the data directory, and serves the
control socket.

A cluster node restarts in the same way after its journal has failed, so that it needs no operator.
It waits longer before each attempt while the disk keeps failing.
"""

import gc
import logging
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import anyio

from amqbroker.commands.control import ControlServer
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.config import Config, with_data_dir
from amqbroker.errors import DiskError
from amqbroker.lifecycle.application_commands import commands_while_stopped
from amqbroker.lifecycle.reload import ConfigReader, ConfigReloader
from amqbroker.node import Node
from amqbroker.queues.paging.damage import DiskDamage
from amqbroker.server import logs
from amqbroker.server.installation import SupersededError
from amqbroker.server.loop.garbage import Collector
from amqbroker.server.sockets.listeners import Listeners, StartError
from amqbroker.store.io.files import DirectoryLock

# The interval at which a cluster node checks whether its journal has failed.
JOURNAL_POLL_S: Final = 0.1
# The delay before a node reopens its data directory. It doubles with each failure, and is reset
# once the node has run for `STABLE_S`.
REOPEN_MIN_S: Final = 0.5
REOPEN_MAX_S: Final = 30.0
STABLE_S: Final = 60.0

logger = logging.getLogger("amqbroker")


@final
class Application:
    """The life cycle of the broker in this process: start-up, shutdown, `stop_app`, `start_app`."""

    def __init__(
        self, config: Config, reread: ConfigReader | None, config_dir: Path | None
    ) -> None:
        self.config = config
        self.config_dir = config_dir
        # An event that stops a running broker, or wakes a stopped one that is waiting for
        # start_app.
        self.stop_event = anyio.Event()
        self.config_reader = reread
        # The garbage collection policy, if the broker has the process to itself.
        self.collector: Collector | None = None
        self._reloader: ConfigReloader | None = None
        self._is_first_start = True
        self._has_served = False
        self._must_exit = False
        self._pause_requested = False
        self._start_requested = False
        # The error from the last start_app, or "" if it has not failed.
        self.start_error = ""
        # The disk error after which the node is reopening its data directory, or "".
        self.disk_error = ""
        self._must_reopen = False
        self._reopen_delay_s = REOPEN_MIN_S
        # The damage counts from before the last reopening, which the next node continues.
        self.earlier_damage = DiskDamage()
        # The maintenance state from before the last reopening, which the next node also continues.
        self.was_draining = self.were_listeners_suspended = False

    def set_reloader(self, reloader: ConfigReloader) -> None:
        """Set the reloader that handles SIGHUP for the broker that is starting."""
        self._reloader = reloader

    def mark_serving(self) -> None:
        """Record that the broker has started accepting clients."""
        self._has_served = True
        if self.disk_error and not self._must_reopen:
            logger.info("this node has recovered from its disk error")
            self.disk_error = ""

    async def reopen_after_disk_error(
        self, node: Node, listeners: Listeners, admin: NodeCommands
    ) -> None:
        """Wait until the journal of a cluster node fails, and then restart the node."""
        started_at = time.monotonic()
        failure = ""
        while not failure:
            # Polling costs less than a task switch after every turn.
            await anyio.sleep(JOURNAL_POLL_S)
            failure = node.journal_failure()
        if self.stop_event.is_set():
            return
        if time.monotonic() - started_at >= STABLE_S:
            self._reopen_delay_s = REOPEN_MIN_S
        logger.error("this node closes its connections, and will reopen its data directory")
        self.earlier_damage = DiskDamage()
        self.earlier_damage.add_counts(node.broker.context.damage)
        self.earlier_damage.found_count += 1
        self.was_draining = admin.under_maintenance
        self.were_listeners_suspended = listeners.are_suspended
        # Keep the settings that were reloaded since the start.
        self.config = with_data_dir(node.broker.config, self.config.data_dir)
        self.disk_error, self._must_reopen = failure, True
        self.stop_event.set()

    def handle_sighup(self) -> None:
        """Reload the configuration. A stopped broker ignores SIGHUP: start_app rereads the file."""
        if self._reloader is not None:
            self._reloader.handle_sighup()

    def request_exit(self) -> None:
        """Stop the broker and let the process exit."""
        self._must_exit = True
        self.stop_event.set()

    async def wait_until_startable(self) -> bool:
        """Wait until the broker should start, and return False if the process should exit instead.

        The first call returns immediately; after stop_app, a call waits for start_app. Raises
        DiskError if another process has locked the data directory.
        """
        if self._is_first_start:
            self._is_first_start = False
            return True
        if self._must_reopen and not self._is_asked_to_stop():
            await self._wait_to_reopen()
            if not self._is_asked_to_stop():
                return True
        self.disk_error, self._must_reopen = "", False
        self.earlier_damage = DiskDamage()
        self.was_draining = self.were_listeners_suspended = False
        if self._must_exit or not self._pause_requested:
            return False
        await self._wait_for_start()
        return self._start_requested and not self._must_exit

    def handle_start_error(self, error: BaseException) -> bool:
        """Return whether the process survives an error that has ended the broker or its start.

        After a failed start_app, the error is stored in `start_error`, and the process waits for
        another start_app. A node that is reopening its data directory tries again.
        """
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if isinstance(error, SupersededError):
            self._is_first_start = not self._must_exit
            return True
        if self.disk_error and isinstance(error, DiskError):
            logger.error("this node cannot reopen its data directory: %s", error)
            self.disk_error = str(error)
            self._must_reopen = True
            return True
        if self._has_served or not self._start_requested:
            return False
        if not isinstance(error, StartError | DiskError):
            return False
        self.start_error = str(error)
        logger.error("the broker cannot start: %s. Fix the problem and run start_app again", error)
        self._pause_requested = True
        return True

    def _is_asked_to_stop(self) -> bool:
        return self._must_exit or self._pause_requested

    def _forget_broker(self) -> None:
        self._reloader = None
        self._pause_requested = self._start_requested = self._has_served = False
        self.stop_event = anyio.Event()
        # Free the stopped broker's objects, which gc.freeze() had excluded from collection.
        gc.unfreeze()
        gc.collect()

    async def _wait_for_start(self) -> None:
        self._forget_broker()
        lock = DirectoryLock(Path(self.config.data_dir))
        notice = "the broker is stopped; run `amqbroker ctl start_app` to serve clients again"
        await self._serve_control_socket(lock, notice, None)
        if self._start_requested:
            self.stop_event = anyio.Event()

    async def _wait_to_reopen(self) -> None:
        """Wait for the backoff delay, or until a command ends the wait."""
        self._forget_broker()
        self._must_reopen = False
        delay_s = self._reopen_delay_s
        self._reopen_delay_s = min(2 * delay_s, REOPEN_MAX_S)
        lock = None
        with suppress(DiskError):
            lock = DirectoryLock(Path(self.config.data_dir))
        notice = f"this node reopens its data directory in {delay_s:g} s"
        await self._serve_control_socket(lock, notice, delay_s)
        self.stop_event = anyio.Event()

    async def _serve_control_socket(
        self, lock: DirectoryLock | None, notice: str, timeout_s: float | None
    ) -> None:
        """Answer commands until `stop_event` is set or the time is up, and then release `lock`."""
        control = ControlServer(Path(self.config.data_dir), commands_while_stopped(self))
        try:
            # Without the lock, the socket may belong to another process.
            if lock is not None:
                await control.open()
            logger.warning("%s", notice)
            with anyio.move_on_after(timeout_s):
                await self.stop_event.wait()
        finally:
            with anyio.CancelScope(shield=True):
                await control.close()
            if lock is not None:
                lock.release()

    def pause(self) -> None:
        """Stop the broker and keep the process running."""
        self._pause_requested = True
        self.stop_event.set()

    def resume(self) -> None:
        """Start a stopped broker with the current configuration file. Raises ConfigError."""
        if self.config_reader is not None:
            self.config = with_data_dir(self.config_reader(), self.config.data_dir)
        logs.configure(self.config.log.level, self.config.log.format)
        self.start_error = ""
        self._start_requested = True
        self.stop_event.set()
