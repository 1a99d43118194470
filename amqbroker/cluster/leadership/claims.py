"""Reports the state of local clients to the leaders of replicated queues.

A claim lists a client's consumer and unsettled messages on one queue. After a failover, each node
sends its claims to the new leader (new_leader.py), along with the settlements of messages that an
earlier leader delivered.

A leader that hands a queue over stops accepting settlements, and reports the last position that it
processed. Later settlements are held for the next leader.

Claims and settlements also restore client state after a connection reset (clients/reservations.py).
In that case they are also sent for unreplicated queues, whose term is 0.
"""

from collections import deque
from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.cluster.clients.reservations import is_requeued
from amqbroker.cluster.definitions.log import Version
from amqbroker.cluster.leadership.new_leader import NewLeader, send_settlements_ignored
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.claim import RemoteClaim
from amqbroker.cluster.transport.messages.session import Revocation
from amqbroker.cluster.transport.messages.settle import ConsumerLeft, Settlement, SettlementsIgnored
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import POSITION_MAX, ClaimsApi
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.streams.public import name_of
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote import remote_sessions, revoked
from amqbroker.sessions.remote.leader_changes import Claim, detach
from amqbroker.sessions.remote.remote_sessions import term_of
from amqbroker.sessions.transactions.buffer import ACK

# A leader reports an ack as applied before replicating it, so a failover can lose the ack. The
# client's node keeps this many recent acks, and resends them to a new leader.
RECENT_ACKS_MAX: Final = 1024
# An ack is assumed to be replicated if its leader is still alive this many seconds later.
REPLICATED_AFTER_S: Final = 0.25
RECENT_ACK_AGE_MAX_S: Final = 10.0


