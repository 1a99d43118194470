"""The controller's choice of a queue's next leader, when one of the disks may be faulty.

A leader makes its mirrors drop whatever it lacks, so it must have every confirmed message. The
candidates are the queue's *sources*: the in-sync replicas and, if only one is left, the *eligible*
replicas that left last. Nothing was confirmed after they left. The first rule that applies wins:

1. A trusted in-sync replica leads (replica_states.py).
2. Two sources have reported. At most one has a faulty disk, so the newest undamaged replica has
   every confirmed message. A damaged replica counts as a report. One report is enough if the disks
   of all other sources are gone. If only restored nodes have reported, the choice is a forced
   recovery, so that a node restored later from a newer backup sets its messages aside.
   Eligible replicas do not replace an in-sync one that is merely down: they would deliver again
   what it has delivered since they left.
3. One undamaged in-sync replica has reported, and no other source returns in time. It leads, and a
   replica that returns with newer messages sets them aside (repair.py).
4. All sources are damaged. The newest leads, and the messages that it lacks are lost.

Without a second report, and whenever an operator forces a leader, the newest of all running
replicas leads, even if it is no source (`best_replica`).

A queue whose confirms need only one disk does not wait for a second report. A non-durable queue
has only the first rule. A bypassed mirror is no source (bypass.py), but it leads a non-durable
queue that would otherwise be deleted (planner.py).
"""

from typing import final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.witnesses import WITNESS_NODES_MIN
from amqbroker.cluster.replication.policies import required_in_sync_for
from amqbroker.cluster.replication.replacements import has_replica
from amqbroker.cluster.replication.replica_states import (
    DAMAGED,
    TRUSTED,
    UNVERIFIED,
    ReplicaState,
    ReplicaStates,
)
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.watermark import is_async
from amqbroker.releases import WITNESS_RELEASE
from amqbroker.runtime import log


@final
class Successors:
    """The nodes that are equally fit to lead. With `is_forced`, they may lack messages."""

    def __init__(self, nodes: list[str], is_forced: bool = False) -> None:
        self.nodes = nodes
        self.is_forced = is_forced


