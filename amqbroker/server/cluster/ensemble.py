"""Watches each ZooKeeper server, because an ensemble hides a dead one until the next stops."""

import logging
from collections.abc import Iterator
from typing import Final, final

import anyio

from amqbroker.cluster.membership.coordinator import Survey
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings import kinds
from amqbroker.server.cluster.coordination import Coordination

# Each survey costs every server a TLS handshake. The servers often start with the node, so the
# interval begins short and doubles.
INTERVAL_MIN_S: Final = 2.0
INTERVAL_MAX_S: Final = 30.0

logger = logging.getLogger("amqbroker.cluster")


@final
class EnsembleWatch:
    """The latest survey of the servers, as seen from this node."""

    def __init__(self, coordination: Coordination) -> None:
        self._coordination = coordination
        self.latest = Survey()

    async def run(self) -> None:
        """Survey the servers periodically, until cancelled."""
        interval_s = INTERVAL_MIN_S
        while True:
            await self.refresh()
            is_healthy = not any(each.error for each in self.latest.servers)
            interval_s = INTERVAL_MAX_S if is_healthy else min(2 * interval_s, INTERVAL_MAX_S)
            await anyio.sleep(interval_s)

    async def refresh(self) -> None:
        """Survey the servers now, and log each new problem."""
        found = await self._coordination.survey()
        known = [condition[:2] for condition in self.conditions()]
        self.latest = found
        for kind, subject, text in self.conditions():
            if (kind, subject) not in known:
                logger.warning("%s", text)

    def conditions(self) -> Iterator[Condition]:
        """Report a split, and the servers that are down. A total outage has its own finding."""
        if self.latest.split:
            yield kinds.ZOOKEEPER_SPLIT, "zookeeper", self.latest.split
        down = [each for each in self.latest.servers if each.error]
        is_outage = len(down) == len(self.latest.servers) and not self._coordination.has_register
        for each in () if is_outage else down:
            text = f"ZooKeeper server {each.address} is not serving: {each.error}"
            yield kinds.ZOOKEEPER_SERVER_DOWN, each.address, text

    async def maintenance_warnings(self) -> list[str]:
        """Return what an operator must know before stopping a machine that runs a server."""
        await self.refresh()
        servers, warnings = self.latest.servers, [text for _, _, text in self.conditions()]
        if servers and self.latest.spare_count() < 1:
            warnings.append(
                f"ZooKeeper cannot spare a server: {sum(not each.error for each in servers)} of "
                f"the {len(servers)} in cluster.zookeeper.hosts can be used. If one stops "
                "together with this node, the cluster stops confirming messages"
            )
        return warnings
