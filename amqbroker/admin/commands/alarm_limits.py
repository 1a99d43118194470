"""The limits of the alarms: as the configuration has them, and as `set_disk_free_limit` and
`set_vm_memory_high_watermark` change them until the next start or reload. `set_alarm` raises an
alarm regardless of its limit, for tests of clients."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final, final

from amqbroker.admin.control import (
    BAD_ARGUMENT,
    FLAG,
    Arguments,
    CommandError,
    Commands,
    Parameter,
    Result,
)
from amqbroker.config import Config, ConfigError
from amqbroker.config.changes import with_alarm_limit
from amqbroker.core import alarms
from amqbroker.server.monitor import set_limits
from amqbroker.server.runner import Runner

MEMORY: Final = ("memory", "high_watermark")
DISK: Final = ("disk", "free_limit")

logger = logging.getLogger("amqbroker")


def apply_limits(runner: Runner, config: Config) -> None:
    """Apply the limits of this configuration at once, with the figures that were measured last."""
    set_limits(runner.node, config)
    _decide_again(runner)


def _decide_again(runner: Runner) -> None:
    measured = runner.node.broker.alarms
    runner.node.memory_measured(measured.memory_bytes, runner.now)
    runner.node.disk_measured(measured.disk_free_bytes, runner.now)
    runner.end_turn()


@final
class AlarmLimits:
    """The commands of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        limit = Parameter("limit")
        commands.add("set_vm_memory_high_watermark", partial(self._set, MEMORY), limit)
        commands.add("set_disk_free_limit", partial(self._set, DISK), limit)
        commands.add("set_alarm", self._set_alarm, Parameter("resource"), Parameter("on", FLAG))

    async def _set_alarm(self, arguments: Arguments) -> Result:
        """Raise an alarm until it is cleared. Clearing does not end an alarm that has a cause."""
        resource, is_on = arguments.text("resource"), arguments.flag("on")
        if resource not in (alarms.MEMORY, alarms.DISK):
            raise CommandError(BAD_ARGUMENT, f"no resource '{resource}': use memory or disk")
        state = self._runner.node.broker.alarms
        state.raised = [each for each in state.raised if each != resource]
        if is_on:
            state.raised.append(resource)
        logger.warning("the %s alarm is %s by command", resource, "raised" if is_on else "cleared")
        _decide_again(self._runner)
        return {}

    async def _set(self, setting: tuple[str, str], arguments: Arguments) -> Result:
        """Change one limit; it is written as in the configuration."""
        section, key = setting
        given = arguments.text("limit")
        broker = self._runner.node.broker
        try:
            broker.config = with_alarm_limit(broker.config, section, key, given)
        except ConfigError as error:
            raise CommandError(BAD_ARGUMENT, error.problems[0].text) from None
        apply_limits(self._runner, broker.config)
        logger.info("%s.%s is %s by command, until the next start or reload", section, key, given)
        return {}
