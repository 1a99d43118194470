"""Brings the findings about a node up to date without stalling its clients."""

from amqbroker.cluster.replication.critical_queues import is_unreplicated
from amqbroker.commands.recount import current_census
from amqbroker.core.broker import Broker
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings.report import Findings
from amqbroker.server.loop.time_slices import collect


async def current_findings(broker: Broker) -> Findings:
    """Return the node's findings, once they include every change made before the call."""
    await current_census(broker)
    found = Findings(broker, None if broker.cluster is None else is_unreplicated)
    await collect(map(found.inspect, found.pending_queues()))
    return found


def current_conditions(broker: Broker) -> list[Condition]:
    """Return the problems with what the node depends on, each subject of a kind only once."""
    return list({each[:2]: each for check in broker.alarms.checks for each in check()}.values())
