"""Moves the leadership of queues away from a failed node.

    controller    writes a new placement that makes an in-sync replica the leader of the next term
                  (replication/placement.py)
    all nodes     store the placement and apply it once it is committed, like any definition
    all nodes     resend their unconfirmed publishes to the new leader
    all nodes     send it their claims: the consumers and unsettled messages of their clients
    new leader    accepts publishes at once, and delivers once it has all claims (new_leader.py)

A node has one of three roles in a replicated queue:

    leader    has the consumers, rules and all messages; it has `Queue.serving`
    mirror    stores the messages without serving them (queues/replication/replica.py)
    neither   has only the definition
"""

from typing import final

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.definitions.log import Version
from amqbroker.cluster.leadership.claims import Claims
from amqbroker.cluster.leadership.early_claims import EarlyClaims
from amqbroker.cluster.leadership.new_leader import NO_TERM, NewLeader
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.pace import CLAIM_SEARCHES_PER_STEP
from amqbroker.cluster.replication.horizon_reports import report_horizons
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.mirror import MirroredQueues
from amqbroker.cluster.replication.repair import Repairs
from amqbroker.cluster.replication.replacements import has_replica
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.events.audit import BROKER, LEADER_CHANGED, queue_event
from amqbroker.core.recovery.orphans import adopt_orphans
from amqbroker.core.serving import save_serving
from amqbroker.core.transient_storage import held_entries
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication import non_durable
from amqbroker.queues.replication.consumer_records import save_record
from amqbroker.queues.replication.horizon import forget_horizons
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import Replica, attach
from amqbroker.queues.streams.public import stream_of
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote import leader_changes


