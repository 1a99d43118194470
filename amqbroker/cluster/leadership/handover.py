"""Planned transfer of a queue's leadership, before an upgrade or to balance load.

    controller    asks the leader to resign (RESIGN)
    leader        stops delivering and accepting publishes, which stay buffered on the publishers'
                  nodes. It replies (RESIGNED) once its mirrors have all messages and settlements
    controller    appoints the next leader, as in a failover

The leader first drains the queue's dead letters (queues/dead_letters/backlog.py). The next leader
would otherwise deliver rejected messages again, and duplicate dead letters. A move likewise
finishes its current batch, and no-ack deliveries must reach their clients' nodes.

The leader also waits until its last deliveries have reached the consumers' nodes, which could not
claim them otherwise. handover_state.py passes on the state that is not replicated.

Clients do not have to republish anything, and notice only a pause. Of many queues, only some
hundreds are handed over at a time, and the others are served until their turn comes.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.in_transit import InTransit
from amqbroker.cluster.definitions.log import Change
from amqbroker.cluster.leadership.failover import Failover
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.pace import DELIVERIES_PER_STEP
from amqbroker.cluster.replication.leader import QueueLeader, QueueLeaders
from amqbroker.cluster.replication.node_loads import Counts, NodeLoads
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.queues.dead_letters.public import DeadLetterBacklog, ensure_dead_letters
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.rules.effective import REJECT_PUBLISH_DLX
from amqbroker.sessions.consume.consumer import ChannelConsumer

# The interval at which RESIGN and RESIGNED are repeated until the next leader is appointed.
RESEND_INTERVAL_S: Final = 0.5
# The number of handovers that a rebalance keeps in progress, as a multiple of a turn's budget.
HANDOVER_WINDOW_TURNS: Final = 4
# Planning visits the queues at most this often. One leader's move can make room for another's.
PLANNING_PASSES_MAX: Final = 3
# The wait for messages in flight times out after this long without progress. The timeout allows for
# concurrent handovers of the target queues.
IN_FLIGHT_WAIT_S: Final = 10.0
# The interval between searches for the queues that a slow node still leads.
DRAIN_INTERVAL_S: Final = 10.0


@final
class Handover:
    """A leadership transfer in progress from node `old_leader` to node `leader`.

    The controller repeats its RESIGN request, because the old leader may miss the request or have
    an outdated placement.
    """

    __slots__ = ("is_planned", "new_leader", "old_leader", "queue", "requested_at")

    def __init__(self, queue: Queue, old_leader: str, leader: str, is_planned: bool) -> None:
        self.queue = queue
        self.old_leader = old_leader
        self.new_leader = leader
        # Whether a rebalance chose the new leader, which is then replaced if it begins to drain.
        self.is_planned = is_planned
        self.requested_at = -RESEND_INTERVAL_S


@final
class Resignation:
    """The old leader's record of a handover: this node still leads the queue but has stopped
    serving clients.
    """

    def __init__(self, queue: Queue, placement: Placement, receivers: list[PeerLink]) -> None:
        self.queue = queue
        # The connections on which deliveries or refusals may be in flight.
        self.receivers = receivers
        self.term: i64 = placement.term
        self.version: i64 = placement.version
        self.sent_at = -RESEND_INTERVAL_S


@final
class InFlightWait:
    """A resignation that waits for the dead letters, moves and no-ack deliveries in flight."""

    def __init__(self, broker: Broker, queue: Queue, version: int) -> None:
        self._broker = broker
        self._queue = queue
        self.version = version
        self._fewest_unsettled = self._count_unsettled()
        self._deadline = broker.now + IN_FLIGHT_WAIT_S

    def _count_in_flight(self) -> int:
        broker, queue = self._broker, self._queue
        moved = sum([each.count_in_flight(queue) for each in broker.context.holders.external])
        return moved + broker.dead_letters.count_in_flight(queue)

    def _count_unsettled(self) -> int:
        """Count the messages in flight, and the deliveries that may still be rejected."""
        return self._count_in_flight() + int(self._queue.unacked_count)

    def is_over(self) -> bool:
        """Note any progress, and return whether to resign now."""
        now, unsettled = self._broker.now, self._count_unsettled()
        if now >= self._deadline:
            return True
        if unsettled < self._fewest_unsettled:
            self._fewest_unsettled = unsettled
            self._deadline = now + IN_FLIGHT_WAIT_S
        return self._count_in_flight() == 0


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
        loads: NodeLoads,
        failover: Failover,
        in_transit: InTransit,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_leaders = led
        self._placements = placements
        self._node_loads = loads
        self._failover = failover
        self._in_transit = in_transit
        # The handovers that this controller has started, by queue id.
        self._handovers: dict[int, Handover] = {}
        self._resignations: dict[int, Resignation] = {}
        self._in_flight_waits: dict[int, InFlightWait] = {}
        # The backlogs, by queue id: the new leaders that the last rebalance has chosen, the
        # placement versions in RESIGN requests, and the senders and versions of RESIGNED replies.
        self._planned_leaders: dict[int, str] = {}
        self._resign_requests: dict[int, int] = {}
        self._resigned_leaders: dict[int, tuple[str, int]] = {}
        self._next_drain_at = broker.now

    def resume(self) -> None:
        """Continue with the backlogs."""
        if self._resigned_leaders:
            self._appoint_next_leaders()
        for queue_id, wait in self._in_flight_waits.items():
            self._in_transit.requeue_removed()
            if wait.is_over():
                self._resign_requests.setdefault(queue_id, wait.version)
        if self._resign_requests:
            self._resign_as_requested()
        if self._planned_leaders:
            self._start_planned_moves()

    # Controller side.

    def became_controller(self) -> None:
        """Forget the handovers of an earlier epoch."""
        self._forget_handovers()

    def _forget_handovers(self) -> None:
        self._handovers = {}
        self._planned_leaders = {}
        self._resigned_leaders = {}

    def rebalance(self, only_draining: bool = False) -> int:
        """Spread the leaders of replicated queues evenly, and return the number of queues to move.

        With `only_draining`, add the moves off all draining nodes to the current plan, and no more.
        """
        leaders = self.plan_leaders({}, only_draining)
        self.start_plan({**self._planned_leaders, **leaders} if only_draining else dict(leaders))
        return len(leaders)

    def plan_leaders(self, goals: dict[int, list[str]], only_draining: bool) -> dict[int, str]:
        """Return the new leaders by queue id. `goals` has the future replicas of moving queues."""
        members = self._nodes.members()
        candidates = [node for node in members if self._placements.may_lead(node)]
        sources = members
        if only_draining:
            sources = [node for node in members if self._placements.is_draining(node)]
        counts = Counts()
        queues: list[tuple[Queue, Placement]] = []
        for queue in self._broker.queues_by_id.values():
            latest = self._placements.latest_placement(queue)
            if latest is not None:
                counts.add(queue, latest.leader, 1)
                if latest.leader in sources:
                    queues.append((queue, latest))
        leaders: dict[int, str] = {}
        for _ in range(1 if only_draining else PLANNING_PASSES_MAX):
            has_improved = False
            for queue, placement in queues:
                leader = leaders.pop(queue.id, placement.leader)
                replicas = goals.get(queue.id, placement.in_sync)
                best = _better_leader(leader, replicas, candidates, counts.like(queue))
                if best not in candidates:
                    slow = [each for each in replicas if self._placements.may_relieve(each, leader)]
                    best = slow[0] if slow else best
                if best != leader:
                    counts.move(queue, leader, best)
                    has_improved = True
                if best != placement.leader:
                    leaders[queue.id] = best
            if not has_improved:
                break
        return leaders

    def start_plan(self, leaders: dict[int, str]) -> None:
        """Replace the handovers that have not begun with these, given by queue id."""
        self._planned_leaders = leaders
        self._start_planned_moves()

    def is_in_progress(self, queue: Queue) -> bool:
        return queue.id in self._handovers

    def drain_slow_nodes(self, nodes: list[str], now: float) -> None:
        """Move the leaders off the nodes whose disks stay slow."""
        self._placements.slow_leaders = nodes
        if nodes and self._nodes.is_controller and now >= self._next_drain_at:
            self._next_drain_at = now + DRAIN_INTERVAL_S
            self.rebalance(only_draining=True)

    def _start_planned_moves(self) -> None:
        pace = self._nodes.pace
        space = HANDOVER_WINDOW_TURNS * pace.steps_per_turn - len(self._handovers)
        for queue_id in pace.next_batch(self._planned_leaders, space):
            leader = self._planned_leaders.pop(queue_id)
            queue = self._broker.queues_by_id.get(queue_id)
            if queue is not None and (
                self._placements.may_lead(leader)
                or self._placements.may_relieve(leader, queue.leader)
            ):
                self.move(queue, leader, is_planned=True)

    def move(self, queue: Queue, leader: str, is_planned: bool = False) -> None:
        """Start transferring a queue's leadership to node `leader`, which must have an in-sync
        replica.
        """
        placement = self._placements.latest_placement(queue)
        if placement is None or leader not in placement.in_sync or queue.id in self._handovers:
            return
        handover = Handover(queue, placement.leader, leader, is_planned)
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
            self._add_resign_request(queue.id, placement.version)
            return
        self._nodes.send(
            handover.old_leader, protocol.RESIGN, pack_integers(queue.id, placement.version)
        )

    def on_resigned(self, node: str, unpacker: Unpacker) -> None:
        """Appoint the next leader of a queue whose leader has resigned."""
        if self._nodes.is_controller:
            queue_id = unpacker.number()
            self._add_resigned_leader(node, queue_id, unpacker.number())

    def _add_resigned_leader(self, node: str, queue_id: int, version: int) -> None:
        self._resigned_leaders[queue_id] = (node, version)
        if len(self._resigned_leaders) == 1:
            self._appoint_next_leaders()

    def _appoint_next_leaders(self) -> None:
        changes: list[Change] = []
        for queue_id in self._placements.window.next_batch(self._resigned_leaders):
            node, version = self._resigned_leaders.pop(queue_id)
            change = self._appoint_next_leader(node, queue_id, version)
            if change is not None:
                changes.append(change)
        self._placements.window.propose(changes)

    def _appoint_next_leader(self, node: str, queue_id: i64, version: i64) -> Change | None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else self._placements.latest_placement(queue)
        if queue is None or placement is None or placement.version != version:
            return None
        incarnation_of = self._nodes.incarnation_of
        eligible = self._placements.succession.trusted(queue, placement)
        eligible = [each for each in eligible if each not in self._nodes.stopping]
        if node != placement.leader or not eligible:
            return None
        handover = self._handovers.pop(queue_id, None)
        successor = "" if handover is None else handover.new_leader
        if handover is None or handover.is_planned:
            # The queue stays on a draining node rather than moving to another one.
            staying = [node] if node in eligible else eligible
            is_draining = self._placements.is_draining
            slow = [each for each in eligible if self._placements.may_relieve(each, node)]
            eligible = [each for each in eligible if not is_draining(each)] or slow or staying
        if successor not in eligible:
            loads = self._node_loads.snapshot().leaders.like(queue)
            successor = self._placements.next_leader(eligible, node, loads)
        return self._placements.record_decision(
            queue,
            placement.next_version(
                placement.in_sync, placement.replicas, successor, incarnation_of(successor)
            ),
        )

    # Leader side.

    def on_resign(self, _node: str, unpacker: Unpacker) -> None:
        """Stop serving a queue at the controller's request."""
        queue_id = unpacker.number()
        self._add_resign_request(queue_id, unpacker.number())

    def _add_resign_request(self, queue_id: int, version: int) -> None:
        self._resign_requests[queue_id] = version
        if self._nodes.pace.is_used_up():
            self._nodes.pace.postpone()
        else:
            self._resign_as_requested()

    def _resign_as_requested(self) -> None:
        pace, budget = self._nodes.pace, self._broker.budget
        allowance = pace.allowance()
        while self._resign_requests and allowance > 0:
            queue_id, work = next(iter(self._resign_requests)), budget.used
            self._resign(queue_id, self._resign_requests.pop(queue_id))
            steps = 1 + int(budget.used - work) // DELIVERIES_PER_STEP
            pace.spend(steps)
            allowance -= steps
        if self._resign_requests:
            pace.postpone()

    def _resign(self, queue_id: i64, version: i64) -> None:
        wait = self._in_flight_waits.pop(queue_id, None)
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if queue is None or not queue.is_served():
            return
        if placement is None or placement.version != version:
            if (backlog := queue.find(DeadLetterBacklog)) is not None:
                backlog.stop_draining()
            return
        wait = wait or InFlightWait(self._broker, queue, version)
        if not wait.is_over():
            ensure_dead_letters(queue).is_draining = True
            wait.version = version
            self._in_flight_waits[queue_id] = wait
            return
        self._broker.dead_letters.route_refused(queue)
        receivers = self._receivers_of(queue)
        self._failover.stop_serving(queue)
        self._queue_leaders.queues[queue.id].flush_for_handover()
        for connection in receivers:
            if connection.id not in placement.in_sync:
                connection.send(protocol.STORAGE_ACK_REQUEST, b"")
        self._resignations[queue.id] = Resignation(queue, placement, receivers)

    def resign_all(self) -> bool:
        """Stop serving all queues without asking for successors, because this node is stopping.
        Return False if some must first be taken over, have no-ack deliveries in flight, or wait for
        a later turn's budget.
        """
        pace = self._nodes.pace
        self._in_transit.requeue_removed()
        for led in self._queue_leaders.queues.values():
            if not led.queue.is_served():
                continue
            if self._in_transit.count_in_flight(led.queue) > 0:
                ensure_dead_letters(led.queue).is_draining = True
            else:
                if pace.is_used_up():
                    return False
                pace.spend(1)
                self._failover.stop_serving(led.queue)
                led.flush_for_handover()
        return not self.has_active_leader()

    def has_active_leader(self) -> bool:
        """Return whether this node serves a replicated queue, or is taking one over."""
        return any(
            led.queue.is_served() or led.is_awaiting_claims
            for led in self._queue_leaders.queues.values()
        )

    def _receivers_of(self, queue: Queue) -> list[PeerLink]:
        """Return the connections to the nodes that have consumers of a queue, or may publish a
        message again that the queue has refused and dead-lettered.
        """
        if queue.rules.overflow == REJECT_PUBLISH_DLX:
            return list(self._nodes.connections.values())
        nodes = {
            consumer.channel.client.proxy_for: None
            for consumer in queue.consumers.all
            if isinstance(consumer, ChannelConsumer)
        }
        return [each for each in self._nodes.connections.values() if each.id in nodes]

    def _has_flushed(self, resignation: Resignation, led: QueueLeader) -> bool:
        """Return whether the mirrors and the consumers' nodes have all that was sent to them."""
        position, connections = led.handover_position, self._nodes.connections
        return led.has_stored(position) and all(
            each.peer_seen_position >= position or connections.get(each.id) is not each
            for each in resignation.receivers
        )

    def tick(self, now: float) -> None:
        """Advance all handovers in progress."""
        if not self._nodes.is_controller:
            self._forget_handovers()
        for handover in list(self._handovers.values()):
            self._request_resignation(handover, now)
        for queue_id, resignation in list(self._resignations.items()):
            placement = resignation.queue.placement
            led = self._queue_leaders.queues.get(queue_id)
            if led is None or placement is None or placement.version != resignation.version:
                del self._resignations[queue_id]
                if led is not None and led.placement.term == resignation.term:
                    # The placement changed within the same term, so the resignation still stands.
                    self._resignations[queue_id] = Resignation(
                        resignation.queue, led.placement, resignation.receivers
                    )
            elif now - resignation.sent_at >= RESEND_INTERVAL_S and self._has_flushed(
                resignation, led
            ):
                resignation.sent_at = now
                self._send_resigned(queue_id, resignation.version)

    def _send_resigned(self, queue_id: i64, version: i64) -> None:
        if self._nodes.is_controller:
            self._add_resigned_leader(self._nodes.own_id, queue_id, version)
            return
        self._nodes.send(
            self._nodes.controller(), protocol.RESIGNED, pack_integers(queue_id, version)
        )


def _better_leader(
    leader: str, replicas: list[str], candidates: list[str], loads: dict[str, int]
) -> str:
    """Return the candidate with a replica that leads the fewest queues, or `leader` if it may stay
    and a handover would not make the loads more even.
    """
    best = ""
    for node in candidates:
        if node in replicas and (not best or loads.get(node, 0) < loads.get(best, 0)):
            best = node
    may_stay = leader in candidates and leader in replicas
    return leader if not best or (may_stay and loads[leader] - loads.get(best, 0) <= 1) else best
