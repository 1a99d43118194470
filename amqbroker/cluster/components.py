"""Builds the components of a cluster node, and runs their part of each turn.

The components react to three other kinds of event: the messages of peers (peer_messages.py), the
timer (ticks.py), and changes of members and connections (broker_adapters.py).
"""

from typing import final, override

from mypy_extensions import i64

from amqbroker.cluster.clients.capacity_checks import CapacityChecks
from amqbroker.cluster.clients.commit_requests import CommitChecks
from amqbroker.cluster.clients.definition_waits import confirmable_up_to
from amqbroker.cluster.clients.fates import ClientFates
from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.handed_publishes import HandedPublishes
from amqbroker.cluster.clients.session_messages import RemoteSessions
from amqbroker.cluster.clients.stored_publishes import StoredPublishes
from amqbroker.cluster.clients.uncommitted import UncommittedChanges
from amqbroker.cluster.control_channel import ControlChannel
from amqbroker.cluster.definitions.deletions import Deletions
from amqbroker.cluster.leadership.claims import Claims
from amqbroker.cluster.leadership.departure import Departure
from amqbroker.cluster.leadership.failover import Failover
from amqbroker.cluster.leadership.handover import Handovers
from amqbroker.cluster.leadership.new_leader import NewLeader
from amqbroker.cluster.leadership.rebalance import Rebalancer
from amqbroker.cluster.member import Cluster, min_position
from amqbroker.cluster.membership.absences import Absences
from amqbroker.cluster.membership.laggards import Laggards
from amqbroker.cluster.membership.slow_disks import SlowDisks
from amqbroker.cluster.membership.status import StatusExchange
from amqbroker.cluster.queue_changes import QueueChanges
from amqbroker.cluster.replication.bypass import Bypass
from amqbroker.cluster.replication.critical_queues import awaits_slow_replica
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.lost_writes import LostWrites
from amqbroker.cluster.replication.mirror import MirroredQueues
from amqbroker.cluster.replication.node_loads import NodeLoads
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.policies import required_in_sync
from amqbroker.cluster.replication.publish_numbers import PublishNumbers, source_id
from amqbroker.cluster.replication.repair import Repairs
from amqbroker.cluster.replication.replica_states import ReplicaStates
from amqbroker.cluster.replication.upkeep import LeaderUpkeep
from amqbroker.cluster.slow_nodes import SlowNodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer
from amqbroker.cluster.transport.peer_link import BACKLOG_BYTES_MAX
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import POSITION_MAX, ClusterApi, CommitPart, Committer, Publisher
from amqbroker.exchanges.base import QUEUE, Exchange
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote import remote_sessions
from amqbroker.store.recovery.replay import Recovered


