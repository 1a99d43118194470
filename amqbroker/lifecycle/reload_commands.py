"""Commands that change the configuration of a running node."""

import logging
from collections.abc import Sequence
from typing import Final, final

from amqbroker.commands.registry import Commands, On, Result
from amqbroker.config import ConfigError
from amqbroker.config.changes import (
    with_channel_max,
    with_log_level,
)
from amqbroker.lifecycle.reload import ConfigReloader
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.plugins import EVENT_PLUGIN, missing_settings
from amqbroker.server import logs
from amqbroker.server.loop.runner import Runner

logger = logging.getLogger("amqbroker")

LOG_LEVELS: Final = ("debug", "info", "warning", "error")


@final
class ConfigCommands:
    """The `reload` command, and commands that override one setting until the next reload."""

    def __init__(self, runner: Runner, commands: Commands, reloader: ConfigReloader) -> None:
        self._runner = runner
        self._reloader = reloader
        commands.add(On.NAMED_NODE, self.reload)
        commands.add(On.NAMED_NODE, self.set_log_level)
        commands.add(On.NAMED_NODE, self.set_channel_max)
        commands.add(On.LOCAL_NODE, self.set_plugins)

    async def reload(self) -> Result:
        """Reload the configuration file, the certificates and the keys."""
        return await self._reloader.reload()

    async def set_channel_max(self, count: int) -> Result:
        """Set the channel limit for new connections, until the next restart or reload."""
        node = self._runner.node
        try:
            config = with_channel_max(node.broker.config, count)
        except ConfigError as error:
            raise ManagementError(BAD_ARGUMENT, error.problems[0].text) from None
        node.reconfigure(config, self._runner.now)
        self._runner.end_turn()
        logger.info(
            "limits.channel_max set to %d by command, until the next start or reload", count
        )
        return {}

    async def set_plugins(self, names: Sequence[str]) -> Result:
        """Apply the list of enabled plugins, and return the plugins that lack a setting."""
        broker = self._runner.node.broker
        broker.has_event_plugin = EVENT_PLUGIN in names
        return {"missing_settings": missing_settings(broker.config)}

    async def set_log_level(self, level: str) -> Result:
        """Set the log level, until the next restart or reload."""
        if level not in LOG_LEVELS:
            known = ", ".join(LOG_LEVELS)
            raise ManagementError(BAD_ARGUMENT, f"unknown log level '{level}': use one of {known}")
        broker = self._runner.node.broker
        broker.config = with_log_level(broker.config, level)
        logs.set_level(level)
        return {}
