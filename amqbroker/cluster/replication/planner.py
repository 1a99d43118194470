"""The controller's choice of replicas and leader for each replicated queue.

If the leader fails, restarts or finds damage, a replica that has every confirmed message starts a
new term (succession.py). Failed nodes and damaged replicas are removed from the in-sync set, except
for the last one: the queue is unavailable until that node returns. If a standby can replace a
failed replica that the queue needs, both changes are made as one, so no publish is refused. A
running leader must propose the change that leaves fewer than three replicas in sync (bypass.py).

A placement lists as many nodes as the queue's configured replica count, if the cluster is large
enough. Absent nodes fill the slots that no running node can take. As a result, the default of
`min-in-sync` and the reports of missing replicas do not depend on the length of an outage.

A new replica goes to the zone that has the fewest of the queue's replicas, and there to the node
that holds the fewest replicas, unless that one is slow. Replicas beyond the configured count are
dropped from the end of the list, once all others are in sync.
cluster/leadership/rebalance.py moves replicas by this rule.

A queue that is below `min-in-sync` gets surplus replicas at once. They go to the end of the list,
so the absent replicas keep their places if they return within REPLACE_AFTER_S.

A queue that has ever been replicated keeps a placement, even with a single replica, because its
term numbers must keep increasing.
"""

from collections.abc import Callable
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.commit import CommitProtocol
from amqbroker.cluster.definitions.log import Change
from amqbroker.cluster.definitions.window import ChangeWindow
from amqbroker.cluster.membership.nodes import BYPASS_REPLICAS_MIN, Nodes
from amqbroker.cluster.membership.register import TAKEOVER_EPOCH_SKIP
from amqbroker.cluster.membership.status import StatusExchange
from amqbroker.cluster.membership.witnesses import TAKE_OVER, WITNESS_NODES_MIN
from amqbroker.cluster.membership.zones import Zones
from amqbroker.cluster.replication.evacuation import EVACUATION_DELAY_S, Evacuation
from amqbroker.cluster.replication.node_loads import Loads, NodeLoads
from amqbroker.cluster.replication.policies import (
    ReplicaSpec,
    configured_replicas,
    first_leader,
    lowered_peak,
    required_in_sync_for,
    required_without_demoted,
)
from amqbroker.cluster.replication.replacements import (
    BACKUP_WAIT_S,
    Replacements,
    single_replica_placement,
)
from amqbroker.cluster.replication.replica_states import DAMAGED, TRUSTED, UNVERIFIED, ReplicaStates
from amqbroker.cluster.replication.succession import Succession, Successors
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.mirroring import (
    InSyncProposal,
)
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.topology.delay_queues import create_shared_delay_queues
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import (
    OffsetRange,
    Placement,
    offset_of_time,
    offsets_from,
)
from amqbroker.queues.rules.settings import Settings
from amqbroker.queues.streams.public import stream_of
from amqbroker.runtime import log

# A replica whose node has been absent for this long is moved to another node, if a spare node is
# available. A non-durable queue waits as long for its last in-sync replicas.
REPLACE_AFTER_S: Final = 60.0
# While the nodes of a cluster stop or start one after another, no surplus replica is worth a copy.
SURPLUS_DELAY_S: Final = 8.0
NEVER: Final = float("inf")


