"""A broker that is stopped and started again within its process, by `stop_app` and `start_app`.

All of the broker ends, as on SIGTERM: clients, listeners, the HTTP API, its place in a cluster. The
process stays, keeps the data folder for itself, and answers on the control socket.
"""

from __future__ import annotations

import gc
import logging
from pathlib import Path
from typing import final

import anyio

from amqbroker.admin.commands.application import commands_while_stopped
from amqbroker.admin.control import ControlServer
from amqbroker.config import Config
from amqbroker.config.changes import with_data_dir
from amqbroker.errors import DiskError
from amqbroker.server import logs
from amqbroker.server.listeners import StartError
from amqbroker.server.reload import ConfigReloader, Reread
from amqbroker.store.files import FolderLock

logger = logging.getLogger("amqbroker")


@final
class Application:
    """The broker of a process: its start, its stop, and pauses by stop_app and start_app."""

    def __init__(self, config: Config, reread: Reread | None) -> None:
        self.config = config
        # Ends the broker, or the wait for start_app.
        self.stop = anyio.Event()
        self.reread = reread
        self._reloading: ConfigReloader | None = None
        self._is_first = True
        self._has_served = False
        self._must_end = False
        # By stop_app, and by start_app.
        self._pauses = False
        self._starts = False
        # Why start_app did not succeed.
        self.failure = ""

    def begins(self, reloading: ConfigReloader) -> None:
        """Direct SIGHUP to the broker that is starting."""
        self._reloading = reloading

    def serves(self) -> None:
        """Clients can connect."""
        self._has_served = True

    def hang_up(self) -> None:
        """SIGHUP. A stopped broker reads its configuration when it starts."""
        if self._reloading is not None:
            self._reloading.hang_up()

    def end(self) -> None:
        """The process is to end."""
        self._must_end = True
        self.stop.set()

    async def must_start(self) -> bool:
        """Whether to start the broker: at first, and after stop_app when start_app comes. False if
        the process is to end. Raises DiskError if another process has taken the data folder."""
        if self._is_first:
            self._is_first = False
            return True
        if self._must_end or not self._pauses:
            return False
        await self._wait_for_start()
        return self._starts and not self._must_end

    def bears(self, error: BaseException) -> bool:
        """Whether start_app failed by this error: its client hears of it, and the process stays."""
        if self._has_served or not self._starts:
            return False
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if not isinstance(error, StartError | DiskError):
            return False
        self.failure = str(error)
        logger.error("the broker cannot start: %s. Correct this and use start_app again", error)
        self._pauses = True
        return True

    async def _wait_for_start(self) -> None:
        self._reloading = None
        self._pauses = self._starts = self._has_served = False
        self.stop = anyio.Event()
        # The memory of the broker that ended is for the next one.
        gc.unfreeze()
        gc.collect()
        folder = Path(self.config.data_dir)
        lock = FolderLock(folder)
        control = ControlServer(folder, commands_while_stopped(self))
        try:
            await control.open()
            logger.warning(
                "the broker is stopped, and serves no clients until `amqbroker ctl start_app`"
            )
            await self.stop.wait()
        finally:
            with anyio.CancelScope(shield=True):
                await control.close()
            lock.release()
        if self._starts:
            self.stop = anyio.Event()

    def pause(self) -> None:
        """Stop the broker and keep the process running."""
        self._pauses = True
        self.stop.set()

    def resume(self) -> None:
        """Start a stopped broker with the current configuration file. Raises ConfigError."""
        if self.reread is not None:
            self.config = with_data_dir(self.reread(), self.config.data_dir)
        logs.configure(self.config.log.level, self.config.log.format)
        self.failure = ""
        self._starts = True
        self.stop.set()
