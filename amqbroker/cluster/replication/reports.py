"""Log lines about the copies of mirrored queues that this node leads.

One line tells how many queues are in trouble, and another one that none is any more, however many
there are. A copy may be incomplete for some seconds, as after the start of a node, before the log
tells of it.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker import log
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import LedQueues
from amqbroker.core.broker import Broker

LOOK_S: Final = 1.0
# After this time a copy that is not complete is late.
LATE_S: Final = 10.0


@final
class Reports:
    """The reports of one node."""

    def __init__(self, broker: Broker, nodes: Nodes, led: LedQueues) -> None:
        self._broker = broker
        self._nodes = nodes
        self._led = led
        self._looked_at = broker.now
        # Whether the log says that queues refuse publishes, and which nodes it says are late.
        self._refusing = False
        self._late: dict[str, bool] = {}
        self._lacking_since: dict[str, float] = {}

    def tick(self, now: float) -> None:
        """Look at all queues, once a second."""
        if now - self._looked_at < LOOK_S:
            return
        self._looked_at = now
        refusing = 0
        lacking: dict[str, int] = {}
        for led in self._led.queues.values():
            if led.is_short:
                refusing += 1
            for node in led.placement.copies:
                if node not in led.in_sync.written:
                    lacking[node] = lacking.get(node, 0) + 1
        self._tell_refusing(refusing)
        self._tell_late(lacking, now)

    def _tell_refusing(self, count: int) -> None:
        if (count > 0) == self._refusing:
            return
        self._refusing = count > 0
        if count > 0:
            self._broker.log(
                log.WARNING,
                f"{_queues(count)} led by this node refuse publishes: too few nodes have all "
                "messages. Start the nodes that are down (`amqbroker ctl cluster_status`), or "
                "remove those that will not return (`amqbroker ctl forget_cluster_node`)",
            )
        else:
            self._broker.log(
                log.INFO,
                "all queues led by this node have enough copies in sync again and accept publishes",
            )

    def _tell_late(self, lacking: dict[str, int], now: float) -> None:
        for node, count in lacking.items():
            since = self._lacking_since.setdefault(node, now)
            if now - since >= LATE_S and node not in self._late:
                self._late[node] = True
                self._broker.log(
                    log.WARNING,
                    f"{_queues(count)} led by this node have had no complete copy on node "
                    f"{self._nodes.name_of(node)} for {LATE_S:.0f} s: is that node down, or its "
                    "disk slow?",
                )
        for node in list(self._lacking_since):
            if node not in lacking:
                del self._lacking_since[node]
                if self._late.pop(node, False):
                    self._broker.log(
                        log.INFO,
                        "all queues led by this node have their copies on node "
                        f"{self._nodes.name_of(node)} again",
                    )


def _queues(count: int) -> str:
    return "1 queue" if count == 1 else f"{count} queues"
