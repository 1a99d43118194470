"""A broker becomes one node of a cluster."""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.broker import BrokerDefinitions, BrokerHost
from amqbroker.cluster.cluster import Cluster, remembered
from amqbroker.cluster.definitions.log import DefinitionLog
from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.cluster.membership.election import Election
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.replication.replacements import former_ids
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import KeyReader
from amqbroker.core.delay_queues import is_shared
from amqbroker.queues.placement import ALONE, ELSEWHERE
from amqbroker.timers import TimerTarget

# How often a node looks which others are there.
TICK_S: Final = 0.1


@final
class Identity:
    """The node's own identity: a disk with an id, and the life that its process has begun."""

    def __init__(self, member: Member, life: int) -> None:
        self.member = member
        self.life = life


@final
class Ticker(TimerTarget):
    """Lets a cluster look at the time."""

    def __init__(self, broker: Broker, others: ClusterGateway) -> None:
        self._broker = broker
        self._others = others
        self.on_timer(0, broker.now)

    def on_timer(self, kind: int, now: float) -> None:
        """Look, and come again."""
        self._others.cluster.tick(now)
        self._others.tick(now)
        self._broker.timers.set(now + TICK_S, self, kind)


def join(
    broker: Broker, identity: Identity, numbers: dict[int, dict[int, int]]
) -> tuple[Cluster, ClusterGateway]:
    """Make a broker that was restored one node of several. `numbers` are those of the publishes
    that its queues have."""
    own, surroundings = BrokerDefinitions(broker), BrokerHost(broker)
    records = _records(broker)
    log = DefinitionLog.recover(own, records)
    election = Election(identity.member, identity.life, remembered(records), broker.now)
    election.former_ids = former_ids(own, records, election.me, election.remembered)
    cluster = Cluster(Nodes(election), own, log, broker.journal, surroundings)
    others = ClusterGateway(broker, cluster, numbers)
    own.others = surroundings.others = others
    broker.others = others
    broker.turn.forwarder = others
    for queue in broker.all_queues():
        if is_shared(queue.name):
            queue.role = ALONE if queue.leader in ("", others.home) else ELSEWHERE
            broker.queues_by_id[queue.id] = queue
            others.failover.restored(queue)
    Ticker(broker, others)
    return cluster, others


def _records(broker: Broker) -> dict[str, bytes]:
    """The records that the node keeps of itself."""
    return {
        KeyReader(key).name(): value
        for key, value in broker.journal.definitions.items()
        if key[:1] == definitions.NODE_KIND
    }
