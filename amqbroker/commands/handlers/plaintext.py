"""Finds the nodes that store plaintext although they probably should not."""

from amqbroker.commands.registry import Commands
from amqbroker.config.encryption import is_unexpectedly_plain
from amqbroker.core.broker import Broker
from amqbroker.management.findings.kinds import EMPTY_KEY_SOURCE_REASON, MIXED_CLUSTER_REASON


async def plaintext_nodes(broker: Broker, commands: Commands) -> dict[str, str]:
    """Return the reason for reporting each such node that this node knows of, by node name."""
    status = await commands.run_locally("cluster_status", {})
    assert isinstance(status, dict), status
    members = status["members"]
    assert isinstance(members, list), members
    found = {member["name"]: MIXED_CLUSTER_REASON for member in members if member["plaintext"]}
    if is_unexpectedly_plain(broker.config.encryption):
        found.setdefault(broker.name, EMPTY_KEY_SOURCE_REASON)
    return found