@final
class Succession:
    """Finds the nodes that may lead a queue, and tracks the queues that wait for a witness."""

    def __init__(self, broker: Broker, nodes: Nodes, states: ReplicaStates) -> None:
        self._broker = broker
        self._nodes = nodes
        self._states = states
        # The time at which each queue began to wait for a second report, by id, oldest first.
        self._waiting_since: dict[int, float] = {}
        self._has_logged_wait = False
        # The term in which this node's takeover has left each queue, by id.
        self.takeover_terms: dict[int, int] = {}
        # The nodes that will never return with their data.
        self._gone_nodes: list[str] = []

    def refresh(self) -> None:
        """Prepare for a series of decisions."""
        election = self._nodes.election
        known = [] if election.register is None else election.register.known_nodes()
        self._gone_nodes = election.replaced_nodes()
        self._gone_nodes += [node.id for node in known if election.is_lost(node.id)]

    def is_gone(self, node: str) -> bool:
        """Return whether a node will never return with its data."""
        nodes = self._nodes
        return node in self._gone_nodes or not (nodes.is_member(node) or nodes.may_rejoin(node))

    def is_protected(self, queue: Queue, placement: Placement) -> bool:
        """Return whether every confirmed message is on two disks, whose nodes can compare them."""
        return (
            len(placement.replicas) >= WITNESS_NODES_MIN
            and required_in_sync_for(queue, placement) >= 2
            and not is_async(queue)
            and all(self._nodes.release_of(node) >= WITNESS_RELEASE for node in placement.sources())
        )

    def eligible(self, queue: Queue, placement: Placement) -> list[str]:
        """Return those of a placement's eligible replicas that can still act as such."""
        if not placement.eligible or not self.is_protected(queue, placement):
            return []
        return [
            node
            for node in placement.eligible
            if node in placement.replicas and not self.is_gone(node)
        ]

    def trusted(self, queue: Queue, placement: Placement) -> list[str]:
        """Return the running in-sync replicas that may lead without a comparison."""
        return [
            node
            for node in placement.in_sync
            if self._nodes.is_member(node) and self._states.has_condition(node, queue.id, TRUSTED)
        ]

    def has_lost_replica(self, queue: Queue, node: str) -> bool:
        """Return whether a node is known to have stopped, or to lack an intact replica."""
        state = self._states.state_of(node, queue.id)
        if state is not None:
            return state.condition != TRUSTED
        return node in self._nodes.stopping and not self._nodes.is_member(node)

    def awaits_register(self, queue: Queue, placement: Placement) -> bool:
        """Return whether a choice must wait until the running sources have relayed the register.

        One of them may know of a bypass that this node has missed. Or it may not know of the
        leader's removal, and may outdate its report by a catch-up (mirror.py). A leader that is
        being admitted could begin a bypass before it learns of its successor.
        """
        nodes, register = self._nodes, self._nodes.election.register
        if register is None or nodes.election.is_being_admitted(placement.leader):
            return True
        # Once the leader has been removed, the entries of other leaders must not delay the choice.
        is_removed = not nodes.is_member(placement.leader)
        needed_count = register.membership_count() if is_removed else register.write_count
        for node in placement.sources():
            link = nodes.connection_to(node)
            if link is None or link.register_count >= needed_count:
                continue
            is_spare = node != placement.leader and node in register.demoted
            if is_spare and self.trusted(queue, placement):
                continue
            if nodes.is_member(node):
                return True
        return False

    def choose(self, queue: Queue, placement: Placement) -> Successors | None:
        """Return the nodes that may become the next leader, or None if the queue must wait."""
        placement = self._nodes.without_bypassed(placement)
        trusted = self.trusted(queue, placement)
        if not (trusted or queue.durable):
            return None
        found = Successors(trusted) if trusted else self._compare(queue, placement)
        if found is not None:
            self.forget(queue.id)
        return found

    def _compare(self, queue: Queue, placement: Placement) -> Successors | None:
        is_protected = self.is_protected(queue, placement)
        sources = placement.sources() if is_protected else placement.in_sync
        reports: dict[str, ReplicaState] = {}
        absent: list[str] = []
        is_taken_over = self.takeover_terms.get(queue.id) == placement.term
        if is_taken_over and not self.best_replica(queue, placement):
            # A takeover leaves only this node in the register, so the running nodes must rejoin.
            return None
        for node in sources:
            if self._nodes.is_member(node) and self._nodes.is_up(node):
                state = self._states.state_of(node, queue.id)
                if state is None or state.condition == TRUSTED:
                    # The node is running, so its report will arrive shortly.
                    return None
                reports[node] = state
            elif not self.is_gone(node):
                absent.append(node)
        if not reports or all(node in absent for node in placement.in_sync):
            self.forget(queue.id)
            return None
        undamaged = _newest(placement, reports, UNVERIFIED)
        if not undamaged:
            self.forget(queue.id)
            return None if absent else Successors(_newest(placement, reports, DAMAGED), True)
        if is_protected and len(reports) < 2:
            if absent and not (is_taken_over or self._has_timed_out(queue)):
                return None
            best = self.best_replica(queue, placement, undamaged[0])
            if absent or best not in undamaged:
                return Successors([best], True) if best else None
        return Successors(undamaged, self._may_have_newer_backup(placement, sources, reports))

    def running_replicas(self, placement: Placement) -> list[str]:
        """Return the connected nodes that have a replica, or have inherited an absent node's."""
        nodes = self._nodes
        return [
            node
            for node in [nodes.own_id, *nodes.connections]
            if nodes.is_up(node) and has_replica(nodes, placement, node)
        ]

    def best_replica(self, queue: Queue, placement: Placement, preferred: str = "") -> str:
        """Return the running replica with which a queue loses the least, or "" if there is none or
        one has yet to join and report. `preferred` wins a tie.
        """
        states: dict[str, ReplicaState] = {}
        for node in self.running_replicas(placement):
            state = self._states.state_of(node, queue.id)
            if state is None or not self._nodes.is_member(node):
                return ""
            states[node] = state
        sources = self._nodes.without_bypassed(placement).sources()
        if any(node in sources and state.condition != DAMAGED for node, state in states.items()):
            states = {node: state for node, state in states.items() if state.condition != DAMAGED}
        elif current := [
            node
            for node in placement.current()
            if node in states and states[node].condition == TRUSTED
        ]:
            # It has not reported its progress, as in release 0.11, but was sent every message.
            return preferred if preferred in current else current[0]

        def rank(node: str) -> tuple[tuple[int, int], int, bool, tuple[int, int], bool]:
            # The messages received count first, and the settlements last.
            progress, condition = states[node].progress(), states[node].condition
            return progress[:2], -condition, node in sources, progress[2:], node == preferred

        return max(sorted(states), key=rank) if states else ""

    def _may_have_newer_backup(
        self, placement: Placement, sources: list[str], reports: dict[str, ReplicaState]
    ) -> bool:
        """Return whether only restored nodes have reported, and the disk of the last leader or of
        another source is lost.
        """
        election = self._nodes.election
        are_backups = all(election.former_ids_of(node) for node in reports)
        is_leader_replaced = placement.incarnation == 0
        return are_backups and (is_leader_replaced or any(map(election.is_lost, sources)))

    def confirmed_ends(self, queue: Queue, node: str) -> dict[int, int]:
        """Return the indexes below which a node is known to have every message, by priority."""
        state = self._states.state_of(node, queue.id)
        return state.ends if state is not None and state.condition == UNVERIFIED else {}

    # Waiting for a witness.

    def _has_timed_out(self, queue: Queue) -> bool:
        election, now = self._nodes.election, self._broker.now
        waited_s = now - self._waiting_since.setdefault(int(queue.id), now)
        return 0 < election.witnesses.timeout_s <= waited_s

    def take_overdue(self, now: float) -> list[int]:
        """Return the ids of the queues whose wait has timed out, and log a wait that continues."""
        timeout_s = self._nodes.election.witnesses.timeout_s
        overdue: list[int] = []
        for queue_id, since in self._waiting_since.items():
            if now - since >= 1 and not self._has_logged_wait:
                self._has_logged_wait = True
                self._log_wait(timeout_s)
            if not 0 < timeout_s <= now - since:
                break
            overdue.append(queue_id)
        return overdue

    def _log_wait(self, timeout_s: float) -> None:
        limit = f"for up to {timeout_s:.0f} s" if timeout_s else "without a time limit"
        self._broker.log(
            log.WARNING,
            f"{len(self._waiting_since)} queues wait {limit} (cluster.witness_timeout_s) for a "
            "second node that was in sync, because their only running replica has restarted and "
            "its disk may have lost its latest writes. Start the nodes that are down, or run "
            "`amqbroker ctl let_lead NODE` if they cannot return",
        )

    def forget(self, queue_id: int) -> None:
        """End a queue's wait."""
        self._waiting_since.pop(queue_id, None)
        self._has_logged_wait = self._has_logged_wait and bool(self._waiting_since)

    def forget_all(self) -> None:
        """End all waits, which belong to an earlier epoch."""
        self.takeover_terms = {}
        self._waiting_since = {}
        self._has_logged_wait = False


def _newest(placement: Placement, reports: dict[str, ReplicaState], condition: int) -> list[str]:
    """Return the newest of the replicas in this condition. In a tie, in-sync replicas win."""
    nodes = [node for node, state in reports.items() if state.condition == condition]
    if not nodes:
        return []
    best = max([reports[node].progress() for node in nodes])
    newest = [node for node in nodes if reports[node].progress() == best]
    return [node for node in newest if node in placement.in_sync] or newest
