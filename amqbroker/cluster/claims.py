"""Reports the state of local clients to the leaders of replicated queues.

A new leader (new_leader.py) is told which consumers and messages the clients have, and which
messages from an earlier leader they settle.

A leader that hands a queue over stops accepting settlements, and reports the last position that it
processed. Later settlements are held for the next leader.

The same messages restore client state after a link reset (clients/reservations.py). This also
covers unreplicated queues with message groups, whose term is 0.
"""

from __future__ import annotations

from collections import deque
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.log import Version
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.new_leader import NewLeader, Settlement, pack_claim, send_settlements_ignored
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import POSITION_MAX
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import REMOTE_LEADER
from amqbroker.queues.queue import Queue
from amqbroker.sessions import remote_sessions
from amqbroker.sessions.leader_changes import Claim, detach
from amqbroker.sessions.remote_sessions import supports_claims, term_of

# The first release that accepts claims on unreplicated queues.
RESERVATIONS_SINCE: Final = 4


@final
class Claims:
    """Sends the claims and settlements of local clients, and resends them when a leader changes."""

    def __init__(self, broker: Broker, nodes: Nodes, new_leader: NewLeader) -> None:
        self._broker = broker
        self._nodes = nodes
        self._new_leader = new_leader
        # Unacknowledged settlements, by the leader that they were sent to.
        self._unacked: dict[str, deque[Settlement]] = {}
        # By queue id: the term of a resigning leader, and the settlements that it ignored.
        self._ignored: dict[int, tuple[int, list[Settlement]]] = {}
        # The peers that have been sent all claims on their current link.
        self._claims_sent: dict[str, bool] = {}

    def leader_accepts_claims(self, queue: Queue) -> bool:
        """Return whether this queue's leader accepts claims on it."""
        if queue.placement is not None:
            return True
        return supports_claims(queue) and not self._nodes.unsupported_reason(RESERVATIONS_SINCE)

    def claim(self, claims: list[Claim]) -> None:
        """Send claims to the current leaders of their queues."""
        nodes, own_id = self._nodes, self._nodes.own_id
        # If a message was requeued and delivered again, its earlier settlement is obsolete.
        claimed = {
            (int(entry.queue_id), int(entry.index)) for each in claims for entry in each.deliveries
        }
        for node, settlements in self._unacked.items():
            self._unacked[node] = deque(
                [each for each in settlements if each.message_key() not in claimed]
            )
        self._new_leader.add_local_claims([each for each in claims if each.queue.leader == own_id])
        for claim in claims:
            queue, channel = claim.queue, claim.channel
            if queue.leader == own_id:
                continue
            if nodes.link_to(queue.leader) is None:
                detach(claim)
                continue
            remote_sessions.attach_channel(channel.client, channel, queue.leader, claim.consumer)
            nodes.send(queue.leader, protocol.CLAIM, pack_claim(claim, term_of(queue)))

    def announce_complete(self, version: Version, *, is_awaited: bool) -> None:
        """Resend outstanding settlements, then announce that the claims for `version` are complete.

        The announcement is urgent (`is_awaited`) only if this version changed the leader of a
        queue.
        """
        for node, settlements in list(self._unacked.items()):
            to_resend = [each for each in settlements if self._needs_resend(each, node)]
            for each in to_resend:
                settlements.remove(each)
                self._send_settlement(each)
        for queue_id, (term, ignored) in list(self._ignored.items()):
            queue = self._broker.queues_by_id.get(queue_id)
            placement = None if queue is None else queue.placement
            if placement is None or placement.term > term:
                del self._ignored[queue_id]
                for each in ignored:
                    self._send_settlement(each)
        packer = Packer()
        version.pack(packer)
        data = packer.take()
        for link in self._nodes.links.values():
            if link.id not in self._claims_sent:
                continue
            if is_awaited:
                link.send(protocol.CLAIMS_COMPLETE, data)
            else:
                link.send_later(protocol.CLAIMS_COMPLETE, data)
        self._new_leader.applied(version)
        self._new_leader.serve_ready_queues()

    def link_lost(self, node: str) -> None:
        """Mark the unacknowledged settlements for `node` as unsent, since they may not have
        arrived.
        """
        self._claims_sent.pop(node, None)
        for each in self._unacked.get(node, ()):
            each.position = POSITION_MAX

    def link_established(self, node: str) -> None:
        """Resend the settlements that `node` has not acknowledged."""
        self._claims_sent[node] = True
        for each in self._unacked.pop(node, ()):
            self._send_settlement(each)

    def acknowledge(self, node: str, position: i64) -> None:
        """Drop the settlements that `node` has acknowledged, up to our `position`."""
        settlements = self._unacked.get(node)
        while settlements and settlements[0].position <= position:
            settlements.popleft()

    def record_settlement(
        self, client_id: int, number: int, entry: QueueEntry, outcome: int
    ) -> None:
        """Record a client's settlement until it is acknowledged.

        It is sent here only if the current leader has no delivery tag for the message. Otherwise
        the session has already sent it.
        """
        queue = entry.line.queue
        position = self._position_for(queue)
        settlement = Settlement(
            queue.id, client_id, number, outcome, entry.queue_id, entry.index, position
        )
        settlement.term = term_of(queue)
        if queue.id in self._ignored:
            self._ignored[queue.id][1].append(settlement)
        elif entry.deliveries == 0:
            self._send_settlement(settlement)
        else:
            self._unacked.setdefault(queue.leader, deque()).append(settlement)

    def stop_accepting_settlements(self, queue: Queue) -> None:
        """Notify all peers that this node, which is resigning, ignores a queue's settlements."""
        for link in self._nodes.links.values():
            send_settlements_ignored(link, queue)

    def on_settlements_ignored(self, node: str, unpacker: Unpacker) -> None:
        """Hold the settlements that a resigning leader ignored, for the next leader."""
        queue_id, last_processed = unpacker.number(), unpacker.number()
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if placement is None or placement.leader != node or queue_id in self._ignored:
            return
        # Earlier releases do not send the term.
        if unpacker.has_more() and unpacker.number() < placement.term:
            # The node leads the queue again in a later term, and everything has been resent to it.
            return
        ignored: list[Settlement] = []
        remaining: deque[Settlement] = deque()
        for each in self._unacked.get(node, ()):
            if each.queue_id == queue_id and each.position > last_processed:
                ignored.append(each)
            else:
                remaining.append(each)
        self._unacked[node] = remaining
        self._ignored[queue_id] = (int(placement.term), ignored)

    def hold(self, settlement: Settlement) -> None:
        """Hold a settlement until the next leader of its queue is known."""
        settlement.position = POSITION_MAX
        self._unacked.setdefault(self._nodes.own_id, deque()).append(settlement)

    def _position_for(self, queue: Queue) -> i64:
        """Return this turn's position if the queue's leader is reachable, or else POSITION_MAX.

        A leader that has restarted is only a mirror, and counts as unreachable.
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
        if queue is None or not self.leader_accepts_claims(queue):
            return
        leader, placement = queue.leader, queue.placement
        if leader == self._nodes.own_id:
            if queue.role != REMOTE_LEADER or queue.id in self._new_leader.starting:
                self._new_leader.settle(leader, settlement)
            else:
                self.hold(settlement)
            return
        if placement is not None and placement.term < settlement.term:
            self.hold(settlement)
            return
        settlement.position = self._position_for(queue)
        if settlement.position != POSITION_MAX:
            settlement.term = term_of(queue)
            self._nodes.send(leader, protocol.SETTLE, settlement.pack(settlement.term))
        self._unacked.setdefault(leader, deque()).append(settlement)
