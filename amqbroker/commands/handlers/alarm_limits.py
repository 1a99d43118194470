"""Control commands for the memory and disk alarms.

`set_disk_free_limit` and `set_vm_memory_high_watermark` override the configured limits until the
next restart or reload. `set_alarm` raises an alarm regardless of its limit, for testing clients.
"""

import logging
from typing import final

from amqbroker.commands.registry import Commands, On, Result
from amqbroker.config import ConfigError
from amqbroker.config.changes import with_alarm_limit
from amqbroker.core.resources import alarms
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.server.loop.runner import Runner
from amqbroker.server.resources.monitor import apply_limits, check_alarms

logger = logging.getLogger("amqbroker")


@final
class AlarmCommands:
    """The commands that change alarm limits or force an alarm."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        commands.add(On.NAMED_NODE, self.set_vm_memory_high_watermark)
        commands.add(On.NAMED_NODE, self.set_disk_free_limit)
        commands.add(On.NAMED_NODE, self.set_alarm)

    async def set_vm_memory_high_watermark(self, limit: str) -> Result:
        """Set the memory high watermark. `limit` uses the configuration file's syntax."""
        return self._set_limit("memory", "high_watermark", limit)

    async def set_disk_free_limit(self, limit: str) -> Result:
        """Set the minimum free disk space. `limit` uses the configuration file's syntax."""
        return self._set_limit("disk", "free_limit", limit)

    async def set_alarm(self, resource: str, on: bool) -> Result:
        """Force the memory or disk alarm on, or undo that. A real shortage keeps the alarm on."""
        if resource not in (alarms.MEMORY, alarms.DISK):
            raise ManagementError(
                BAD_ARGUMENT, f"unknown resource '{resource}': use memory or disk"
            )
        state = self._runner.node.broker.alarms
        state.forced_alarms = [each for each in state.forced_alarms if each != resource]
        if on:
            state.forced_alarms.append(resource)
        logger.warning("the %s alarm was %s by command", resource, "raised" if on else "cleared")
        check_alarms(self._runner)
        return {}

    def _set_limit(self, section: str, key: str, given: str) -> Result:
        broker = self._runner.node.broker
        try:
            broker.config = with_alarm_limit(broker.config, section, key, given)
        except ConfigError as error:
            raise ManagementError(BAD_ARGUMENT, error.problems[0].text) from None
        apply_limits(self._runner, broker.config)
        logger.info(
            "%s.%s set to %s by command, until the next start or reload", section, key, given
        )
        return {}