@final
class Claims(ClaimsApi):
    """Reports the consumers, unsettled messages and settlements of local clients to queue leaders.

    The reports are resent when a queue's leader changes.
    """

    def __init__(self, broker: Broker, nodes: Nodes, new_leader: NewLeader) -> None:
        self._broker = broker
        self._nodes = nodes
        self._new_leader = new_leader
        # The settlements that no leader has acknowledged yet, keyed by the id of the destination
        # node.
        self._unacked_settlements: dict[str, deque[Settlement]] = {}
        # (time, ack) for the acks that a leader has most recently reported as applied.
        self._recent_acks: deque[tuple[float, Settlement]] = deque(maxlen=RECENT_ACKS_MAX)
        # The local clients' acks that this node has applied as a leader since it was cut off.
        self.acks_while_cut_off: dict[Queue, list[Settlement]] = {}
        # Maps a queue id to the term of the queue's resigning leader and the settlements that this
        # leader ignored.
        self._ignored_settlements: dict[int, tuple[int, list[Settlement]]] = {}
        # The peers that have been sent all claims on their current connection.
        self._peers_with_all_claims: dict[str, bool] = {}
        # The unreplicated queues with claims, which may have crossed the queue's deletion.
        self.unreplicated_queue_ids: set[int] = set()

    def send_claims(self, claims: list[Claim], handshaking: PeerLink | None = None) -> None:
        """Send claims to the current leaders of their queues. `handshaking` is the connection to
        use if they all have one leader, which does not count as reachable yet (early_claims.py).
        """
        nodes, own_id = self._nodes, self._nodes.own_id
        if any(self._unacked_settlements.values()):
            self._drop_obsolete_settlements(claims)
        self._new_leader.add_local_claims([each for each in claims if each.queue.leader == own_id])
        counts: dict[str, int] = {}
        total = sum([len(each.deliveries) for each in claims])
        for claim in claims:
            queue, channel = claim.queue, claim.channel
            if queue.leader == own_id:
                continue
            connection = handshaking or nodes.connection_to(queue.leader)
            if connection is None:
                detach(claim)
                continue
            if queue.placement is None:
                self.unreplicated_queue_ids.add(queue.id)
            if is_requeued(queue, int(channel.unacked.count), total):
                claim.deliveries = []
            count = counts.get(queue.leader, 0)
            counts[queue.leader] = count + 1
            if count > 0 and count % nodes.pace.steps_per_turn == 0:
                connection.split_packet()
            remote_sessions.attach_channel(channel.client, channel, queue.leader, claim.consumer)
            nodes.send(queue.leader, protocol.CLAIM, _describe(own_id, claim).pack())

    def _drop_obsolete_settlements(self, claims: list[Claim]) -> None:
        """Drop the settlements of messages that have been requeued and delivered again."""
        claimed = {
            (int(entry.queue_id), int(entry.index)) for each in claims for entry in each.deliveries
        }
        for node, settlements in self._unacked_settlements.items():
            self._unacked_settlements[node] = deque(
                [each for each in settlements if each.message_key() not in claimed]
            )

    def announce_claims_complete(self, version: Version, *, is_awaited: bool) -> None:
        """Resend outstanding settlements, then notify all peers that this node has sent all its
        claims for definitions version `version`.

        `is_awaited` is true if that version changed the leader of a queue. Otherwise no leader is
        waiting, and the notification is deferred to a later packet.
        """
        for node, settlements in list(self._unacked_settlements.items()):
            to_resend: list[Settlement] = []
            for _ in range(len(settlements)):
                each = settlements.popleft()
                if self._needs_resend(each, node):
                    to_resend.append(each)
                else:
                    settlements.append(each)
            for each in to_resend:
                self._send_settlement(each)
        for queue_id, (term, ignored) in list(self._ignored_settlements.items()):
            queue = self._broker.queues_by_id.get(queue_id)
            placement = None if queue is None else queue.placement
            if placement is None or placement.term > term:
                del self._ignored_settlements[queue_id]
                for each in ignored:
                    self._send_settlement(each)
        if is_awaited:
            self._resend_recent_acks()
        packer = Packer()
        version.pack(packer)
        data = packer.take()
        for connection in self._nodes.connections.values():
            if connection.id not in self._peers_with_all_claims:
                continue
            if is_awaited:
                connection.send(protocol.CLAIMS_COMPLETE, data)
            else:
                connection.send_later(protocol.CLAIMS_COMPLETE, data)
        self._new_leader.record_applied_version(version)
        self._new_leader.serve_ready_queues()

    def tick(self, now: float) -> None:
        """Forget the recent acks that no new leader will need."""
        while self._recent_acks:
            at, ack = self._recent_acks[0]
            queue = self._broker.queues_by_id.get(ack.queue_id)
            if queue is not None and queue.placement is not None:
                leader = self._nodes.connections.get(queue.leader)
                is_sent = leader is not None and leader.last_received_at > at + REPLICATED_AFTER_S
                if not is_sent and now - at < RECENT_ACK_AGE_MAX_S:
                    return
            self._recent_acks.popleft()

    def _resend_recent_acks(self) -> None:
        """Send each new leader the acks that its predecessor may not have replicated.

        Streams and queues with deduplication are skipped, because a repeated ack could change a
        consumer's offset, or release the deduplication id of a newer message.
        """
        broker = self._broker
        for _ in range(len(self._recent_acks)):
            at, ack = self._recent_acks.popleft()
            queue = broker.queues_by_id.get(ack.queue_id)
            if queue is None:
                continue
            if term_of(queue) <= ack.term:
                self._recent_acks.append((at, ack))
            elif queue.stream is None and deduplication_of(queue) is None:
                self._send_settlement(ack)

    def connection_lost(self, node: str) -> None:
        """Mark the unacknowledged settlements for `node` as unsent, since they may not have
        arrived.
        """
        self._peers_with_all_claims.pop(node, None)
        for each in self._unacked_settlements.get(node, ()):
            each.position = POSITION_MAX

    def connection_established(self, node: str) -> None:
        """Resend the settlements that `node` has not acknowledged."""
        self._peers_with_all_claims[node] = True
        for each in self._unacked_settlements.pop(node, ()):
            self._send_settlement(each)

    def acknowledge(self, node: str, position: i64) -> None:
        """Drop the settlements sent to `node` at or before journal `position`, which `node` has
        acknowledged.
        """
        settlements = self._unacked_settlements.get(node)
        while settlements and settlements[0].position <= position:
            each = settlements.popleft()
            if each.outcome == ACK and not isinstance(each, ConsumerLeft):
                self._recent_acks.append((self._broker.now, each))

    def has_unacked_settlements(self) -> bool:
        """Return whether a settlement has yet to reach a leader that is running or taking over."""
        return any(ignored for _, ignored in self._ignored_settlements.values()) or any(
            settlements and self._nodes.is_member(node)
            for node, settlements in self._unacked_settlements.items()
        )

    @override
    def record_settlement(
        self, client_id: int, number: int, entry: QueueEntry, outcome: int
    ) -> None:
        """Keep a client's settlement until the queue's leader acknowledges it.

        If the current leader has a delivery tag for the message, the client's remote session has
        already sent the settlement. If it has none, as after a failover, this method sends it.
        """
        queue = entry.line.queue
        settlement = Settlement(queue.id, client_id, number, entry.queue_id)
        settlement.index = entry.index
        settlement.outcome = outcome
        if entry.file != ON_REMOTE_NODE:
            # This node is cut off, and may no longer be the leader.
            if queue.stream is None:
                self.acks_while_cut_off.setdefault(queue, []).append(settlement)
            return
        settlement.deliveries = entry.remote_delivery_count()
        settlement.group_key = entry.remote_group_key()
        settlement.eta_ms = entry.remote_eta_ms()
        if queue.stream is not None and entry.consumer is not None:
            settlement.consumer_name = name_of(entry.consumer.arguments)
        elif entry.consumer is not None and settlement.is_requeue():
            settlement.consumer_name = entry.consumer.link_name
        self._keep(queue, settlement, is_sent=entry.leader_tag() != 0)

    @override
    def record_consumer_left(self, client_id: int, number: int, queue: Queue) -> None:
        """Report that a consumer has left, until the queue's leader acknowledges it."""
        self._keep(queue, ConsumerLeft(queue.id, client_id, number, queue.line.id), is_sent=False)

    def _keep(self, queue: Queue, settlement: Settlement, *, is_sent: bool) -> None:
        settlement.position = self._send_position_for(queue)
        settlement.term = term_of(queue)
        if queue.id in self._ignored_settlements:
            self._ignored_settlements[queue.id][1].append(settlement)
        elif not is_sent:
            self._send_settlement(settlement)
        else:
            self._unacked_settlements.setdefault(queue.leader, deque()).append(settlement)

    def on_revoked(self, node: str, unpacker: Unpacker) -> None:
        """Discard deliveries that the queue's leader has revoked. Raises PacketError if the packet
        is malformed.
        """
        message = Revocation.read(unpacker)
        queue = self._broker.queues_by_id.get(message.queue_id)
        if queue is not None and (queue.leader != node or term_of(queue) > message.term):
            # The revocation comes from a former leader. The deliveries have been reported to the
            # new leader, and only that leader can revoke them.
            return
        self._drop_revoked_settlements(node, message)
        client = registry_of(self._broker).clients.get(message.client_id)
        number = message.channel
        if client is None:
            return
        session, channel = client.remote_sessions.get(node), client.channels.get(number)
        if session is not None and channel is not None and number not in session.closing_channels:
            revoked.on_revoked(channel, node, message.deliveries)

    def _drop_revoked_settlements(self, node: str, message: Revocation) -> None:
        """Drop the settlements that have crossed a revocation. The leader has ignored them, so a
        resend must not apply them either.
        """
        keys = {(line_id, index) for tag, line_id, index in message.deliveries if tag != 0}
        settlements = self._unacked_settlements.get(node)
        if settlements and keys:
            self._unacked_settlements[node] = deque(
                [
                    each
                    for each in settlements
                    if each.client_id != message.client_id
                    or each.channel_number != message.channel
                    or each.message_key() not in keys
                ]
            )

    def stop_accepting_settlements(self, queue: Queue, *, is_deposed: bool = False) -> None:
        """Notify all peers that this node is resigning as the queue's leader and ignores further
        settlements.
        """
        for connection in self._nodes.connections.values():
            send_settlements_ignored(connection, queue, is_deposed)

    def on_settlements_ignored(self, node: str, unpacker: Unpacker) -> None:
        """Collect the settlements that a resigning leader ignored, so that they can be resent to
        the next leader.
        """
        notice = SettlementsIgnored.read(unpacker)
        queue_id = notice.queue_id
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if placement is None or placement.leader != node or queue_id in self._ignored_settlements:
            return
        if notice.term < placement.term:
            # The notice is stale: `node` leads the queue again in a later term, and all settlements
            # have been resent to it.
            return
        ignored: list[Settlement] = []
        remaining: deque[Settlement] = deque()
        for each in self._unacked_settlements.get(node, ()):
            if each.queue_id == queue_id and each.position > notice.position:
                ignored.append(each)
            else:
                remaining.append(each)
        self._unacked_settlements[node] = remaining
        self._ignored_settlements[queue_id] = (int(placement.term), ignored)

    def hold_settlement(self, settlement: Settlement) -> None:
        """Hold a settlement until the next leader of its queue is known."""
        settlement.position = POSITION_MAX
        self._unacked_settlements.setdefault(self._nodes.own_id, deque()).append(settlement)

    def stepped_down(self, queue: Queue) -> None:
        """Hold the acks that this node applied in vain for the queue's next leader."""
        for settlement in self.acks_while_cut_off.pop(queue, []):
            self.hold_settlement(settlement)

    def _send_position_for(self, queue: Queue) -> i64:
        """Return the current journal position if the queue's leader is reachable, or else
        POSITION_MAX.

        A leader that has restarted is treated as unreachable, because a restart demotes it to a
        mirror.
        """
        placement = queue.placement
        incarnation = self._nodes.incarnation_of(queue.leader)
        is_reachable = (
            incarnation != 0 if placement is None else incarnation == placement.incarnation
        )
        return self._broker.journal.position if is_reachable else POSITION_MAX

    def _needs_resend(self, settlement: Settlement, node: str) -> bool:
        """Return whether a settlement held for `node` may not have reached the queue's current
        leader.
        """
        queue = self._broker.queues_by_id.get(settlement.queue_id)
        return (
            settlement.position == POSITION_MAX
            or queue is None
            or queue.leader != node
            or term_of(queue) > settlement.term
        )

    def _send_settlement(self, settlement: Settlement) -> None:
        queue = self._broker.queues_by_id.get(settlement.queue_id)
        if queue is None or (queue.placement is None and queue.type.has_independent_consumers):
            return
        leader, placement = queue.leader, queue.placement
        if leader == self._nodes.own_id:
            if queue.is_served() or queue.id in self._new_leader.takeovers:
                self._new_leader.settle(leader, settlement)
            else:
                self.hold_settlement(settlement)
            return
        if placement is not None and placement.term < settlement.term:
            self.hold_settlement(settlement)
            return
        settlement.position = self._send_position_for(queue)
        if settlement.position != POSITION_MAX:
            settlement.term = term_of(queue)
            self._nodes.send(leader, protocol.SETTLE, settlement.pack())
        self._unacked_settlements.setdefault(leader, deque()).append(settlement)


def _describe(own_id: str, claim: Claim) -> RemoteClaim:
    """Return the message for a local client's claim."""
    queue, channel, consumer = claim.queue, claim.channel, claim.consumer
    sent = RemoteClaim(own_id, queue.id, term_of(queue), channel.client.id, channel.number)
    if consumer is not None:
        sent.consumer_tag, sent.arguments = consumer.tag, consumer.arguments
        sent.no_ack, sent.exclusive = consumer.no_ack, consumer.exclusive
        sent.priority, sent.prefetch = int(consumer.priority), int(consumer.prefetch)
        sent.progress = consumer.progress
        if consumer.progress is not None and consumer.progress.is_named:
            sent.held_offsets = claim.held_offsets
    sent.has_group_keys, sent.has_etas = queue.has_groups(), queue.rules.counts_deliveries
    for entry in claim.deliveries:
        key = (int(entry.queue_id), int(entry.index))
        sent.message_keys.append(key)
        if sent.has_group_keys:
            sent.group_keys[key] = entry.remote_group_key()
        if sent.has_etas:
            sent.etas_ms[key] = entry.remote_eta_ms()
    return sent
