"""Tracks the local replicas that may be incomplete, until a catch-up has repaired them.

    restart, or eligible only    the replica is UNVERIFIED, and leads only after a comparison
    damage, or lost definition   the replica is DAMAGED: it leaves the in-sync set, and drops its
                                 damaged segments once a leader offers a catch-up
    catch-up completed           the replica is TRUSTED

The repair is an ordinary catch-up, which copies only the messages that the replica lacks.

A mirror stores new messages while it catches up, so its newest index then overstates what it has.
Its state from before the catch-up is therefore kept in a node-local record, together with the end
of each gap. The record reaches the disk no later than the first message of the catch-up.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.log import DefinitionLog
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.witnesses import WITNESS_NODES_MIN
from amqbroker.cluster.replication.policies import required_in_sync
from amqbroker.cluster.replication.replacements import has_replica
from amqbroker.cluster.replication.replica_states import (
    DAMAGED,
    TRUSTED,
    TRUSTED_STATE,
    UNVERIFIED,
    ReplicaState,
    ReplicaStates,
    current_state,
    pack_indexes,
    read_indexes,
    read_state,
)
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.message import TERM_BITS
from amqbroker.queues.paging.damage import has_other_source
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import attach, missing_until_of
from amqbroker.queues.replication.watermark import is_async
from amqbroker.runtime import log
from amqbroker.store.journal.local_records import local_key, write_local_record

# The names of the node-local records are this prefix and a queue id.
RECORD_PREFIX: Final = "cluster.replica."
# Later repairs delete the damaged segments, so that a disk that keeps failing does not fill up.
REPAIRS_WITH_KEPT_FILES: Final = 3


@final
class Repair:
    """One local replica that is not trusted, or is catching up."""

    __slots__ = ("followed_term", "is_set_aside", "queue", "resume_position", "state")

    def __init__(self, queue: Queue, state: ReplicaState) -> None:
        self.queue = queue
        self.state = state
        # The last term in which the replica began a catch-up.
        self.followed_term: i64 = 0
        # Whether a copy of the data directory has the replica's messages.
        self.is_set_aside = False
        # The journal position at which the removal of its damaged segments is durable.
        self.resume_position: i64 = 0


@final
class Repairs:
    """The condition of all local replicas."""

    def __init__(
        self, broker: Broker, nodes: Nodes, definition_log: DefinitionLog, states: ReplicaStates
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._definition_log = definition_log
        self._states = states
        self._damage = broker.context.damage
        self.by_queue_id: dict[int, Repair] = {}
        # The ids of the replicated queues whose deletion may still be undone.
        self.deleted_queue_ids: set[int] = set()
        # The number of replicas repaired since the last log line.
        self._repaired_count = 0

    # Startup.

    def queue_recovered(self, queue: Queue) -> None:
        """Restore the state of a replica that was recovered from disk."""
        record = self._broker.journal.definitions.get(local_key(_record_name(queue.id)))
        if record is not None:
            unpacker = Unpacker(record)
            repair = Repair(queue, read_state(unpacker))
            self.by_queue_id[queue.id] = repair
            repair.followed_term = unpacker.number()
            gap_ends = read_indexes(unpacker)
            # After damage, the removal of the record may be among the lost data.
            if not self._nodes.election.witnesses.has_journal_damage:
                for line in queue.lines():
                    attach(line, None).missing_until = gap_ends.get(line.id - queue.id, 0)
        self._doubt_after_restart(queue)

    def _doubt_after_restart(self, queue: Queue) -> None:
        if self._nodes.election.witnesses.has_journal_damage:
            self._save(self._doubt(queue, DAMAGED))
        else:
            self._doubt(queue, UNVERIFIED)

    def _report_all(self) -> None:
        """Send the first report, now that the placements are the cluster's."""
        states: dict[int, ReplicaState] = {}
        unassigned: list[Queue] = []
        for repair in self.by_queue_id.values():
            queue = repair.queue
            if queue.placement is None or not has_replica(self._nodes, queue.placement):
                unassigned.append(queue)
            elif repair.state.condition != TRUSTED:
                if has_damaged_segment(queue) and has_other_source(queue):
                    self._doubt(queue, DAMAGED)
                states[int(queue.id)] = repair.state
        self._states.report_all(states)
        for queue in unassigned:
            self.replica_cleared(queue)

    # Changes of the placement.

    def queue_created(self, queue: Queue, from_snapshot: bool) -> None:
        """Distrust a replica whose definition was not on disk when this node started."""
        placement = queue.placement
        if placement is None:
            return
        nodes = self._nodes
        if (placement.leader, placement.incarnation) == (nodes.own_id, nodes.election.incarnation):
            # The queue is new, unless this node has dropped its messages for a deletion that was
            # undone. A mirror then takes over. No election repairs a non-durable queue's leader.
            if queue.id in self.deleted_queue_ids and queue.durable and has_other_source(queue):
                self._save(self._doubt(queue, DAMAGED))
        elif from_snapshot and nodes.own_id in placement.sources():
            # This node has either lost the queue, or missed its declaration. If a second replica
            # must be compared, and that has nothing either, no message was ever confirmed.
            is_compared = required_in_sync(queue) > 1 and not is_async(queue)
            is_new = placement.term == 0 and len(placement.in_sync) >= WITNESS_NODES_MIN
            is_lost = self._states.has_reported() or nodes.election.witnesses.has_journal_damage
            is_sound = is_compared and is_new and not is_lost
            self._save(self._doubt(queue, UNVERIFIED if is_sound else DAMAGED))
        elif not self._states.has_reported():
            self._doubt_after_restart(queue)

    def first_placement_applied(self, queue: Queue) -> None:
        """Distrust the replica of a queue that the disk described as unreplicated at startup."""
        if not self._states.has_reported():
            self._doubt_after_restart(queue)

    def doubt_if_eligible(self, queue: Queue) -> bool:
        """Report the state of a replica that may be compared like that of a restarted node: an
        eligible one, or an outdated one that an operator may force to lead.

        Return whether the replica was trusted until now, and so must catch up again.
        """
        placement = queue.placement
        if placement is None or not (
            self._nodes.own_id in placement.eligible or self._may_be_forced(queue, placement)
        ):
            return False
        was_trusted = self._condition(queue) == TRUSTED
        self._doubt(queue, UNVERIFIED)
        return was_trusted

    def _may_be_forced(self, queue: Queue, placement: Placement) -> bool:
        """Return whether this replica is out of sync, and no in-sync one has kept running."""
        nodes, holders = self._nodes, self._nodes.holders(queue)
        if nodes.own_id in holders or nodes.own_id not in placement.replicas or not queue.durable:
            return False
        return all(
            not nodes.is_up(node) or self._states.has_condition(node, queue.id, UNVERIFIED)
            for node in holders
        )

    def connection_lost(self) -> None:
        """Report the outdated replicas whose last in-sync replica may have gone."""
        for queue in self._broker.queues_by_id.values():
            if queue.placement is not None and self._may_be_forced(queue, queue.placement):
                self._doubt(queue, UNVERIFIED)

    def is_damaged(self, queue: Queue) -> bool:
        """Return whether the local replica is known to lack data."""
        return self._condition(queue) == DAMAGED

    def may_lead(self, queue: Queue) -> bool:
        """Return False if the controller has appointed this node without knowing of its damage."""
        return not (self.is_damaged(queue) and has_other_source(queue))

    def began_leading(self, queue: Queue) -> None:
        """Trust a replica that leads: from now on, it defines what the queue contains."""
        if self.is_damaged(queue):
            self._broker.context.log(
                log.ERROR,
                f"queue '{queue.name}' continues from a damaged replica, because no other replica "
                "has all its messages. The messages in the damaged data are lost",
                queue=queue.name,
                event="messages_lost",
            )
        if queue.id in self.by_queue_id:
            # The record's deletion must reach the disk together with the messages after its gaps.
            self._broker.journal.make_atomic()
        self.forget(queue.id)

    def replica_cleared(self, queue: Queue) -> None:
        """Record that this node has dropped its replica, so that its indexes prove nothing."""
        if not any(line.log is not None and line.log.next_index > 0 for line in queue.lines()):
            if self._states.has_reported():
                self.forget(queue.id)
            return
        repair = self._repair_of(queue)
        condition = TRUSTED if self._states.has_reported() else repair.state.condition
        if repair.state.ends or condition != repair.state.condition:
            repair.state = ReplicaState(condition, {})
            repair.followed_term = 0
            self._save(repair, can_wait=True)
            self._publish(repair)

    def forget(self, queue_id: i64) -> None:
        """Discard the state of a replica that is complete or deleted."""
        if self.by_queue_id.pop(queue_id, None) is None:
            return
        self._damage.damaged_replicas.pop(queue_id, None)
        self._states.report(queue_id, TRUSTED_STATE)
        name = _record_name(queue_id)
        if local_key(name) in self._broker.journal.definitions:
            write_local_record(self._broker.journal, name, None)

    # The catch-up.

    def prepare_catch_up(self, queue: Queue) -> bool:
        """Drop the damaged segments of a mirror that a leader has asked to follow. Return whether
        it may report its messages now.
        """
        if not self.may_discard(queue):
            return False
        journal = self._broker.journal
        if has_damaged_segment(queue):
            repair = self._doubt(queue, DAMAGED)
            # A message that arrives before this position would be recovered as part of the segment.
            repair.resume_position = self._save(repair)
            keep_files = self._damage.repair_count < REPAIRS_WITH_KEPT_FILES
            for line in queue.lines():
                if line.log is not None:
                    line.log.backlog.discard_damaged(keep_files=keep_files)
        found = self.by_queue_id.get(queue.id)
        return found is None or found.resume_position <= journal.synced_position

    def catch_up_began(self, queue: Queue) -> None:
        """Keep the state of a distrusted replica from advancing before its catch-up is complete."""
        if queue.id in self.by_queue_id:
            self.gap_changed(queue)

    def gap_changed(self, queue: Queue) -> None:
        """Record the gaps that a catch-up is filling."""
        repair = self._repair_of(queue)
        repair.is_set_aside = False
        repair.followed_term = 0 if queue.placement is None else queue.placement.term
        self._save(repair, can_wait=True)

    def caught_up(self, queue: Queue) -> None:
        """Trust a mirror that has everything, unless it has found more damage meanwhile."""
        if has_damaged_segment(queue):
            self._damage.new_reports.append(queue)
            return
        # A sound disk can lack a replica too, if its node crashed during the declaration.
        if self.is_damaged(queue) and self._damage.found_count > 0:
            self._damage.repair_count += 1
            self._repaired_count += 1
        self.forget(queue.id)

    # Data that the cluster lacks.

    def may_discard(self, queue: Queue) -> bool:
        """Return whether the local replica may drop messages. If it has some that a forced leader
        lacked, they are set aside first.
        """
        placement = queue.placement
        if placement is not None and placement.recoveries:
            repair = self.by_queue_id.get(queue.id) or Repair(queue, current_state(queue, TRUSTED))
            seen_term = max(repair.state.term(), repair.followed_term)
            if not repair.is_set_aside and any(
                seen_term < term and _has_messages_from(queue, ends, term)
                for term, ends in placement.recoveries.items()
            ):
                self.by_queue_id[queue.id] = repair
                repair.is_set_aside = True
                self.set_aside(
                    f"queue '{queue.name}' has continued from a replica that lacked some of this "
                    "node's messages, which may have been confirmed"
                )
        return self._damage.set_aside_reason == ""

    def set_aside(self, reason: str) -> None:
        """Request a copy of the data directory. No catch-up begins until it is complete."""
        if not self._damage.set_aside_reason:
            self._damage.set_aside_reason = reason
            for repair in self.by_queue_id.values():
                repair.is_set_aside = True

    # Periodic work.

    def tick(self) -> list[Queue]:
        """Report new damage, and return the queues whose mirrors must catch up again."""
        if not self._states.has_reported():
            # A new controller is ready before it has applied the placements that were pending.
            if not self._nodes.is_ready or self._definition_log.pending_entries:
                return []
            self._report_all()
        reports, self._damage.new_reports = self._damage.new_reports, []
        damaged = [queue for queue in reports if not queue.deleted and has_damaged_segment(queue)]
        for queue in damaged:
            self._doubt(queue, DAMAGED)
        for queue in list(self._damage.damaged_replicas.values()):
            if queue.is_served() and not has_other_source(queue):
                # The last other source has left, so the readers skip the damage.
                self.forget(queue.id)
        if self._repaired_count > 0 and not self._damage.damaged_replicas:
            count, self._repaired_count = self._repaired_count, 0
            replicas = "1 replica" if count == 1 else f"{count} replicas"
            self._broker.log(
                log.WARNING, f"repaired {replicas} with data from other nodes", event="repaired"
            )
        return damaged

    # State.

    def _condition(self, queue: Queue) -> int:
        repair = self.by_queue_id.get(queue.id)
        return TRUSTED if repair is None else repair.state.condition

    def _repair_of(self, queue: Queue) -> Repair:
        repair = self.by_queue_id.get(queue.id)
        if repair is None:
            repair = Repair(queue, current_state(queue, TRUSTED))
            self.by_queue_id[queue.id] = repair
        return repair

    def _doubt(self, queue: Queue, condition: int) -> Repair:
        """Lower a replica's condition to `condition`, unless it is worse already."""
        repair = self._repair_of(queue)
        repair.state.condition = max(repair.state.condition, condition)
        self._publish(repair)
        return repair

    def _publish(self, repair: Repair) -> None:
        queue = repair.queue
        if repair.state.condition == DAMAGED:
            self._damage.damaged_replicas[queue.id] = queue
        else:
            self._damage.damaged_replicas.pop(queue.id, None)
        self._states.report(queue.id, repair.state)

    def _save(self, repair: Repair, *, can_wait: bool = False) -> i64:
        queue = repair.queue
        if not queue.durable:
            # No restart recovers the replica.
            return self._broker.journal.barrier_position()
        packer = Packer()
        repair.state.pack(packer)
        packer.number(repair.followed_term)
        gap_ends: dict[int, int] = {}
        for line in queue.lines():
            missing_until = missing_until_of(line)
            if missing_until != 0:
                gap_ends[int(line.id - queue.id)] = int(missing_until)
        pack_indexes(packer, gap_ends)
        name = _record_name(queue.id)
        return write_local_record(self._broker.journal, name, packer.take(), can_wait=can_wait)


def discard_records(broker: Broker, names: list[str]) -> None:
    """Delete the replicas' records, because an older release has run without updating them."""
    for name in names:
        if name.startswith(RECORD_PREFIX):
            write_local_record(broker.journal, name, None)


def _record_name(queue_id: i64) -> str:
    return f"{RECORD_PREFIX}{queue_id}"


def has_damaged_segment(queue: Queue) -> bool:
    """Return whether the local replica has a segment that is known to be damaged."""
    return any(line.log is not None and line.log.backlog.has_damage() for line in queue.lines())


def _has_messages_from(queue: Queue, ends: dict[int, int], term: int) -> bool:
    """Return whether the local replica has a message from before `term` at or after `ends`."""
    for line in queue.lines():
        start = ends.get(line.id - queue.id, 0)
        for first, last in attach(line, None).indexes():
            if last >= start and first < term << TERM_BITS:
                return True
    return False
