"""Planned transfer of a queue's leadership, before an upgrade or to balance load.

    controller    asks the leader to resign (RESIGN)
    leader        stops delivering and accepting publishes, which stay buffered on the publishers'
                  nodes. It replies (RESIGNED) once its mirrors have all messages and settlements
    controller    appoints the next leader, as in a failover

Clients do not have to republish anything, and notice only a pause.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.failover import Failover
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.leader_counts import LeaderCounts
from amqbroker.cluster.replication.placement import Placements
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.queues.placement import REMOTE_LEADER, Placement
from amqbroker.queues.queue import Queue

# The interval at which RESIGN and RESIGNED are repeated until the next leader is appointed.
RESEND_INTERVAL_S: Final = 0.5


@final
class Handover:
    """A leadership transfer in progress from node `old_leader` to node `leader`.

    The controller repeats its RESIGN request, because the old leader may miss the request or have
    an outdated placement.
    """

    __slots__ = ("new_leader", "old_leader", "queue", "requested_at")

    def __init__(self, queue: Queue, old_leader: str, leader: str) -> None:
        self.queue = queue
        self.old_leader = old_leader
        self.new_leader = leader
        self.requested_at = -RESEND_INTERVAL_S


@final
class Resignation:
    """The old leader's record of a handover: this node still leads the queue but has stopped
    serving clients.
    """

    def __init__(self, queue: Queue, placement: Placement) -> None:
        self.queue = queue
        self.term: i64 = placement.term
        self.version: i64 = placement.version
        self.sent_at = -RESEND_INTERVAL_S


@final
class Handovers:
    """Runs planned transfers of queue leadership, both on the controller and on the resigning
    leader.
    """

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        led: QueueLeaders,
        placements: Placements,
        loads: LeaderCounts,
        failover: Failover,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_leaders = led
        self._placements = placements
        self._leader_counts = loads
        self._failover = failover
        # The handovers that this controller has started, by queue id.
        self._handovers: dict[int, Handover] = {}
        self._resignations: dict[int, Resignation] = {}

    # Controller side.

    def became_controller(self) -> None:
        """Forget the handovers of an earlier epoch."""
        self._handovers = {}

    def rebalance(self) -> int:
        """Spread the leaders of replicated queues evenly, and return the number of queues to
        move.
        """
        may_lead = self._placements.may_lead
        loads = dict.fromkeys(self._nodes.members(), 0)
        queues: list[tuple[Queue, Placement]] = []
        for queue in self._broker.queues_by_id.values():
            placement = self._placements.latest_placement(queue)
            if placement is not None and placement.leader in loads and not queue.deleted:
                loads[placement.leader] += 1
                queues.append((queue, placement))
        moved = 0
        for queue, placement in queues:
            eligible = [each for each in placement.in_sync if may_lead(each)]
            if not eligible:
                continue
            best = min(eligible, key=lambda node: (loads.get(node, 0), node))
            is_drained = not may_lead(placement.leader)
            if best != placement.leader and (
                is_drained or loads[placement.leader] - loads.get(best, 0) > 1
            ):
                loads[placement.leader] -= 1
                loads[best] = loads.get(best, 0) + 1
                self.move(queue, best)
                moved += 1
        return moved

    def move(self, queue: Queue, leader: str) -> None:
        """Start transferring a queue's leadership to node `leader`, which must have an in-sync
        replica.
        """
        placement = self._placements.latest_placement(queue)
        if placement is None or leader not in placement.in_sync or queue.id in self._handovers:
            return
        handover = Handover(queue, placement.leader, leader)
        self._handovers[queue.id] = handover
        self._request_resignation(handover, self._broker.now)

    def _request_resignation(self, handover: Handover, now: float) -> None:
        """Ask the old leader to resign, unless it has already been replaced."""
        queue = handover.queue
        placement = self._placements.latest_placement(queue)
        if placement is None or placement.leader != handover.old_leader or queue.deleted:
            del self._handovers[queue.id]
            return
        if now - handover.requested_at < RESEND_INTERVAL_S:
            return
        handover.requested_at = now
        if handover.old_leader == self._nodes.own_id:
            self._resign(queue.id, placement.version)
            return
        packer = Packer()
        packer.number(queue.id)
        packer.number(placement.version)
        self._nodes.send(handover.old_leader, protocol.RESIGN, packer)

    def on_resigned(self, node: str, unpacker: Unpacker) -> None:
        """Appoint the next leader of a queue whose leader has resigned."""
        if self._nodes.is_controller:
            queue_id = unpacker.number()
            self._appoint_next_leader(node, queue_id, unpacker.number())

    def _appoint_next_leader(self, node: str, queue_id: i64, version: i64) -> None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else self._placements.latest_placement(queue)
        if queue is None or placement is None or placement.version != version:
            return
        incarnation_of = self._nodes.incarnation_of
        eligible = self._placements.succession.trusted(queue, placement)
        if node != placement.leader or not eligible:
            return
        handover = self._handovers.pop(queue_id, None)
        successor = "" if handover is None else handover.new_leader
        if successor not in eligible:
            loads = self._leader_counts.counts_for(self._nodes.members())
            successor = self._placements.next_leader(eligible, node, loads)
        self._placements.propose(
            queue,
            placement.next_version(
                placement.in_sync, placement.replicas, successor, incarnation_of(successor)
            ),
        )

    # Leader side.

    def on_resign(self, _node: str, unpacker: Unpacker) -> None:
        """Stop serving a queue at the controller's request."""
        queue_id = unpacker.number()
        self._resign(queue_id, unpacker.number())

    def _resign(self, queue_id: i64, version: i64) -> None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if (
            queue is None
            or placement is None
            or queue.role == REMOTE_LEADER
            or placement.version != version
        ):
            return
        self._failover.stop_serving(queue)
        self._queue_leaders.queues[queue.id].flush_for_handover()
        self._resignations[queue.id] = Resignation(queue, placement)

    def tick(self, now: float) -> None:
        """Advance all handovers in progress."""
        if not self._nodes.is_controller:
            self._handovers = {}
        for handover in list(self._handovers.values()):
            self._request_resignation(handover, now)
        for queue_id, resignation in list(self._resignations.items()):
            placement = resignation.queue.placement
            led = self._queue_leaders.queues.get(queue_id)
            if led is None or placement is None or placement.version != resignation.version:
                del self._resignations[queue_id]
                if led is not None and led.placement.term == resignation.term:
                    # The placement changed within the same term, so the resignation still stands.
                    self._resignations[queue_id] = Resignation(resignation.queue, led.placement)
            elif now - resignation.sent_at >= RESEND_INTERVAL_S and led.has_stored(
                led.handover_position
            ):
                resignation.sent_at = now
                self._send_resigned(queue_id, resignation.version)

    def _send_resigned(self, queue_id: i64, version: i64) -> None:
        if self._nodes.is_controller:
            self._appoint_next_leader(self._nodes.own_id, queue_id, version)
            return
        packer = Packer()
        packer.number(queue_id)
        packer.number(version)
        self._nodes.send(self._nodes.controller(), protocol.RESIGNED, packer)