@final
class Failover:
    """Switches this node between leader, mirror and non-replica for each replicated queue, as the
    controller reassigns replicas.
    """

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        led: QueueLeaders,
        mirrored: MirroredQueues,
        repairs: Repairs,
        forwarding: Forwarding,
        new_leader: NewLeader,
        claims: Claims,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_leaders = led
        self._mirrored_queues = mirrored
        self._repairs = repairs
        self._forwarding = forwarding
        self._new_leader = new_leader
        self._claims = claims
        # The claims that precede the handshakes in progress, by node.
        self._early_claims: dict[str, EarlyClaims] = {}
        # The queues that have started a new leader term since the last batch of definitions was
        # applied, by id.
        self._queues_in_new_term: dict[int, Queue] = {}
        # Whether a queue that may have detached consumers has been deleted since the last tick.
        self._queue_was_deleted = False
        # The unassigned replicas that are cleared once their messages have been set aside, by id.
        self._replicas_to_clear: dict[int, Queue] = {}

    # Placement changes.

    def apply_placement(self, queue: Queue, leader: str, placement: Placement | None) -> None:
        """Apply the controller's choice of leader and replicas for a queue."""
        queue.touch()
        before = queue.placement
        if placement is None:
            # The queue is not replicated, so only the node that hosts it can have changed.
            queue.leader = leader
            return
        if before is not None and before.version >= placement.version:
            return
        assert before is None or before.term <= placement.term, "the term decreased"
        is_new_term = before is not None and placement.term > before.term
        if (stream := stream_of(queue)) is not None and placement.eligible:
            # With one replica in sync, readers stop at the checkpoint, so bring it up to date.
            stream.flush()
        queue.placement = placement
        queue.leader = placement.leader
        if queue.durable:
            self._persist_definition(queue)
        elif before is None:
            non_durable.open_logs(queue, self._broker.journal)
        led = self._queue_leaders.queues.get(queue.id)
        if before is None:
            self._repairs.first_placement_applied(queue)
            self._apply_first_placement(queue, placement)
        elif is_new_term:
            if not self._has_stayed_in_sync(before, placement):
                forget_horizons(queue)
            self._queues_in_new_term[queue.id] = queue
            if led is not None:
                self._stop_leading(queue)
            for settlement in self._new_leader.abandon(queue.id, placement.term):
                self._claims.hold_settlement(settlement)
            self._new_leader.handover_states.discard_if_outdated(queue)
            if self.is_leader(placement) and self._repairs.may_lead(queue):
                is_source = self._nodes.own_id in before.sources()
                self._take_over(queue, placement, not is_source or self._repairs.is_damaged(queue))
                self._record_takeover(queue, before)
        elif led is not None:
            led.update_placement(placement)
        if not queue.is_served():
            if not has_replica(self._nodes, placement):
                self._release_replica(queue)
            else:
                for line in queue.lines():
                    attach(line, queue.replicator)
        self._mirrored_queues.placement_changed(queue, is_new_term=is_new_term)

    def _has_stayed_in_sync(self, before: Placement, placement: Placement) -> bool:
        """Return whether every delivery of the previous term is sure to have waited for this node.

        A version that it has missed may have taken it out of the in-sync set. A bypassed mirror
        leaves that set with the new term, unless it is forced to lead.
        """
        own_id = self._nodes.own_id
        if placement.version > before.version + 1 or placement.term in placement.recoveries:
            return False
        return own_id in before.in_sync and own_id in placement.sources()

    def _take_over(self, queue: Queue, placement: Placement, is_forced: bool) -> None:
        self._queue_leaders.lead(queue, placement)
        self._new_leader.begin(queue, placement.term, is_forced=is_forced)
        self._repairs.began_leading(queue)

    def _record_takeover(self, queue: Queue, before: Placement) -> None:
        if queue.vhost is not None and before.leader != self._nodes.own_id:
            details: dict[str, object] = {"from": self._nodes.name_of(before.leader)}
            event = queue_event(LEADER_CHANGED, BROKER, queue.vhost.name, queue.name, details, True)
            self._broker.events.record(event)

    def definitions_applied(self, version: Version) -> None:
        """Send buffered publishes and client state to each new queue leader, now that all
        definitions up to `version` are applied.
        """
        has_moved = self.follow_new_leaders()
        self._claims.announce_claims_complete(version, is_awaited=has_moved)

    def follow_new_leaders(self) -> bool:
        """Send buffered publishes and claims to the leaders of the queues that have begun a new
        term. Return whether there are any such queues.
        """
        moved, self._queues_in_new_term = self._queues_in_new_term, {}
        if moved:
            self._forwarding.leaders_changed(moved)
            self._send_claims(moved, is_failover=True)
        return bool(moved)

    def prepare_connection(self, node: str) -> bool:
        """Send the next claims to a node whose handshake is about to complete, if they are too many
        for one turn. Return whether the handshake may complete.
        """
        early = self._early_claims.get(node)
        if early is None:
            channel_count = sum(
                len(each.channels) for each in registry_of(self._broker).local_clients()
            )
            if channel_count <= self._nodes.pace.steps_per_turn:
                return True
            early = EarlyClaims(self._broker, self._nodes, self._claims, node)
            self._early_claims[node] = early
        return early.send_next()

    def connection_established(self, node: str) -> None:
        """Report local clients' consumers and unsettled messages to `node` again, after the
        connection to it is restored.
        """
        early = self._early_claims.get(node)
        queues = {
            int(queue.id): queue
            for queue in self._broker.queues_by_id.values()
            if queue.leader == node and (early is None or not early.covers(queue))
        }
        if queues:
            self._send_claims(queues, is_failover=False)
        self.end_handshake(node)

    def end_handshake(self, node: str) -> None:
        """Resume the clients that waited for a handshake, which has completed or failed."""
        early = self._early_claims.pop(node, None)
        if early is not None:
            early.resume_clients()

    def _send_claims(self, queues: dict[int, Queue], *, is_failover: bool) -> None:
        report_horizons(self._nodes, queues)
        clients = registry_of(self._broker).clients.values()
        claims = leader_changes.collect_claims(clients, queues, is_failover=is_failover)
        searches = sum(1 + len(client.channels) for client in clients)
        self._nodes.pace.spend(len(claims) + searches // CLAIM_SEARCHES_PER_STEP)
        self._claims.send_claims(claims)

    def tick(self) -> None:
        """Clear unassigned replicas, and cancel the consumers that were waiting for the leader of
        a deleted queue.
        """
        waiting, self._replicas_to_clear = self._replicas_to_clear, {}
        for queue in waiting.values():
            placement = queue.placement
            if placement is not None and not (queue.deleted or has_replica(self._nodes, placement)):
                self._release_replica(queue)
        if self._queue_was_deleted:
            self._queue_was_deleted = False
            leader_changes.cancel_orphans(self._broker)

    # This node's role.

    def is_leader(self, placement: Placement) -> bool:
        """Return whether the placement names this node as the leader, and this node has not
        restarted since.
        """
        return (
            placement.leader == self._nodes.own_id
            and placement.incarnation == self._nodes.election.incarnation
        )

    def queue_recovered(self, queue: Queue) -> None:
        """Set up a queue recovered at startup. A restarted node never resumes leading a replicated
        queue.
        """
        if queue.placement is None:
            return
        queue.cancel_serving()
        self._convert_to_mirror(queue)
        self._new_leader.handover_states.queue_recovered(queue, queue.placement)
        self._repairs.queue_recovered(queue)
        if not has_replica(self._nodes, queue.placement):
            self._release_replica(queue)

    def _convert_to_mirror(self, queue: Queue) -> None:
        """Turn the queue's recovered messages into a mirror's replica."""
        for line in queue.lines():
            replica = attach(line, None)
            replica.start_replicating([])
            replica.step_down([])
            for entry in replica.entries.values():
                # A promotion decides the flags, and could not clear those in segments.
                entry.redelivered = False

    def queue_created(self, queue: Queue) -> None:
        """Set up a new queue. It is empty, so all its replicas start in sync.

        A queue whose definition this node had lost instead adopts the messages that it had kept.
        """
        placement = queue.placement
        has_messages = adopt_orphans(self._broker, queue)
        if placement is None or self.is_leader(placement):
            self._new_leader.end_orphaned_claims(queue)
        if placement is None:
            return
        leads = self.is_leader(placement) and self._repairs.may_lead(queue)
        if not leads:
            queue.cancel_serving()
        if has_messages:
            self.queue_recovered(queue)
            if self.is_leader(placement):
                self._queue_leaders.lead(queue, placement)
                self._new_leader.begin(queue, placement.term, is_forced=True)
        elif leads:
            self._queue_leaders.lead(queue, placement)
            self._repairs.began_leading(queue)
        elif self._nodes.own_id in placement.replicas:
            for line in queue.lines():
                attach(line, None)
        self._mirrored_queues.placement_changed(queue, is_new_term=True)

    def queue_deleted(self, queue: Queue) -> None:
        """Stop leading or mirroring a deleted queue."""
        self._mirrored_queues.forget(queue.id)
        if queue.id in self._claims.unreplicated_queue_ids or not self._nodes.is_up(queue.leader):
            self._claims.unreplicated_queue_ids.discard(queue.id)
            self._queue_was_deleted = True
        if queue.placement is None:
            return
        self._queue_was_deleted = True
        self._repairs.deleted_queue_ids.add(queue.id)
        self._queues_in_new_term.pop(queue.id, None)
        self._queue_leaders.stop_leading(queue.id)
        self._new_leader.abandon(queue.id, NO_TERM)
        self._new_leader.handover_states.forget(queue.id)
        if not queue.is_served():
            self._clear_replica(queue)
        queue.replicator = None

    def _persist_definition(self, queue: Queue) -> None:
        assert queue.vhost is not None, queue.name
        key = encoding.queue_key(queue.vhost.name, queue.name)
        self._broker.journal.define(key, encoding.queue_value(queue))

    def _apply_first_placement(self, queue: Queue, placement: Placement) -> None:
        """Apply the first placement of a previously unreplicated queue.

        The leader is either the node that already hosts the queue, or a node that inherited the
        host's data.
        """
        if queue.is_served():
            held = held_entries(self._broker, queue)
            for line in queue.lines():
                attach(line, None).start_replicating(
                    [entry for entry in held if entry.line is line]
                )
            if self.is_leader(placement):
                self._queue_leaders.lead(queue, placement)
                self._repairs.began_leading(queue)
                for consumer in queue.consumers.all:
                    save_record(consumer)
                self._broker.transient_storage.add(queue)
            else:
                # The placement was decided before this node restarted, so this node may not lead.
                # Wait for the controller to appoint a leader.
                queue.resign()
                self._forwarding.stop_accepting(queue)
                self._step_down(queue)
        elif has_replica(self._nodes, placement):
            self._convert_to_mirror(queue)
            if self.is_leader(placement):
                self._take_over(queue, placement, True)

    def _stop_leading(self, queue: Queue) -> None:
        """End this node's term as the leader of a queue."""
        was_serving = queue.is_served()
        placement = queue.placement
        assert placement is not None, queue.name
        if was_serving:
            queue.resign()
        queue.touch()
        queue.replicator = None
        self._queue_leaders.stop_leading(queue.id)
        self._forwarding.stop_accepting(queue)
        if not self.is_leader(placement):
            # Do not send this notice if this node also leads the next term, because peers would
            # apply the notice to the new term.
            self._claims.stop_accepting_settlements(queue, is_deposed=was_serving)
        if was_serving:
            self._step_down(queue)

    def _step_down(self, queue: Queue) -> None:
        self._broker.cleanup.release_dropped_now(queue)
        self._claims.stepped_down(queue)
        dead_letters = self._broker.dead_letters.abandon(queue)
        held = leader_changes.release_queue(self._broker, queue)
        queue.end_serving()
        for line in queue.lines():
            attach(line, queue.replicator).step_down(
                [entry for entry in [*held, *dead_letters] if entry.line is line]
            )

    def stop_serving(self, queue: Queue) -> None:
        """Stop serving a queue's clients, but keep replicating the queue to its mirrors."""
        assert queue.placement is not None, queue.name
        save_serving(self._broker, queue)
        self._new_leader.handover_states.send(self._queue_leaders.queues[queue.id])
        queue.resign()
        self._forwarding.stop_accepting(queue)
        self._claims.stop_accepting_settlements(queue)
        self._step_down(queue)

    def _release_replica(self, queue: Queue) -> None:
        """Clear a replica that is no longer assigned to this node, as soon as that is safe."""
        if self._repairs.may_discard(queue):
            self._clear_replica(queue)
            self._repairs.replica_cleared(queue)
        else:
            self._replicas_to_clear[queue.id] = queue

    def _clear_replica(self, queue: Queue) -> None:
        """Drop all messages of a queue that should have no replica on this node."""
        for line in queue.lines():
            if line.log is not None and isinstance(line.log.observer, Replica):
                line.log.observer.clear()
        if (cache := deduplication_of(queue)) is not None:
            cache.clear()
