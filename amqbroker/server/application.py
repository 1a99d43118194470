"""Stops and restarts the broker within its process, for `stop_app` and `start_app`.

The whole broker shuts down as on SIGTERM: client connections, listeners, the HTTP API and its links
to the cluster. The process keeps running, holds the lock on the data directory, and serves the
control socket.
"""

from __future__ import annotations

import gc
import logging
from pathlib import Path
from typing import final

import anyio

from amqbroker.admin.commands.application import commands_while_stopped
from amqbroker.admin.control import ControlServer
from amqbroker.config import Config, with_data_dir
from amqbroker.errors import DiskError
from amqbroker.server import logs
from amqbroker.server.listeners import StartError
from amqbroker.server.reload import ConfigReader, ConfigReloader
from amqbroker.store.files import DirectoryLock

logger = logging.getLogger("amqbroker")


@final
class Application:
    """The life cycle of the broker in this process: start-up, shutdown, `stop_app`, `start_app`."""

    def __init__(self, config: Config, reread: ConfigReader | None) -> None:
        self.config = config
        # An event that stops a running broker, or wakes a stopped one that is waiting for
        # start_app.
        self.stop_event = anyio.Event()
        self.config_reader = reread
        self._reloader: ConfigReloader | None = None
        self._is_first_start = True
        self._has_served = False
        self._must_exit = False
        self._pause_requested = False
        self._start_requested = False
        # The error from the last start_app, or "" if it has not failed.
        self.start_error = ""

    def set_reloader(self, reloader: ConfigReloader) -> None:
        """Set the reloader that handles SIGHUP for the broker that is starting."""
        self._reloader = reloader

    def mark_serving(self) -> None:
        """Record that the broker has started accepting clients."""
        self._has_served = True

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
        if self._must_exit or not self._pause_requested:
            return False
        await self._wait_for_start()
        return self._start_requested and not self._must_exit

    def handle_start_error(self, error: BaseException) -> bool:
        """Return whether the error means that start_app failed, and if so store it in
        `start_error`.

        The process survives such an error and waits for another start_app.
        """
        if self._has_served or not self._start_requested:
            return False
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if not isinstance(error, StartError | DiskError):
            return False
        self.start_error = str(error)
        logger.error("the broker cannot start: %s. Fix the problem and run start_app again", error)
        self._pause_requested = True
        return True

    async def _wait_for_start(self) -> None:
        self._reloader = None
        self._pause_requested = self._start_requested = self._has_served = False
        self.stop_event = anyio.Event()
        # Free the stopped broker's objects, which gc.freeze() had excluded from collection.
        gc.unfreeze()
        gc.collect()
        directory = Path(self.config.data_dir)
        lock = DirectoryLock(directory)
        control = ControlServer(directory, commands_while_stopped(self))
        try:
            await control.open()
            logger.warning(
                "the broker is stopped; run `amqbroker ctl start_app` to serve clients again"
            )
            await self.stop_event.wait()
        finally:
            with anyio.CancelScope(shield=True):
                await control.close()
            lock.release()
        if self._start_requested:
            self.stop_event = anyio.Event()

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
