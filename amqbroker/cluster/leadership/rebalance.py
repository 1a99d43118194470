"""Moves replicas between nodes: for `rebalance`, and unasked if they needlessly share a zone.

A queue moves one replica at a time, and only while all its replicas are in sync. The controller
lists the new node before the old one, which thus becomes a surplus replica:

    replicas   in sync
    a b c      a b c      the replica on c is to move to d
    a b d c    a b c      d catches up
    a b d c    a b d c
    a b d      a b d      replication/placement.py drops a surplus once the others are in sync

The placement alone describes a copy in progress, so any later controller completes it, and
failures need no special handling. Only the rest of the plan is lost with the controller. A leader
is handed over before its replica moves.
"""

from typing import Final, final

from amqbroker.cluster.leadership.handover import Handovers
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.spread import (
    ReplicaPlan,
    best_swap,
    is_whole,
    leader_first,
    movable_count,
)
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.runtime import log

# The number of queues that move at the same time.
MOVING_QUEUES_MAX: Final = 16
# A move gives up after this many copies and handovers per replica, as failures keep undoing them.
STEPS_PER_REPLICA: Final = 3
# No replica moves unasked for this long after a copy has met a disk alarm. Dropping the copy may
# end the alarm, and each new attempt would block the publishers again.
DISK_ALARM_BACKOFF_S: Final = 3600.0
# Nor does one for this long after an operator has cancelled such moves.
CANCEL_PAUSE_S: Final = 3600.0


@final
class Move:
    """One queue's way to the replicas in `goal`, and to `leader` unless that is empty."""

    def __init__(self, queue: Queue, goal: list[str], leader: str) -> None:
        self.queue = queue
        self.goal = goal
        self.leader = leader
        # The node of the latest copy.
        self.target = ""
        self.steps_left = STEPS_PER_REPLICA * len(goal)


