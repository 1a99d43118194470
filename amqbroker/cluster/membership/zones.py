"""The zone of each node: a group of machines that may fail together.

Nodes tell each other their zones when they connect. A node that names no zone shares it with no
other node, and neither does one that has been down since this node started.
"""

from typing import final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer


@final
class Zones:
    """The zone that each node has reported last."""

    def __init__(self, nodes: Nodes, own_zone: str) -> None:
        self._nodes = nodes
        self._zones = {nodes.own_id: own_zone}

    def connection_established(self, node: str) -> None:
        """Send this node's zone to a peer."""
        packer = Packer()
        packer.text(self.zone_of(self._nodes.own_id))
        self._nodes.send(node, protocol.ZONE, packer.take())

    def update(self, node: str, zone: str) -> bool:
        """Record a peer's zone, and return whether it has changed."""
        before = self.zone_of(node)
        self._zones[node] = zone
        return zone != before

    def zone_of(self, node: str) -> str:
        return self._zones.get(node, "")

    def warnings(self) -> list[str]:
        """Return a warning if only some of the running nodes name a zone."""
        running = [node for node in self._nodes.members() if self._nodes.is_up(node)]
        names = sorted([self._nodes.name_of(node) for node in running if not self.zone_of(node)])
        if not names or len(names) == len(running):
            return []
        return [
            f"a queue's replicas may share a zone: cluster.zone is not set on {', '.join(names)}"
        ]

    def count_neighbours(self, node: str, replicas: list[str]) -> int:
        """Count the other nodes among `replicas` that are in the zone of `node`."""
        zone = self.zone_of(node)
        if not zone:
            return 0
        return len([each for each in replicas if each != node and self.zone_of(each) == zone])

    def is_crowded(self, replicas: list[str]) -> bool:
        """Return whether two of these nodes share a zone."""
        return any(self.count_neighbours(node, replicas) > 0 for node in replicas)
