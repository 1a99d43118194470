"""Keeps confirms, replicas and leaders from depending on the members that are slow."""

from typing import final

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.leadership.handover import Handovers
from amqbroker.cluster.member import Cluster
from amqbroker.cluster.membership.lag import CATCHING_UP
from amqbroker.cluster.membership.laggards import Laggards
from amqbroker.cluster.membership.slow_disks import SlowDisks
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.upkeep import LeaderUpkeep
from amqbroker.cluster.transport.packing import Unpacker
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import ClusterApi


@final
class SlowNodes:
    """Acts on the findings of `SlowDisks` and `Laggards`."""

    def __init__(
        self,
        broker: Broker,
        api: ClusterApi,
        cluster: Cluster,
        slow_disks: SlowDisks,
        laggards: Laggards,
        forwarding: Forwarding,
        queue_leaders: QueueLeaders,
        upkeep: LeaderUpkeep,
        placements: Placements,
        handovers: Handovers,
    ) -> None:
        self._broker = broker
        self._api = api
        self._cluster = cluster
        self._slow_disks = slow_disks
        self._laggards = laggards
        self._forwarding = forwarding
        self._queue_leaders = queue_leaders
        self._upkeep = upkeep
        self._placements = placements
        self._handovers = handovers
        self._nodes = cluster.nodes

    def on_disk_speed(self, node: str, unpacker: Unpacker) -> None:
        self._slow_disks.update(node, unpacker.number())
        self.adapt()

    def adapt(self) -> None:
        """Tell the components which nodes are slow now."""
        slow, demoted = self._slow_disks.slow_nodes, self._nodes.demoted()
        self._laggards.note_slow(slow | demoted)
        self._forwarding.separate_queues(
            self._slow_disks.may_delay_confirms() or self._laggards.may_delay_confirms()
        )
        if self._forwarding.queue_acks is None:
            self._api.confirmable_position = -1
        if self._api.is_draining:
            # Each queue needs a successor, even one with a slow disk.
            slow, demoted = frozenset(), slow | demoted
        self._upkeep.set_slow_nodes(slow, demoted)
        self._placements.window.has_slow_disk = bool(slow or demoted)
        demotions, wanted = self._nodes.election.demotions, self._laggards.nodes_to_demote()
        if wanted != demotions.wanted:
            demotions.wanted = wanted
            if self._nodes.is_controller:
                self._cluster.run_election(self._broker.now)

    def tick(self, now: float) -> None:
        for node in self._queue_leaders.joining_nodes:
            self._laggards.report(node, CATCHING_UP)
        self._queue_leaders.joining_nodes.clear()
        self._slow_disks.tick(now)
        self.adapt()
        self._handovers.drain_slow_nodes(self._laggards.nodes_to_drain(), now)