@final
class Rebalancer:
    """Carries out the moves while this node is the controller."""

    def __init__(
        self, broker: Broker, nodes: Nodes, placements: Placements, handovers: Handovers
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._zones = placements.zones
        self._loads = placements.loads
        self._placements = placements
        self._handovers = handovers
        # The unfinished moves of the last rebalance, and all moves in progress, by queue id.
        self.planned: dict[int, Move] = {}
        self._moving: dict[int, Move] = {}
        # The numbers of queues in the last rebalance, and of those that have reached their goal.
        self.total_count = 0
        self.done_count = 0
        # The nodes to which replicas could move unasked at the last tick.
        self._zoned_targets: list[str] = []
        self._backoff_until = 0.0

    def forget_moves(self) -> None:
        """Forget the moves of an earlier epoch."""
        self.planned, self._moving = {}, {}
        self.total_count = self.done_count = 0

    def new_plan(self) -> ReplicaPlan:
        """Return a plan that has yet to be computed."""
        replicas = self._loads.snapshot().replicas
        return ReplicaPlan(self._broker, self._zones, self._targets(), replicas)

    def _targets(self) -> list[str]:
        return [node for node in self._nodes.members() if self._placements.may_receive(node)]

    def start(self, goals: dict[int, list[str]], leaders: dict[int, str]) -> None:
        """Begin to move queues to new replicas and leaders, both given by queue id."""
        assert not self.planned, "a rebalance is in progress"
        self._handovers.start_plan({key: node for key, node in leaders.items() if key not in goals})
        for queue_id, goal in goals.items():
            queue = self._broker.queues_by_id.get(queue_id)
            if queue is not None:
                self.planned[queue_id] = Move(queue, goal, leaders.get(queue_id, ""))
        self.total_count = len(self.planned)
        self.done_count = 0
        if self.planned:
            self._broker.log(log.INFO, f"rebalance: moving replicas of {self.total_count} queues")

    def cancel(self) -> None:
        """End the rebalance, and drop its incomplete copies."""
        planned, self.planned = self.planned, {}
        self._handovers.start_plan({})
        for queue_id, move in list(self._moving.items()):
            if planned.get(queue_id) is move:
                self._end(move)
        if planned:
            self._log_end()

    def zone_moves(self) -> list[Move]:
        """Return the moves in progress that no rebalance has planned."""
        return [move for key, move in self._moving.items() if self.planned.get(key) is not move]

    def pause_zone_moves(self) -> None:
        """Drop the incomplete copies of any `zone_moves`, and then start no more for a while."""
        for move in self.zone_moves():
            self._backoff_until = self._broker.now + CANCEL_PAUSE_S
            self._end(move)

    def tick(self) -> None:
        """Start and advance moves."""
        if not self._nodes.is_controller:
            self.forget_moves()
            return
        self._start_zone_moves()
        for queue_id, move in self.planned.items():
            if len(self._moving) >= MOVING_QUEUES_MAX:
                break
            self._moving.setdefault(queue_id, move)
        for move in list(self._moving.values()):
            if not self._advance(move):
                self._end(move)

    def _start_zone_moves(self) -> None:
        """Separate the replicas that share a zone, provided that all members name theirs."""
        crowded, zones = self._placements.crowded_queues, self._zones
        has_zones = all(zones.zone_of(node) for node in self._nodes.members())
        targets = self._targets() if has_zones and self._broker.now >= self._backoff_until else []
        if any(node not in self._zoned_targets for node in targets):
            self._placements.nodes_changed()
        self._zoned_targets = targets
        if not (crowded and targets):
            crowded.clear()
            return
        loads = self._loads.snapshot().replicas
        for queue_id in self._nodes.pace.next_batch(crowded):
            if len(self._moving) >= MOVING_QUEUES_MAX:
                break
            queue = crowded.pop(queue_id)
            placement = self._placements.latest_placement(queue)
            if placement is None or queue_id in self._moving:
                continue
            replicas = leader_first(placement)
            swap = best_swap(zones, replicas, replicas, targets, loads.like(queue))
            is_movable = is_whole(placement, movable_count(self._broker, queue))
            if is_movable and swap is not None and swap.zone_gain > 0:
                if not self._moving:
                    self._broker.log(log.INFO, "moving replicas that share a zone to other zones")
                loads.move(queue, swap.source, swap.target)
                move = self.planned.get(queue_id) or Move(queue, swap.applied_to(replicas), "")
                self._moving[queue_id] = move

    def _advance(self, move: Move) -> bool:
        """Take a move's next step if the last one is complete. Return False if it is over."""
        queue, count = move.queue, len(move.goal)
        placement = self._placements.latest_placement(queue)
        if placement is None or movable_count(self._broker, queue) != count:
            return False
        if placement is not queue.placement or self._handovers.is_in_progress(queue):
            return True
        if is_whole(placement, count):
            move.steps_left -= 1
            return move.steps_left >= 0 and self._take_step(move, placement)
        if self._placements.is_low_on_disk(move.target):
            self._backoff_until = self._broker.now + DISK_ALARM_BACKOFF_S
        others_in_sync = [node for node in placement.in_sync if node != move.target]
        return len(others_in_sync) >= count and self._placements.may_receive(move.target)

    def _take_step(self, move: Move, placement: Placement) -> bool:
        replicas, placements = leader_first(placement), self._placements
        sources = [node for node in replicas if node not in move.goal]
        successors = [node for node in replicas[1:] if placements.may_lead(node)]
        if move.leader in successors:
            self._handovers.move(move.queue, move.leader, is_planned=True)
            return True
        targets = [node for node in move.goal if placements.may_receive(node)]
        swap = best_swap(self._zones, replicas, sources, targets, {})
        if swap is None or swap.zone_gain < 0:
            return False
        if swap.source != placement.leader:
            move.target = swap.target
            with_surplus = [*swap.applied_to(replicas), swap.source]
            placements.propose(move.queue, placement.next_version(placement.in_sync, with_surplus))
        elif successors:
            self._handovers.move(move.queue, successors[-1], is_planned=True)
        else:
            return False
        return True

    def _end(self, move: Move) -> None:
        queue = move.queue
        del self._moving[queue.id]
        placement = None if queue.deleted else self._placements.latest_placement(queue)
        if placement is not None:
            self._drop_incomplete_copy(move, placement)
            # The replicas may still share a zone.
            self._placements.rules_changed(queue)
        if self.planned.get(queue.id) is move:
            del self.planned[queue.id]
            if placement is None or sorted(placement.replicas) == sorted(move.goal):
                self.done_count += 1
            if not self.planned:
                self._log_end()

    def _drop_incomplete_copy(self, move: Move, placement: Placement) -> None:
        others = [node for node in placement.replicas if node != move.target]
        is_copying = move.target in placement.replicas and move.target not in placement.in_sync
        if is_copying and len(placement.in_sync) >= len(move.goal):
            self._placements.propose(move.queue, placement.next_version(placement.in_sync, others))

    def _log_end(self) -> None:
        text = f"rebalance: ended after moving {self.done_count} of {self.total_count} queues"
        self._broker.log(log.INFO if self.done_count == self.total_count else log.WARNING, text)
