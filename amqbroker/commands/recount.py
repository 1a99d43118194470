"""Brings the totals of a node's queues up to date without stalling its clients."""

from amqbroker.core.broker import Broker
from amqbroker.queues.statistics.totals import Census
from amqbroker.server.loop.time_slices import collect


async def current_census(broker: Broker) -> Census:
    """Return the node's census, once it includes every change that was made before the call."""
    census = broker.context.census
    await collect(map(census.recount, census.changed_queues()))
    return census
