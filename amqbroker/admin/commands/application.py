"""A broker that is stopped and started again within its process, by `stop_app` and `start_app`.

All of the broker ends, as on SIGTERM: clients, listeners, the HTTP API, its place in a cluster. The
process stays, keeps the data folder for itself, and answers on the control socket.
"""

from __future__ import annotations

import gc
import logging
from pathlib import Path
from typing import Final, final

import anyio

from amqbroker.admin.commands.node import greeting
from amqbroker.admin.commands.reload import ConfigReloader, Reread
from amqbroker.admin.control import ControlServer
from amqbroker.admin.registry import (
    BAD_DATA,
    STOPPED,
    CommandError,
    Commands,
    On,
    Result,
)
from amqbroker.config import Config, ConfigError
from amqbroker.config.changes import with_data_dir
from amqbroker.config.display import shown
from amqbroker.errors import DiskError
from amqbroker.server import logs
from amqbroker.server.listeners import StartError
from amqbroker.store.files import FolderLock

IS_STOPPED: Final = "the broker was stopped by stop_app: start_app starts it"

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
        self._failure = ""

    def begins(self, reloading: ConfigReloader, commands: Commands) -> None:
        """There is a broker, with these commands."""
        self._reloading = reloading
        commands.add(On.LOCAL_NODE, self._stop_app, name="stop_app")
        commands.add(On.LOCAL_NODE, self._nothing, name="start_app")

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
        self._failure = str(error)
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
        control = ControlServer(folder, self._commands())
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

    # The commands.

    def _commands(self) -> Commands:
        """The commands that a stopped broker answers."""
        commands = Commands(CommandError(STOPPED, IS_STOPPED))

        async def ping() -> Result:
            return {**greeting(commands), "running": False, "failure": self._failure}

        async def environment() -> Result:
            return shown(self.config)

        commands.add(On.NAMED_NODE, ping)
        commands.add(On.NAMED_NODE, environment)
        commands.add(On.LOCAL_NODE, self._start_app, name="start_app")
        commands.add(On.LOCAL_NODE, self._nothing, name="stop_app")
        commands.add(On.LOCAL_NODE, self._shut_down, name="shutdown")
        return commands

    async def _nothing(self) -> Result:
        """Do nothing: the broker is in this state already."""
        return {}

    async def _stop_app(self) -> Result:
        """Stop the broker, but not its process. The answer is on its way before that begins."""
        logger.info("the broker stops by the command stop_app; its process stays")
        self._pauses = True
        self.stop.set()
        return {}

    async def _start_app(self) -> Result:
        """Start the broker with the configuration that its file has now."""
        if self.reread is not None:
            try:
                config = self.reread()
            except ConfigError as error:
                text = "\n".join(str(problem) for problem in error.problems)
                raise CommandError(BAD_DATA, text) from None
            self.config = with_data_dir(config, self.config.data_dir)
        logs.configure(self.config.log.level, self.config.log.format)
        self._failure = ""
        self._starts = True
        self.stop.set()
        return {}

    async def _shut_down(self) -> Result:
        """End the process."""
        logger.info("the broker stops by the command shutdown")
        self.end()
        return {}
