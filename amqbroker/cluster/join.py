"""Connects a broker to the cluster machinery at startup."""

from random import Random
from typing import final

from amqbroker.cluster.broker_adapters import BrokerDefinitions, BrokerHost
from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.definitions.log import DefinitionLog, last_ran_older_release
from amqbroker.cluster.member import Cluster, saved_register
from amqbroker.cluster.membership.election import Election
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.peer_messages import PeerMessages
from amqbroker.cluster.replication.publish_numbers import INCARNATION_MASK
from amqbroker.cluster.replication.repair import discard_records
from amqbroker.cluster.replication.replacements import former_ids
from amqbroker.cluster.ticks import Ticker
from amqbroker.core.broker import Broker
from amqbroker.core.topology.delay_queues import is_shared
from amqbroker.store.journal.local_records import local_records
from amqbroker.store.recovery.replay import Recovered


@final
class Identity:
    """The local node's member record and its incarnation number, which is unique to this run of the
    process.
    """

    def __init__(self, member: Member, incarnation: int) -> None:
        self.member = member
        self.incarnation = incarnation


def new_incarnation(random: Random) -> int:
    """Draw the number of a new run. A counter would repeat on a disk that was reverted."""
    return random.randint(1, INCARNATION_MASK)


def join(
    broker: Broker, identity: Identity, recovered: Recovered
) -> tuple[Cluster, ClusterComponents]:
    """Turn a recovered broker into a cluster node."""
    broker_definitions, host = BrokerDefinitions(broker), BrokerHost(broker)
    records = local_records(broker.journal.definitions)
    if last_ran_older_release(records):
        discard_records(broker, list(records))
    log = DefinitionLog.recover(broker_definitions, records, recovered.has_journal_damage())
    election = Election(identity.member, identity.incarnation, saved_register(records), broker.now)
    election.witnesses.has_journal_damage = recovered.has_journal_damage()
    election.witnesses.timeout_s = float(broker.config.cluster.witness_timeout_s)
    election.former_ids = former_ids(
        broker_definitions, records, election.own_member, election.saved_register
    )
    cluster = Cluster(Nodes(election), broker_definitions, log, broker.journal, host)
    components = ClusterComponents(broker, cluster, recovered)
    broker_definitions.components = host.components = components
    host.messages = PeerMessages(broker, components)
    broker.cluster = components
    broker.context.forwarder = components.queues
    for queue in broker.all_queues():
        if is_shared(queue.name):
            if queue.leader not in ("", components.node_id):
                queue.cancel_serving()
            queue.touch()
            broker.queues_by_id[queue.id] = queue
            components.failover.queue_recovered(queue)
    Ticker(broker, components)
    return cluster, components