@final
class Placements:
    """Decides the leader, replicas and in-sync set of every queue while this node is the
    controller.
    """

    # Set by `QueueLeaders`, which is created after this object.
    shrink_locally: Callable[[InSyncProposal], None]

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        commits: CommitProtocol,
        statuses: StatusExchange,
        loads: NodeLoads,
        states: ReplicaStates,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._commits = commits
        self.window = ChangeWindow(commits, nodes)
        self._statuses = statuses
        self.loads = loads
        self._states = states
        self.zones = Zones(nodes, broker.config.cluster.zone)
        # The backlog of queues that have two replicas in one zone, by id (rebalance.py).
        self.crowded_queues: dict[int, Queue] = {}
        self.succession = Succession(broker, nodes, states)
        # Placements that are decided but not applied yet, by queue id.
        self._decided_placements: dict[int, Placement] = {}
        # The newest queue settings that this controller has decided, by queue id.
        self._settings: dict[int, Settings] = {}
        # The ids of the transient queues that definitions/deletions.py is to delete.
        self.abandoned_queues: dict[int, None] = {}
        # The queues to re-evaluate because their rules changed.
        self._queues_to_check: dict[int, Queue] = {}
        # The backlog of queues whose re-evaluation is due, by id.
        self._due_queues: dict[int, Queue] = {}
        # The backlog of proposals, with their senders, by queue id.
        self._in_sync_proposals: dict[int, tuple[str, InSyncProposal]] = {}
        self._uncommitted_placements: dict[int, Placement] = {}
        # The requests that the current batch of decisions has for leaders.
        self._shrink_requests: list[tuple[str, InSyncProposal]] = []
        self._must_check_all_queues = True
        # The nodes that hand over their queues because their disks stay slow.
        self.slow_leaders: list[str] = []
        self._absent_since: dict[str, float] = {}
        # The earliest time at which the replicas of an absent node must be moved to other nodes.
        self._next_replacement_at = NEVER
        self._backups_due_at = 0.0
        self._evacuation = Evacuation(broker, nodes, statuses)
        # The time from which replicas may move off draining nodes, or 0 if it has passed.
        self._evacuation_at = 0.0

    def nodes_changed(self) -> None:
        """Schedule all queues for re-evaluation, because a node joined, left or restarted."""
        self._must_check_all_queues = True

    def on_zone(self, node: str, unpacker: Unpacker) -> None:
        """Record the zone of a peer that has connected."""
        if self.zones.update(node, unpacker.text()):
            self.nodes_changed()

    def rules_changed(self, queue: Queue) -> None:
        """Schedule a queue for re-evaluation, because its policies changed."""
        self._queues_to_check[queue.id] = queue

    def became_controller(self) -> None:
        """Start deciding placements in a new epoch.

        This node's decisions from earlier epochs have been either applied or abandoned.
        """
        self._decided_placements = {}
        self._settings = {}
        self._in_sync_proposals = {}
        self._absent_since = {}
        self._must_check_all_queues = True
        self._backups_due_at = self._broker.now + BACKUP_WAIT_S
        self.succession.forget_all()
        uncommitted, self._uncommitted_placements = self._uncommitted_placements, {}
        changes: list[Change] = []
        was_forced = self._commits.log.was_takeover_forced
        era = self._nodes.election.epoch() // TAKEOVER_EPOCH_SKIP
        for queue in self._broker.queues_by_id.values():
            placement = uncommitted.get(queue.id)
            if was_forced:
                known = placement or queue.placement
                placement = None if known is None else known.after_forced_recovery(era)
                if known and placement and self._keeps_offsets(queue, known):
                    placement.offsets = known.offsets
                if placement and self._nodes.election.last_verdict == TAKE_OVER:
                    self.succession.takeover_terms[queue.id] = placement.term
            if placement is not None:
                changes.append(self.record_decision(queue, placement))
        if changes:
            self._commits.propose(changes)

    def _keeps_offsets(self, queue: Queue, placement: Placement) -> bool:
        """Return whether a stream's offsets can stay consecutive after a forced recovery.

        They can if this node replaces a lone controller that either shows no damage, or could
        deliver only the messages that a second replica had.
        """
        election = self._nodes.election
        return election.knows_all_offsets and (
            election.replaces_intact_node or self.succession.is_protected(queue, placement)
        )

    def propose_again(self, queue: Queue, placement: Placement) -> None:
        """Remember a placement that the previous controller may not have committed, so that this
        controller proposes it again.
        """
        self._uncommitted_placements[queue.id] = placement

    def forget(self, queue: Queue) -> None:
        """Discard the pending decisions for a deleted queue."""
        self._decided_placements.pop(queue.id, None)
        self._settings.pop(queue.id, None)
        self._queues_to_check.pop(queue.id, None)
        self._due_queues.pop(queue.id, None)
        self.crowded_queues.pop(queue.id, None)
        self._in_sync_proposals.pop(queue.id, None)
        self.succession.forget(queue.id)

    def forget_applied_decision(self, queue: Queue) -> None:
        """Discard a queue's decided placement if the queue has reached its version."""
        if self.latest_placement(queue) is queue.placement:
            self._decided_placements.pop(queue.id, None)

    def latest_placement(self, queue: Queue) -> Placement | None:
        """Return a queue's newest placement, even if it is not applied yet."""
        found, applied = self._decided_placements.get(queue.id), queue.placement
        is_applied = found is None or (applied is not None and applied.version >= found.version)
        return applied if is_applied else found

    def _sure_placement(self, queue: Queue) -> Placement | None:
        placement = self.latest_placement(queue)
        return None if placement is None else self._nodes.without_bypassed(placement)

    def tick(self, now: float) -> None:
        """Re-evaluate the scheduled queues and replicate any new placements."""
        states = self._states
        reported, states.changed_queue_ids = states.changed_queue_ids, {}
        if not self._nodes.is_controller:
            return
        before, self._evacuation = self._evacuation, self.evacuation()
        if self._evacuation.may_move_more_than(before):
            self._evacuation_at = now + EVACUATION_DELAY_S
        elif 0 < self._evacuation_at <= now:
            self._evacuation_at = 0.0
            self._must_check_all_queues = True
        if states.has_new_list:
            states.has_new_list = False
            self._must_check_all_queues = True
        for queue_id in [*reported, *self.succession.take_overdue(now)]:
            if queue_id in self._broker.queues_by_id:
                self.rules_changed(self._broker.queues_by_id[queue_id])
        if now >= self._next_replacement_at:
            self._next_replacement_at = NEVER
            self._must_check_all_queues = True
        if not self._must_check_all_queues and not self._queues_to_check:
            return
        for node in self._nodes.members():
            self._absent_since.pop(node, None)
        if self._must_check_all_queues:
            self._create_delay_queues()
            # The lost nodes can be removed now, because they still count as lost afterwards.
            self._replacements().retire_lost_nodes(self._broker)
            self._due_queues.update(self._broker.queues_by_id)
        else:
            self._due_queues.update(self._queues_to_check)
        self._queues_to_check = {}
        self._must_check_all_queues = False
        self._check_due_queues()

    def evacuation(self) -> Evacuation:
        return Evacuation(self._broker, self._nodes, self._statuses)

    def _replacements(self) -> Replacements:
        found = Replacements(self._nodes, may_wait=self._broker.now < self._backups_due_at)
        if found.awaited_nodes:
            self._next_replacement_at = min(self._next_replacement_at, self._backups_due_at)
        return found

    def resume(self) -> None:
        """Continue with the backlogs."""
        if self._due_queues:
            self._check_due_queues()
        if self._in_sync_proposals:
            self._decide_in_sync_proposals()

    def _check_due_queues(self) -> None:
        batch = self.window.next_batch(self._due_queues)
        if not batch:
            return
        self.succession.refresh()
        members = self._nodes.members()
        replacements = self._replacements()
        loads = self.loads.snapshot()
        changes: list[Change] = []
        for queue in [self._due_queues.pop(queue_id) for queue_id in batch]:
            if queue.deleted or queue.id in self.abandoned_queues:
                continue
            replaced = replacements.updated_placement(queue, self._sure_placement(queue))
            if replaced is not None and queue.durable:
                changes.append(self.record_decision(queue, replaced))
            placement = self._next_placement(queue, members, loads, self._broker.now)
            if placement is not None:
                changes.append(self.record_decision(queue, placement))
            latest = self.latest_placement(queue)
            if latest is not None and self.zones.is_crowded(latest.replicas):
                self.crowded_queues[queue.id] = queue
        self.window.propose(changes)
        requests, self._shrink_requests = self._shrink_requests, []
        for leader, request in requests:
            if leader == self._nodes.own_id:
                self.shrink_locally(request)
            else:
                self._nodes.send(leader, protocol.SHRINK, request.pack())

    def first_leader(self, queue: Queue, client_node: str) -> str:
        """Choose the leader of a queue declared on `client_node`, avoiding draining nodes, and slow
        nodes other than that one.
        """
        members = self._nodes.members()
        eligible = [node for node in members if self.may_lead(node)]
        spec = configured_replicas(self._broker, queue)
        if spec is not None and spec.names:
            eligible = [
                node for node in eligible if self._nodes.matches_any_name(node, spec.names)
            ] or eligible
        slow = self._nodes.recently_slow
        eligible = [
            node for node in eligible if node == client_node or node not in slow
        ] or eligible
        return (
            first_leader(
                queue,
                client_node,
                eligible,
                lambda: self.loads.snapshot().leaders.like(queue),
            )
            if eligible
            else client_node
        )

    def _create_delay_queues(self) -> None:
        """Create the delay queues of exchanges that were declared before this broker became a
        cluster.
        """
        for vhost in self._broker.vhosts.values():
            for exchange in vhost.exchanges.values():
                create_shared_delay_queues(self._broker, vhost, exchange)

    def initial_placement(self, queue: Queue, leader: str) -> Placement | None:
        """Return the placement of a new queue, or None if it is not replicated."""
        spec = configured_replicas(self._broker, queue)
        if spec is None or self._nodes.incarnation_of(leader) == 0:
            return None
        members = self._nodes.members()
        nodes = self._choose_replicas(queue, spec, leader, [leader], members, self.loads.snapshot())
        nodes = self._fill_with_absent(spec, nodes, [])
        # The queue is empty, so all reachable replicas are in sync.
        in_sync = [node for node in nodes if self._nodes.incarnation_of(node) != 0]
        placement = Placement(
            1, 0, leader, self._nodes.incarnation_of(leader), in_sync, nodes, len(nodes)
        )
        fast = [node for node in in_sync if node == leader or node not in self._nodes.demoted()]
        if len(fast) < len(in_sync) and len(fast) >= required_without_demoted(queue, placement):
            placement.in_sync = fast
            placement.standby = [node for node in in_sync if node not in fast]
        return placement

    # Requests from leaders and mirrors.

    def propose_in_sync(self, proposal: InSyncProposal) -> None:
        """Send a proposal to the controller. Called on the queue's leader."""
        if self._nodes.is_controller:
            self._add_in_sync_proposal(self._nodes.own_id, proposal)
        else:
            self._nodes.send(self._nodes.controller(), protocol.IN_SYNC, proposal.pack())

    def on_in_sync(self, node: str, unpacker: Unpacker) -> None:
        """Handle a leader's proposal for a queue's in-sync set."""
        proposal = InSyncProposal.read(unpacker)
        if self._nodes.is_controller:
            self._add_in_sync_proposal(node, proposal)

    def _add_in_sync_proposal(self, node: str, proposal: InSyncProposal) -> None:
        self._in_sync_proposals[proposal.queue_id] = (node, proposal)
        if len(self._in_sync_proposals) == 1:
            self._decide_in_sync_proposals()

    def _decide_in_sync_proposals(self) -> None:
        changes: list[Change] = []
        for queue_id in self.window.next_batch(self._in_sync_proposals):
            node, proposal = self._in_sync_proposals.pop(queue_id)
            change = self._decide_in_sync(node, proposal)
            if change is not None:
                changes.append(change)
        self.window.propose(changes)

    def _decide_in_sync(self, node: str, proposal: InSyncProposal) -> Change | None:
        """Update a queue's in-sync set as its leader proposed.

        A new placement version is written even if the set is unchanged, so that the leader learns
        that its proposal is resolved.
        """
        queue = self._broker.queues_by_id.get(proposal.queue_id)
        placement = None if queue is None else self.latest_placement(queue)
        if queue is None or placement is None or placement.version != proposal.version:
            return None
        if node != placement.leader:
            return None
        sound = self._sound_replicas(queue, placement)
        agreed = [each for each in sound if each == node or each in proposal.in_sync]
        if self._needs_consent(placement, agreed):
            agreed = [each for each in placement.replicas if each in proposal.in_sync]
        changed = placement.next_version(agreed, placement.replicas)
        changed.standby = [each for each in sound if each in proposal.standby]
        # Re-evaluate the queue, because an extra replica may have been kept only until the new
        # replicas were in sync.
        self.rules_changed(queue)
        change = self.record_decision(queue, changed)
        if len(agreed) < BYPASS_REPLICAS_MIN <= len(placement.in_sync):
            # Drop surplus replicas in the same version. Publishes would be refused in between.
            self.succession.refresh()
            members, loads = self._nodes.members(), self.loads.snapshot()
            following = self._next_placement(queue, members, loads, self._broker.now)
            if following is not None:
                following.version = changed.version
                change = self.record_decision(queue, following)
        return change

    def _needs_consent(self, placement: Placement, in_sync: list[str]) -> bool:
        """Return whether only the leader can tell that all of `in_sync` have every confirmed
        message. An entry in the register would no longer apply to them.
        """
        return len(in_sync) < BYPASS_REPLICAS_MIN <= len(placement.in_sync)

    def reserve_offsets(self, queue: Queue, limit: i64) -> None:
        """Ask the controller to reserve a stream's offsets below `limit`. Called on its leader."""
        if self._nodes.is_controller:
            self._decide_offsets(queue.id, limit)
            return
        self._nodes.send(
            self._nodes.controller(), protocol.RESERVE_OFFSETS, pack_integers(queue.id, limit)
        )

    def on_reserve_offsets(self, _node: str, unpacker: Unpacker) -> None:
        """Handle a leader's request for more offsets."""
        if self._nodes.is_controller:
            queue_id = unpacker.number()
            self._decide_offsets(queue_id, unpacker.number())

    def _decide_offsets(self, queue_id: i64, limit: i64) -> None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else self.latest_placement(queue)
        if queue is not None and placement is not None and placement.offsets.limit < limit:
            extended = placement.next_version(placement.in_sync, placement.replicas)
            extended.offsets = OffsetRange(placement.offsets.first, limit)
            self.propose(queue, extended)

    # Operator commands.

    def leaderless_queues(self, node: str) -> list[Queue]:
        """Return the queues that have a replica on `node`, and wait for nodes that are down."""
        self.succession.refresh()
        members = self._nodes.members()
        nodes = [node, *self._nodes.election.former_ids_of(node)]
        found: list[Queue] = []
        for queue in self._broker.queues_by_id.values():
            placement = self._sure_placement(queue)
            replicas = [queue.leader] if placement is None else placement.replicas
            in_sync = [queue.leader] if placement is None else placement.in_sync
            if queue.durable and any(each in replicas for each in nodes):
                present = [each for each in in_sync if each in members]
                if not any(self._nodes.incarnation_of(each) != 0 for each in present) or (
                    placement is not None
                    and not self._has_sound_leader(queue, placement, members)
                    and self.succession.choose(queue, placement) is None
                ):
                    found.append(queue)
        return found

    def force_lead_leaderless_queues(self, node: str) -> int:
        """Force a leader for every leaderless queue that has a replica on `node`. Return the number
        of queues that get one now. These queues may lose messages.
        """
        waiting = self.leaderless_queues(node)
        return sum([self.force_leader(queue, self.best_leader(queue, node)) for queue in waiting])

    def best_leader(self, queue: Queue, preferred: str) -> str:
        """Return the node to force as a queue's leader, or "" (`Succession.best_replica`)."""
        placement = self.latest_placement(queue)
        if placement is None:
            return preferred
        return self.succession.best_replica(queue, placement, preferred)

    def queues_only_in_sync_on(self, *removed: str) -> list[Queue]:
        """Return the queues that would lose the last replica with all their confirmed messages if
        these nodes were removed permanently.
        """
        nodes = self._nodes
        found: list[Queue] = []
        for queue in self._broker.queues_by_id.values():
            placement = self._sure_placement(queue)
            sources = [queue.leader] if placement is None else placement.sources()
            if any(each in removed for each in sources) and not any(
                each not in removed and (nodes.is_member(each) or nodes.may_rejoin(each))
                for each in sources
            ):
                found.append(queue)
        return found

    def force_leader(self, queue: Queue, leader: str) -> bool:
        """Force a node to lead a queue even if its replica is incomplete. Return False if the node
        is unreachable.
        """
        placement = self.latest_placement(queue)
        incarnation = self._nodes.incarnation_of(leader)
        if incarnation == 0:
            return False
        if placement is None:
            placement = single_replica_placement(leader, incarnation)
            placement.offsets = placement.offsets.skipped()
        else:
            ends = self.succession.confirmed_ends(queue, leader)
            placement = placement.with_forced_leader(leader, incarnation, ends)
        self.succession.forget(queue.id)
        self.propose(queue, placement)
        return True

    # Decisions.

    def propose(self, queue: Queue, placement: Placement) -> None:
        """Replicate a new placement to all nodes."""
        self._commits.propose([self.record_decision(queue, placement)])

    def decided_settings(self, queue: Queue) -> Settings:
        """Return a queue's newest settings, even if they are not applied yet."""
        return self._settings.get(queue.id) or queue.settings()

    def change_settings(self, queue: Queue, settings: Settings) -> None:
        """Replicate new settings for a queue, without changing its placement."""
        self._settings[queue.id] = settings
        self._commits.propose([self._definition_change(queue, self.latest_placement(queue))])

    def record_decision(self, queue: Queue, placement: Placement) -> Change:
        """Make `placement` a queue's latest placement. The caller must propose the result."""
        # Only in-sync replicas may lead, so there must always be at least one.
        assert placement.in_sync, "no node is in sync"
        assert placement.leader in placement.replicas, placement.leader
        assert all(node in placement.replicas for node in placement.in_sync), placement.in_sync
        placement.eligible = self.succession.eligible(queue, placement)
        self._decided_placements[queue.id] = placement
        return self._definition_change(queue, placement)

    def _definition_change(self, queue: Queue, placement: Placement | None) -> Change:
        assert queue.vhost is not None, queue.name
        key = encoding.queue_key(queue.vhost.name, queue.name)
        value = encoding.queue_value(queue, placement, self.decided_settings(queue))
        return Change(key, value, not queue.durable)

    def may_lead(self, node: str) -> bool:
        """Return whether a node is reachable and not being drained."""
        return self._nodes.incarnation_of(node) != 0 and not self.is_draining(node)

    def may_receive(self, node: str) -> bool:
        """Return whether a node is fit to take more replicas."""
        is_full_member = self._nodes.is_member(node) and node not in self._nodes.demoted()
        return is_full_member and self.may_lead(node) and not self.is_low_on_disk(node)

    def is_low_on_disk(self, node: str) -> bool:
        return self._statuses.status_of(node).disk_is_low

    def is_draining(self, node: str) -> bool:
        """Return whether a node has reported that it is being drained, or is too slow to lead."""
        return node in self.slow_leaders or self.is_in_maintenance(node)

    def is_in_maintenance(self, node: str) -> bool:
        return self._statuses.status_of(node).is_draining

    def may_relieve(self, node: str, leader: str) -> bool:
        """Return whether a node, even if it is slow, is better than a leader in maintenance."""
        is_staying = self._nodes.incarnation_of(node) != 0 and not self.is_in_maintenance(node)
        return is_staying and self.is_in_maintenance(leader)

    def _next_placement(
        self, queue: Queue, members: list[str], loads: Loads, now: float
    ) -> Placement | None:
        """Return a queue's next placement, or None if no change is needed or possible."""
        spec = configured_replicas(self._broker, queue)
        placement = self.latest_placement(queue)
        incarnation_of = self._nodes.incarnation_of
        if placement is None:
            if spec is None or incarnation_of(queue.leader) == 0:
                return None
            if not self._nodes.is_member(queue.leader):
                # On its admission, a node marks all messages of its replicated queues.
                return None
            # The queue is becoming replicated. Its current host remains the leader, and the new
            # mirrors catch up from that node.
            nodes = self._choose_replicas(queue, spec, queue.leader, [queue.leader], members, loads)
            leader = queue.leader
            return Placement(
                1,
                0,
                leader,
                incarnation_of(leader),
                [leader],
                self._fill_with_absent(spec, nodes, []),
            )
        elected = self._elect(queue, placement, members, loads)
        if elected is None:
            return None
        spec = spec or ReplicaSpec(1)
        sound = self._sound_replicas(queue, elected)
        in_sync = [node for node in elected.in_sync if node in sound]
        standby = [node for node in elected.standby if node in sound]
        if standby and self._needs_standby(queue, elected, len(in_sync), standby):
            in_sync = [node for node in elected.in_sync if node in sound or node not in members]
        nodes = self._next_replicas(queue, spec, elected, in_sync, members, loads, now)
        if standby and len(nodes) <= (spec.count or len(nodes)) and {*nodes} == {*elected.replicas}:
            # A new order would void the proposal of a standby, and cost another slow write.
            nodes = elected.replicas
        in_sync = [node for node in in_sync if node in nodes]
        if elected is placement and self._needs_consent(placement, in_sync):
            request = InSyncProposal(queue.id, placement.version, in_sync, [])
            self._shrink_requests.append((placement.leader, request))
            self.rules_changed(queue)
            return None
        changed = elected.next_version(in_sync, nodes)
        changed.standby = [node for node in nodes if node in standby]
        changed.version = placement.version + 1
        changed.peak_in_sync = lowered_peak(queue, spec, placement, nodes)
        changed.eligible = self.succession.eligible(queue, changed)
        if elected is placement and changed.has_replicas_of(placement):
            return None
        frees_readers = queue.type.has_offsets and len(placement.eligible) > len(changed.eligible)
        if frees_readers and not self._nodes.election.record_unshared_offsets():
            self.rules_changed(queue)
            return None
        if self._is_damaged(changed.leader, queue):
            # Decide again: without another source, the damaged leader must continue as it is.
            self.rules_changed(queue)
        return changed

    def _sound_replicas(self, queue: Queue, placement: Placement) -> list[str]:
        """Return the leader, and the mirrors that are on members and undamaged."""
        return [
            node
            for node in placement.replicas
            if node == placement.leader
            or (self._nodes.is_member(node) and not self._is_damaged(node, queue))
        ]

    def _needs_standby(
        self, queue: Queue, placement: Placement, in_sync_count: int, standby: list[str]
    ) -> bool:
        """Return whether a queue has enough replicas for publishes only with its standbys."""
        ready = [node for node in standby if self._states.has_condition(node, queue.id, TRUSTED)]
        return in_sync_count < required_in_sync_for(queue, placement) <= in_sync_count + len(ready)

    def _elect(
        self, queue: Queue, placement: Placement, members: list[str], loads: Loads
    ) -> Placement | None:
        """Return `placement` if its leader stays, a version with a new leader, or None if the queue
        has no leader and must wait.
        """
        if self._has_sound_leader(queue, placement, members):
            return placement
        if self.succession.awaits_register(queue, placement):
            self.rules_changed(queue)
            return None
        successors = self.succession.choose(queue, placement)
        if successors is None and self._has_leader(placement, members):
            # A damaged leader serves what it can read until another source returns.
            return placement
        survivors = [] if queue.durable else self.succession.trusted(queue, placement)
        placement = self._nodes.without_bypassed(placement)
        if successors is None:
            if queue.durable or self._may_return(queue, placement, members):
                return None
            if not survivors:
                self._abandon(queue, placement)
                return None
            # A bypassed mirror lacks the newest messages, but a deletion would lose all of them.
            successors = Successors(survivors, True)
        running = [node for node in successors.nodes if node not in self._nodes.stopping]
        if not running:
            return None
        leader = self.next_leader(running, placement.leader, loads.leaders.like(queue))
        incarnation = self._nodes.incarnation_of(leader)
        if successors.is_forced:
            ends = self.succession.confirmed_ends(queue, leader)
            elected = placement.with_forced_leader(leader, incarnation, ends)
        else:
            in_sync = placement.in_sync
            in_sync = in_sync if leader in in_sync else [leader, *in_sync]
            elected = placement.next_version(in_sync, placement.replicas, leader, incarnation)
            elected.eligible = [node for node in placement.eligible if node != leader]
        if self._may_all_be_reverted(queue, placement):
            now = offset_of_time(queue.context.system_ms())
            elected.offsets = offsets_from(max(placement.offsets.limit, now))
        return elected

    def _may_all_be_reverted(self, queue: Queue, placement: Placement) -> bool:
        """Return whether every replica of a stream may lack offsets that clients have seen.

        That is so if all have restarted, and this node's own data is a copy or a snapshot. The
        stream has had no leader since, so the other nodes may have been reverted too.
        """
        stream = stream_of(queue)
        if stream is None or not stream.is_restored or self.succession.trusted(queue, placement):
            return False
        return self._states.has_condition(self._nodes.own_id, queue.id, UNVERIFIED)

    def _may_return(self, queue: Queue, placement: Placement, members: list[str]) -> bool:
        """Return whether a leaderless non-durable queue waits for one of its in-sync replicas.

        A queue without mirrors waits only for a silent node. So does an auto-delete queue, whose
        subscriber has usually gone with it.
        """
        nodes, has_mirrors, now = self._nodes, len(placement.replicas) > 1, self._broker.now
        may_wait = has_mirrors and not queue.auto_delete
        # A list, because the absences of all nodes must be timed from now.
        awaited = [
            node
            for node in placement.in_sync
            if ((may_wait and self._is_present(node, members, now)) or nodes.may_have_clients(node))
            and not self.succession.has_lost_replica(queue, node)
        ]
        return bool(awaited)

    def _abandon(self, queue: Queue, placement: Placement) -> None:
        """Delete a non-durable queue that has lost all its replicas."""
        self.abandoned_queues[queue.id] = None
        if len(placement.replicas) > 1 and queue.vhost is not None:
            absence = "" if queue.auto_delete else f" for {REPLACE_AFTER_S:.0f} s"
            queue.context.log(
                log.WARNING,
                f"deleting the non-durable queue '{queue.name}' in vhost '{queue.vhost.name}': its "
                f"in-sync nodes ({', '.join(map(self._nodes.name_of, placement.in_sync))}) have "
                f"stopped, restarted or been absent{absence}",
                queue=queue.name,
            )

    def _has_leader(self, placement: Placement, members: list[str]) -> bool:
        """Return whether the leader is an in-sync member, and has not restarted."""
        leader = placement.leader
        is_same_run = self._nodes.incarnation_of(leader) in (0, placement.incarnation)
        return leader in placement.in_sync and leader in members and is_same_run

    def _has_sound_leader(self, queue: Queue, placement: Placement, members: list[str]) -> bool:
        """Return whether the queue has a leader that need not be replaced because of damage."""
        is_forced = placement.term in placement.recoveries and len(placement.sources()) == 1
        return self._has_leader(placement, members) and (
            is_forced or not self._is_damaged(placement.leader, queue)
        )

    def _is_damaged(self, node: str, queue: Queue) -> bool:
        return self._states.has_condition(node, queue.id, DAMAGED)

    def _next_replicas(
        self,
        queue: Queue,
        spec: ReplicaSpec,
        placement: Placement,
        in_sync: list[str],
        members: list[str],
        loads: Loads,
        now: float,
    ) -> list[str]:
        """Return the nodes that should have replicas once only `in_sync` are in sync."""
        present = [
            node
            for node in placement.replicas
            if self._is_present(node, members, now)
            or self._is_named_and_may_rejoin(node, spec.names)
        ]
        # A surplus replica displaces none that may return.
        kept = present[: spec.count or None]
        nodes = self._choose_replicas(queue, spec, placement.leader, kept, members, loads)
        nodes = self._fill_with_absent(spec, nodes, placement.replicas)
        if self._evacuation_at == 0:
            self._evacuate(queue, placement, nodes, loads)
        is_protected = len(nodes) >= WITNESS_NODES_MIN
        if not all(node in in_sync for node in nodes):
            # Keep the old in-sync replicas until the new replicas have caught up.
            nodes += [each for each in placement.in_sync if each in present and each not in nodes]
        if is_protected and len(in_sync) == 1:
            # Keep the eligible replicas: no other node has the confirmed messages.
            is_gone = self.succession.is_gone
            nodes += [each for each in placement.sources() if not (each in nodes or is_gone(each))]
        if spec.count > len(in_sync) and len(in_sync) < required_in_sync_for(queue, placement):
            self._add_surplus(queue, spec, placement, in_sync, nodes, loads)
        return nodes

    def _add_surplus(
        self,
        queue: Queue,
        spec: ReplicaSpec,
        placement: Placement,
        in_sync: list[str],
        nodes: list[str],
        loads: Loads,
    ) -> None:
        """Extend `nodes` until enough of them are running to accept publishes again."""
        # The policy may just have lowered the number of replicas, and with it the minimum.
        required = required_in_sync_for(queue, placement.next_version(in_sync, nodes))
        if len(in_sync) >= min(required, len(nodes)):
            return
        # A replica that has never been in sync may be waiting for disk space (disk_budget.py).
        required += max(min(len(nodes), spec.count) - int(placement.peak_in_sync), 0)
        members = self._nodes.members()
        # A copy continues until the queue has recovered, in case a returning node fails again.
        nodes += [node for node in placement.replicas if node in members and node not in nodes]
        free = [node for node in members if node not in nodes and node not in self._nodes.stopping]
        if any(self._is_expected(node) for node in nodes if node not in members):
            return
        while free and len([node for node in nodes if node in members]) < required:
            fit = [node for node in free if self.may_lead(node)] or free
            nodes.append(min([self._rank(queue, node, nodes, loads) for node in fit])[-1])
            free.remove(nodes[-1])
            loads.replicas.add(queue, nodes[-1], 1)

    def _is_expected(self, node: str) -> bool:
        """Return whether an absent node has just stopped cleanly, or has yet to start."""
        peer, now = self._nodes.election.neighbours.get(node), self._broker.now
        due_at = self._absent_since.setdefault(node, now) + SURPLUS_DELAY_S
        has_failed = peer is not None and peer.incarnation != 0 and node not in self._nodes.stopping
        if has_failed or now >= due_at:
            return False
        self._next_replacement_at = min(self._next_replacement_at, due_at)
        return True

    def _evacuate(self, queue: Queue, placement: Placement, nodes: list[str], loads: Loads) -> None:
        """Replace as many of the leaving mirrors in `nodes` as the queue needs (evacuation.py)."""
        evacuation = self._evacuation
        for _ in range(evacuation.count_moves(queue, placement, nodes)):
            leaving = [node for node in nodes[1:] if node not in evacuation.staying]
            free = [node for node in evacuation.targets if node not in nodes]
            if leaving:
                nodes.remove(leaving[-1])
                free = [node for node in free if node in placement.replicas] or free
                nodes.insert(1, min([self._rank(queue, node, nodes, loads) for node in free])[-1])
                loads.replicas.add(queue, nodes[1], 1)

    def next_leader(self, eligible: list[str], previous_leader: str, loads: dict[str, int]) -> str:
        """Choose the eligible node that leads the fewest queues, avoiding draining nodes and the
        previous leader.
        """
        candidates = [node for node in eligible if node != previous_leader and self.may_lead(node)]
        candidates = (
            candidates or [node for node in eligible if node != previous_leader] or eligible
        )
        chosen = min(candidates, key=lambda node: (loads.get(node, 0), node))
        loads[chosen] = loads.get(chosen, 0) + 1
        return chosen

    def _is_present(self, node: str, members: list[str], now: float) -> bool:
        """Return whether a node is a member, or left so recently that it keeps its replicas."""
        if node in members:
            return True
        replace_at = self._absent_since.setdefault(node, now) + REPLACE_AFTER_S
        if now >= replace_at or self.succession.is_gone(node):
            return False
        self._next_replacement_at = min(self._next_replacement_at, replace_at)
        return True

    def _is_named_and_may_rejoin(self, node: str, names: list[str]) -> bool:
        """Return whether an absent node is listed in a policy's `names` and may rejoin. Such a node
        keeps its replica.
        """
        nodes = self._nodes
        # If this controller does not know the node's name, assume that the policy lists the node.
        is_named = nodes.name_of(node) == node or nodes.matches_any_name(node, names)
        return bool(names) and is_named and not self.succession.is_gone(node)

    def _choose_replicas(
        self,
        queue: Queue,
        spec: ReplicaSpec,
        leader: str,
        present: list[str],
        members: list[str],
        loads: Loads,
    ) -> list[str]:
        """Return the nodes that should have replicas, leader first.

        Existing replicas are preferred, including those on briefly absent nodes.
        """
        if spec.names:
            named = [node for node in members if self._nodes.matches_any_name(node, spec.names)]
            # An absent node that the policy names is not replaced.
            named += [node for node in present if node not in members]
            return [leader, *[node for node in named if node != leader]]
        kept = [leader, *[node for node in present if node != leader and node in members]]
        kept += [node for node in present if node not in kept]
        free = [node for node in members if node not in kept]
        count = spec.count or len(kept) + len(free)
        while free and len(kept) < count:
            chosen = min([self._rank(queue, node, kept, loads) for node in free])[-1]
            free.remove(chosen)
            kept.append(chosen)
            loads.replicas.add(queue, chosen, 1)
        return kept[:count]

    def _rank(
        self, queue: Queue, node: str, replicas: list[str], loads: Loads
    ) -> tuple[int, bool, bool, int, int, str]:
        """Return the sort key of a candidate for a queue's next replica. The lowest wins."""
        return (
            self.zones.count_neighbours(node, replicas),
            self.is_low_on_disk(node),
            node in self._nodes.recently_slow,
            loads.replicas.like(queue).get(node, 0),
            loads.leaders.like(queue).get(node, 0),
            node,
        )

    def _fill_with_absent(
        self, spec: ReplicaSpec, chosen: list[str], before: list[str]
    ) -> list[str]:
        """Return `chosen` extended with absent nodes up to the configured replica count. Nodes in
        `before` are preferred.
        """
        if 0 < spec.count <= len(chosen):
            return chosen
        nodes = self._nodes
        absent = nodes.absent_nodes()
        filled = list(chosen)
        for node in [*[each for each in before if each in absent], *absent]:
            if spec.names and not nodes.matches_any_name(node, spec.names):
                continue
            # Skip duplicate names, because a node whose disk was replaced has two ids with the same
            # name.
            if all(nodes.name_of(node) != nodes.name_of(each) for each in filled):
                filled.append(node)
        return filled[: spec.count] if spec.count > 0 else filled
