"""Brings the totals of a node's queues up to date without stalling its clients."""

from __future__ import annotations

from typing import Final

import anyio.lowlevel

from amqbroker.core.broker import Broker
from amqbroker.queues.statistics.totals import Census

# The number of queues to count before yielding to the event loop.
QUEUES_PER_SLICE: Final = 250


async def current_census(broker: Broker) -> Census:
    """Return the node's census, once it includes every change that was made before the call."""
    census = broker.context.census
    for count, queue in enumerate(census.changed_queues(), 1):
        census.recount(queue)
        if count % QUEUES_PER_SLICE == 0:
            await anyio.lowlevel.checkpoint()
    return census