@final
class ClusterComponents(ClusterApi):
    """Answers the broker's questions, and tracks how far the peers have acknowledged its turns.

    Both jobs are in the object that holds the components, because the broker reads the positions
    for every confirm, and another object would add a lookup to each use of a component.
    """

    def __init__(self, broker: Broker, cluster: Cluster, recovered: Recovered) -> None:
        nodes = cluster.nodes
        self._broker = broker
        self._registry = registry_of(broker)
        self.cluster = cluster
        self.nodes = nodes
        self.incarnation = nodes.election.incarnation
        self.statuses = StatusExchange(broker, nodes)
        self.slow_disks = SlowDisks(broker, nodes)
        self.laggards = Laggards(broker, nodes)
        self.node_loads = NodeLoads(broker)
        self.lost_writes = LostWrites(broker, nodes, recovered.sequence)
        self.replica_states = ReplicaStates(nodes)
        self.repairs = Repairs(broker, nodes, cluster.commits.log, self.replica_states)
        self.placements = Placements(
            broker, nodes, cluster.commits, self.statuses, self.node_loads, self.replica_states
        )
        self.publish_numbers = PublishNumbers(
            broker.journal, recovered.numbers, source_id(nodes.own_id, self.incarnation)
        )
        led = self.queue_leaders = QueueLeaders(
            broker, nodes, self.placements, self.publish_numbers
        )
        self.upkeep = LeaderUpkeep(broker, led)
        self.bypass = Bypass(broker, led, self.laggards)
        self.mirrored_queues = MirroredQueues(
            broker, nodes, self.repairs, self.publish_numbers, led
        )
        sessions = self.sessions = RemoteSessions(broker, nodes)
        self.forwarding = Forwarding(broker, nodes, led, self.publish_numbers, self.sessions)
        led.replica_count_listener = self.forwarding
        self.stored_publishes = StoredPublishes(broker, nodes, self.forwarding)
        self.handed_publishes = HandedPublishes(broker, nodes, self.forwarding, self.statuses)
        self.commit_checks = CommitChecks(broker, nodes, self.sessions)
        self.capacity_checks = CapacityChecks(broker, self.commit_checks, self.forwarding)
        self.uncommitted_changes = UncommittedChanges(broker, self.sessions)
        self.deletions = Deletions(
            broker,
            nodes,
            self.placements.window,
            self.placements.latest_placement,
            self.placements.abandoned_queues,
        )
        self.absences = Absences(nodes, broker.log)
        self.fates = ClientFates(broker, nodes, cluster.commits.log, self.absences, sessions)
        self.new_leader = NewLeader(broker, nodes, led, self.forwarding, self.sessions)
        self.claims = Claims(broker, nodes, self.new_leader)
        self.failover = Failover(
            broker,
            nodes,
            led,
            self.mirrored_queues,
            self.repairs,
            self.forwarding,
            self.new_leader,
            self.claims,
        )
        self.handovers = Handovers(
            broker, nodes, led, self.placements, self.node_loads, self.failover, sessions.in_transit
        )
        self.rebalancer = Rebalancer(broker, nodes, self.placements, self.handovers)
        self.departure = Departure(
            broker, nodes, self.forwarding, self.handed_publishes, self.claims, self.handovers
        )
        self.queue_changes = QueueChanges(
            broker,
            cluster.commits.log,
            self.placements,
            self.node_loads,
            led,
            self.repairs,
            self.failover,
            self.deletions,
            self.fates,
            self.commit_checks,
            self.forwarding,
            nodes.own_id,
        )
        self.control = ControlChannel(nodes)
        # Whether the next call of `progress` must report that waiting work can continue.
        self.position_advanced = False
        self._last_applied: i64 = POSITION_MAX
        self._control_messages = self.control.messages
        super().__init__(nodes.own_id, sessions, self.claims, self.queue_changes)
        self.slow_nodes = SlowNodes(
            broker,
            self,
            cluster,
            self.slow_disks,
            self.laggards,
            self.forwarding,
            led,
            self.upkeep,
            self.placements,
            self.handovers,
        )

    # Cluster state.

    @override
    def is_controller(self) -> bool:
        return self.nodes.is_controller

    @override
    def controller(self) -> str:
        return self.nodes.controller()

    @override
    def is_cut_off(self) -> bool:
        """Return whether clients must wait because this node's definitions may be out of date."""
        if not self.nodes.is_ready or self.cluster.peers_with_unread_news:
            return True
        return self._broker.journal.is_stopping or self.nodes.election.is_cut_off(self._broker.now)

    def only_mirrors(self) -> bool:
        """Return whether this node has no clients, and leads neither the cluster nor a replicated
        queue. A demoted node has more to do: it must apply definitions while its disk is busy.
        """
        return not self.is_demoted(self.node_id) and not (
            self._registry.clients or self.nodes.is_controller or self.queue_leaders.queues
        )

    @override
    def is_up(self, node: str) -> bool:
        return self.nodes.is_up(node)

    @override
    def release_of(self, node: str) -> int:
        return self.nodes.release_of(node)

    @override
    def why_too_old(self, release: int, *, include_stopped: bool = False) -> str:
        return self.nodes.why_too_old(release, include_stopped=include_stopped)

    @override
    def is_member(self, node: str) -> bool:
        return self.nodes.is_member(node)

    @override
    def may_have_clients(self, node: str) -> bool:
        return self.nodes.may_have_clients(node)

    @override
    def awaits_leader(self, queue: Queue) -> bool:
        return self.forwarding.awaits_leader(queue)

    @override
    def overdue_position(self) -> int:
        return self.forwarding.deadlines.overdue_position

    @override
    def has_delayed_letters(self, target: Queue) -> bool:
        return self.forwarding.has_delayed_letters(target)

    @override
    def is_overdue(self, queue: Queue) -> bool:
        return self.forwarding.deadlines.is_overdue(queue)

    def declare_dead(self, node: str) -> None:
        """Have all nodes stop waiting for a removed node."""
        self.nodes.declare_dead(node)
        packer = Packer()
        packer.text(node)
        body = packer.take()
        for connection in self.nodes.connections.values():
            connection.send(protocol.DECLARED_DEAD, body)

    @override
    def may_lose_bindings(self, vhost: str, exchange: Exchange) -> bool:
        now = self._broker.now
        if self.absences.is_settled(now):
            return False
        # One binding that is safe keeps the exchange.
        for binding in exchange.some_bindings(1):
            if binding.destination.kind == QUEUE:
                queue = self._broker.vhosts[vhost].queues[binding.destination.name]
                is_doubtful = self.absences.is_doubtful(queue.leader, now)
                return (is_doubtful and not queue.durable) or (
                    queue.ends_when_unused() and queue.owner == 0
                )
        return False

    @override
    def name_of(self, node: str) -> str:
        return self.nodes.name_of(node)

    @override
    def is_peer_congested(self, node: str) -> bool:
        """Return whether the bytes in flight to `node` exceed the limit at which publishers are
        paused.
        """
        connection = self.nodes.connections.get(node)
        return connection is not None and connection.is_full()

    @override
    def has_slow_disk(self, node: str) -> bool:
        return node in self.slow_disks.slow_nodes

    @override
    def is_demoted(self, node: str) -> bool:
        return node in self.nodes.demoted()

    @override
    def replica_lag_s(self) -> float:
        meter, now = self.laggards.meter, self._broker.now
        return max(
            [0.0, *[each.lag_s(now) for each in meter.timings.values() if each is not meter.own]]
        )

    @override
    def holders(self, queue: Queue) -> list[str]:
        return self.nodes.holders(queue)

    @override
    def bypassed_s(self) -> float:
        return self.bypass.total_s()

    @override
    def is_resigning(self) -> bool:
        return self.nodes.election.is_resigning

    @override
    def may_have_been_replaced(self) -> bool:
        return self.nodes.election.may_have_been_replaced(self._broker.now)

    @override
    def applied_position(self) -> i64:
        return min(self._applied_up_to(), self._broker.journal.position - 1)

    @override
    def why_abandoned(self, position: i64) -> str:
        return self.uncommitted_changes.why_abandoned(position)

    # Queues.

    @override
    def can_have_leader(self, queue: Queue) -> bool:
        return self.forwarding.can_have_leader(queue)

    @override
    def flush_changes(self) -> None:
        self.cluster.flush_changes()

    @override
    def await_mirrors(self, queue: Queue, with_settlements: bool = False) -> None:
        """Delay this turn's replies until the queue's mirrors have stored everything sent to
        them.
        """
        led = self.queue_leaders.queues.get(queue.id)
        if led is not None:
            led.await_mirrors(with_settlements)

    @override
    def delete_queue(self, queue: Queue, is_unused: bool = False) -> i64:
        deletions = self.deletions
        return deletions.request_as_unused(queue) if is_unused else deletions.request(queue)

    @override
    def delete_empty_queue(self, queue: Queue) -> i64:
        return self.deletions.request_if_empty(queue)

    @override
    def is_being_deleted(self, queue: Queue) -> bool:
        """Return whether a request to delete this queue is pending."""
        return self.deletions.is_pending(queue)

    # Clients.

    @override
    def publish(
        self, queue: Queue, message: Message, flags: i64, publisher: Publisher, sequence: i64
    ) -> i64:
        """Publish to a queue that is replicated or has a remote leader."""
        return self.forwarding.publish(queue, message, flags, publisher, sequence)

    @override
    def is_behind(self) -> bool:
        """Return whether publishers must pause because peers have too much to acknowledge."""
        for connection in self.nodes.connections.values():
            if connection.bytes_in_flight() > BACKLOG_BYTES_MAX:
                return True
        return self.forwarding.is_buffer_full()

    @override
    def is_publisher_paused(self, client_id: int) -> bool:
        return client_id in self.forwarding.paused_clients

    @override
    def drop_claimed_consumer(self, node: str, client_id: int, number: int, tag: str) -> None:
        """Keep a takeover from restoring a consumer that its client has cancelled. `node` is the
        client's node, or "" for a local client.
        """
        self.new_leader.drop_claimed_consumer(node, client_id, number, tag)

    @override
    def capacity_for(self, queue: Queue, messages: list[Message]) -> int:
        """Return how many of the dead letters in `messages` may be sent to `queue` now.

        If no batch is approved, return 0 and, when possible, ask the queue's leader to approve one.
        """
        return self.capacity_checks.sendable_count(queue, messages)

    @override
    def accepts_publishes(self, queue: Queue) -> bool:
        """Return whether the queue can have a leader and has enough in-sync replicas."""
        placement = queue.placement
        has_too_few = placement is not None and len(placement.in_sync) < required_in_sync(queue)
        return not has_too_few and self.can_have_leader(queue)

    @override
    def awaits_catch_up(self, queue: Queue) -> bool:
        return awaits_slow_replica(self.nodes, queue)

    @override
    def check_commit(self, committer: Committer, parts: list[CommitPart]) -> None:
        """Ask the leaders of these queues whether a transaction can be committed."""
        self.commit_checks.request(committer, parts)

    # Per-turn processing.

    def has_news(self) -> bool:
        """Return whether the I/O layer has more to do after this turn than to send packets."""
        election, now = self.nodes.election, self._broker.now
        if self._control_messages or self.cluster.refusal_reason or election.proposal is not None:
            return True
        return election.is_register_read_due(now) or election.must_close_clients(now)

    def broadcast_status(self) -> None:
        """Send this node's status to its peers if it has changed."""
        led = self.queue_leaders
        self.statuses.broadcast(
            is_draining=self.is_draining,
            under_replicated=len(led.under_replicated_queues) + len(led.eroded_queues),
        )

    def end_turn(self) -> None:
        """Queue this turn's output for all peers."""
        if not (self.nodes.has_been_ready or self.is_cut_off()):
            self.nodes.has_been_ready = True
        self.commit_checks.end_turn()
        self.sessions.end_turn()
        self.queue_leaders.end_turn()
        self.cluster.end_turn(self._broker.now)
        # Lower `acked_position` now. Otherwise the local disk could store this turn, and release
        # its confirms, before the peers' acknowledgements are next checked.
        self.acked_position = min(self.acked_position, self._acked_up_to())
        self._last_applied = min(self._last_applied, self._applied_up_to())
        if self.confirmable_position >= 0:
            self.confirmable_position = min(self.confirmable_position, self._confirmable_up_to())
        if self.nodes.pace.is_used_up():
            # Otherwise the deferred messages of many turns would reach a peer in one packet.
            for connection in self.nodes.connections.values():
                connection.flush_deferred()
        self.nodes.pace.end_turn()

    def progress(self) -> bool:
        """Continue paced work, process acknowledgements from peers, and return whether waiting work
        can continue.
        """
        self.nodes.election.begin_turn(self._broker.now)
        self.laggards.measure(self._broker.now)
        if self.bypass.progress(self._broker.now):
            self.position_advanced = True
        if self.laggards.has_news:
            self.laggards.has_news = False
            self.slow_nodes.adapt()
        self._resume_backlogs()
        self._process_acks()
        applied = self._applied_up_to()
        self.position_advanced = self.position_advanced or applied > self._last_applied
        self._last_applied = applied
        before = self.acked_position
        self.acked_position = self._acked_up_to()
        if self.acked_position > before:
            remote_sessions.retry_bounced_commands(self._broker)
        if self.forwarding.queue_acks is not None:
            self._process_queue_acks()
        position_advanced, self.position_advanced = self.position_advanced, False
        return position_advanced or self.acked_position > before

    def _resume_backlogs(self) -> None:
        self.cluster.commits.resume()
        self.cluster.resume_input(self._broker.now)
        if self.new_leader.has_backlog:
            self.new_leader.serve_ready_queues()
        self.new_leader.delete_left_queues()
        if self.forwarding.has_backlog:
            self.forwarding.resend(self.node_id)
        self.forwarding.resume_separation()
        self.placements.resume()
        self.handovers.resume()
        self.deletions.resume()
        if self.commit_checks.has_deletions:
            self.commit_checks.tick()
        self.upkeep.resume()
        self.mirrored_queues.resume()
        self.sessions.resume()
        self.fates.resume()

    def _process_queue_acks(self) -> None:
        """Release the confirms that do not depend on a slow disk."""
        before = self.confirmable_position
        self.confirmable_position = self._confirmable_up_to()
        self.position_advanced = self.position_advanced or self.confirmable_position > before
        if not self._broker.journal.broken:
            self.forwarding.acknowledge_queues(self._broker.confirmable_position())

    def _confirmable_up_to(self) -> i64:
        applied = self.cluster.commits.applied_up_to()
        return confirmable_up_to(self._broker, applied)

    def _acked_up_to(self) -> i64:
        """Return the journal position up to which all required acknowledgements from peers have
        arrived.
        """
        position = min_position(POSITION_MAX, self.queue_leaders.confirmed_up_to())
        position = min_position(position, self.forwarding.acked_up_to())
        return min(position, self._applied_up_to())

    def _applied_up_to(self) -> i64:
        position = min_position(POSITION_MAX, self.deletions.completed_up_to())
        return min_position(position, self.cluster.commits.applied_up_to())

    def _process_acks(self) -> None:
        self.queue_leaders.check_stored()
        self.forwarding.acknowledge(self.node_id, self.cluster.done_position())
        for each in self.nodes.connections.values():
            self.forwarding.acknowledge(each.id, each.peer_done_position)
            self.forwarding.resume(each)
            self.claims.acknowledge(each.id, each.peer_done_position)
        last = self._broker.journal.position - 1
        self.deletions.report_applied(min_position(last, self.cluster.commits.applied_up_to()))
        controller = self.nodes.connections.get(self.nodes.election.controller())
        self.deletions.drop_completed(controller, self.cluster.done_position())
