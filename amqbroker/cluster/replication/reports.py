"""Logs warnings about under-replicated queues that this node leads, and about replaced disks.

One log line reports how many queues are affected, and another reports the recovery. A replica that
is out of sync for only a few seconds, as after a node restart, is not reported.
"""

from typing import Final, final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.planner import Placements
from amqbroker.core.broker import Broker
from amqbroker.runtime import log

CHECK_INTERVAL_S: Final = 1.0
# A check of more queues than this continues in the following ticks.
QUEUES_PER_TICK: Final = 1024
# A replica that is out of sync for this long is reported.
LAG_WARNING_S: Final = 10.0


@final
class ReplicationReports:
    """Logs changes in the replication health of locally led queues."""

    def __init__(self, broker: Broker, nodes: Nodes, led: QueueLeaders) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_leaders = led
        self._checked_at = broker.now
        # Whether the last report said that some queues refuse publishes.
        self._has_reported_refusals = False
        self._reported_lagging_nodes: dict[str, bool] = {}
        self._out_of_sync_since: dict[str, float] = {}
        # The ids of the queues that the current check has yet to visit, and its counts so far.
        self._unchecked: list[int] = []
        self._refusing_count = 0
        self._out_of_sync_counts: dict[str, int] = {}

    def tick(self, now: float) -> None:
        """Check all locally led queues, at most once a second."""
        if not self._unchecked:
            if now - self._checked_at < CHECK_INTERVAL_S:
                return
            self._checked_at = now
            self._unchecked = list(self._queue_leaders.queues)
            self._refusing_count = 0
            self._out_of_sync_counts = {}
        for queue_id in self._unchecked[:QUEUES_PER_TICK]:
            self._check_queue(queue_id)
        del self._unchecked[:QUEUES_PER_TICK]
        if not self._unchecked:
            self._report_refusing(self._refusing_count)
            self._report_lagging(self._out_of_sync_counts, now)

    def _check_queue(self, queue_id: int) -> None:
        led = self._queue_leaders.queues.get(queue_id)
        if led is None:
            return
        if led.is_below_min_in_sync:
            self._refusing_count += 1
        for node in led.placement.replicas:
            if node in led.in_sync.recorded_nodes:
                continue
            # A moving replica is copied slowly on purpose.
            if not (node in led.mirrors and led.is_whole_without(node)):
                self._out_of_sync_counts[node] = self._out_of_sync_counts.get(node, 0) + 1

    def _report_refusing(self, count: int) -> None:
        if (count > 0) == self._has_reported_refusals:
            return
        self._has_reported_refusals = count > 0
        if count > 0:
            self._broker.log(
                log.WARNING,
                f"publishes to {_format_count(count)} led by this node wait or are refused: "
                "too few replicas are in sync. Start the nodes that are down "
                "(`amqbroker ctl cluster_status`), or remove those that will not return "
                "(`amqbroker ctl forget_cluster_node`)",
            )
        else:
            self._broker.log(
                log.INFO,
                "all queues led by this node have enough in-sync replicas and accept publishes",
            )

    def _report_lagging(self, out_of_sync: dict[str, int], now: float) -> None:
        for node, count in out_of_sync.items():
            since = self._out_of_sync_since.setdefault(node, now)
            if now - since >= LAG_WARNING_S and node not in self._reported_lagging_nodes:
                self._reported_lagging_nodes[node] = True
                verb = "has" if count == 1 else "have"
                self._broker.log(
                    log.WARNING,
                    f"{_format_count(count)} led by this node {verb} had no in-sync replica on "
                    f"node {self._nodes.name_of(node)} for {LAG_WARNING_S:.0f} s: that node may be "
                    "down or have a slow disk",
                )
        for node in list(self._out_of_sync_since):
            if node not in out_of_sync:
                del self._out_of_sync_since[node]
                if self._reported_lagging_nodes.pop(node, False):
                    self._broker.log(
                        log.INFO,
                        "all queues led by this node are in sync on node "
                        f"{self._nodes.name_of(node)} again",
                    )


@final
class ReplacedNodeReports:
    """Logs one warning on the controller for each node that has returned with another disk."""

    def __init__(self, broker: Broker, nodes: Nodes, placements: Placements) -> None:
        self._broker = broker
        self._nodes = nodes
        self._placements = placements
        self._reported_nodes: set[str] = set()

    def tick(self) -> None:
        """Report the former members that have not been reported yet."""
        nodes = self._nodes
        election, register = nodes.election, nodes.election.register
        if register is None or not (nodes.is_controller and nodes.is_ready):
            return
        for former in register.absent_members.values():
            successor = election.successor_of(former)
            if successor is None or former.id in self._reported_nodes:
                continue
            # A node that was restored from a backup has inherited the former member's data.
            if former.id not in election.former_ids_of(successor.id):
                self._reported_nodes.add(former.id)
                self._report(former.name, len(self._placements.queues_only_in_sync_on(former.id)))

    def _report(self, name: str, count: int) -> None:
        verb = "waits" if count == 1 else "wait"
        self._broker.log(
            log.WARNING,
            f"node {name} has returned with another data directory, and so as a new member. "
            f"{_format_count(count)} {verb} for its former disk. Mount that disk and restart the "
            f"node, or give the disk up with `amqbroker ctl forget_cluster_node {name}`",
        )


def _format_count(count: int) -> str:
    return "1 queue" if count == 1 else f"{count} queues"
