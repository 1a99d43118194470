"""Brings the findings about a node's queues up to date without stalling its clients."""

from __future__ import annotations

from typing import Final

import anyio.lowlevel

from amqbroker.admin.recount import current_census
from amqbroker.cluster.replication.critical_queues import is_unreplicated
from amqbroker.core.broker import Broker
from amqbroker.management.findings.report import Findings

# The number of queues to judge before yielding to the event loop.
QUEUES_PER_SLICE: Final = 100


async def current_findings(broker: Broker) -> Findings:
    """Return the node's findings, once they include every change made before the call."""
    await current_census(broker)
    found = Findings(broker, None if broker.cluster is None else is_unreplicated)
    for count, queue in enumerate(found.pending_queues(), 1):
        found.inspect(queue)
        if count % QUEUES_PER_SLICE == 0:
            await anyio.lowlevel.checkpoint()
    return found
