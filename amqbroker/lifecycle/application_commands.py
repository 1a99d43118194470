"""`stop_app`, `start_app` and the few other commands that a stopped broker accepts."""

import logging
from typing import TYPE_CHECKING, Final

from amqbroker.commands.handlers.node import server_info
from amqbroker.commands.node_names import is_local_name
from amqbroker.commands.registry import BAD_DATA, STOPPED, Arguments, Command, Commands, On, Result
from amqbroker.config import ConfigError
from amqbroker.config.display import redacted_settings
from amqbroker.management.errors import REFUSED, ManagementError

if TYPE_CHECKING:
    from amqbroker.lifecycle.application import Application

STOPPED_TEXT: Final = "the broker was stopped by stop_app: run start_app to start it"

logger = logging.getLogger("amqbroker")


def add_application_commands(commands: Commands, application: Application) -> None:
    """Register `stop_app` and `start_app` for a running broker."""

    async def stop_app() -> Result:
        # The response is written before the broker begins to stop.
        logger.info("stopping the broker: requested by `ctl stop_app`; the process keeps running")
        application.pause()
        return {}

    commands.add(On.LOCAL_NODE, stop_app)
    commands.add(On.LOCAL_NODE, _do_nothing, name="start_app")


def commands_while_stopped(application: Application) -> Commands:
    """Return the commands that are available between `stop_app` and `start_app`, and while a node
    waits to reopen its data directory.
    """
    error = application.disk_error
    text = f"the node is restarting after a disk error: {error}" if error else STOPPED_TEXT
    commands = Commands(ManagementError(STOPPED, text))

    async def stop_app() -> Result:
        if error:
            application.pause()
        return {}

    async def ping() -> Result:
        failure = error or application.start_error
        return {**server_info(commands), "running": False, "failure": failure}

    async def environment() -> Result:
        return redacted_settings(application.config)

    async def start_app() -> Result:
        try:
            application.resume()
        except ConfigError as error:
            raise ManagementError(BAD_DATA, "\n".join(map(str, error.problems))) from None
        return {}

    async def shutdown() -> Result:
        logger.info("shutting down: requested by `ctl shutdown`")
        application.request_exit()
        return {}

    async def refuse_other_nodes(_command: Command, _arguments: Arguments, node: str) -> None:
        cluster = application.config.cluster
        if cluster.name and node and not is_local_name(node, cluster.node):
            reason = f"the local node, '{cluster.node}', is stopped and cannot reach node '{node}'"
            raise ManagementError(REFUSED, reason)

    commands.forwarder = refuse_other_nodes
    commands.add(On.NAMED_NODE, ping)
    commands.add(On.NAMED_NODE, environment)
    commands.add(On.LOCAL_NODE, start_app)
    commands.add(On.LOCAL_NODE, stop_app)
    commands.add(On.LOCAL_NODE, shutdown)
    return commands


async def _do_nothing() -> Result:
    """Succeed, because the broker is already in the requested state."""
    return {}
