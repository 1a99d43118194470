"""Adapters that expose the broker's definitions and callbacks to the cluster logic."""

from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.control_channel import ControlMessage
from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import Change, Definitions, LogEntry
from amqbroker.cluster.peer_messages import PeerMessages
from amqbroker.cluster.ticks import review_absences
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply import KINDS_IN_DEPENDENCY_ORDER, apply_definition, is_shared
from amqbroker.core.definitions.apply_config import bootstrap_cluster
from amqbroker.core.definitions.policy_changes import as_one_change
from amqbroker.core.recovery.orphans import drop_orphans, move_orphans_to_lost_and_found
from amqbroker.core.topology.deletions import resume_deletions
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import CONTROLLER_CHANGED
from amqbroker.exchanges.base import Table
from amqbroker.queues.replication.placement import read_placement
from amqbroker.queues.rules.settings import read_settings
from amqbroker.queues.types import QueueType, type_of
from amqbroker.sessions.remote import remote_sessions
from amqbroker.store.format.features import STREAMS
from amqbroker.store.journal.local_records import write_local_record
from amqbroker.wire.tables import (
    checked_value_end,
    container_end,
    decode_checked_value,
    decode_table,
)

# The name of the placement field in a queue definition.
PLACEMENT_FIELD: Final = b"mirrors"
# The first bytes of definition keys, and the rank of each in the order of dependencies.
BINDING: Final = encoding.BINDING_KIND[0]
EXCHANGE: Final = encoding.EXCHANGE_KIND[0]
QUEUE: Final = encoding.QUEUE_KIND[0]
DEPENDENCY_ORDER: Final = {kind[0]: rank for rank, kind in enumerate(KINDS_IN_DEPENDENCY_ORDER)}
# A queue id is the controller's epoch shifted left by this many bits, plus a counter. Two
# controllers therefore never assign the same id.
QUEUE_ID_EPOCH_SHIFT: Final = 32
# Storing this many pending changes counts as one step of a turn's budget (pace.py).
PENDING_CHANGES_PER_STEP: Final = 4


@final
class BrokerDefinitions(Definitions):
    """The definitions of a running broker."""

    # Set by `join`, because the components are created after this object.
    components: ClusterComponents

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    @override
    def apply(self, changes: list[Change]) -> None:
        """Apply replicated definition changes."""
        self._apply(changes, from_snapshot=False)

    def _apply(self, changes: list[Change], *, from_snapshot: bool) -> None:
        journal = self._broker.journal
        # Recovery may have skipped a stored binding, because one of its ends was missing.
        skips_bindings = from_snapshot and not self.components.queue_changes.awaits_first_snapshot
        journal.begin_remote_changes()
        with as_one_change(self._broker, self._vhosts_with_several_policies(changes)):
            for change in changes:
                if skips_bindings and self._is_stored_binding(change):
                    continue
                self.components.nodes.pace.spend(1)
                apply_definition(
                    self._broker, change.key, change.value, change.is_transient, from_snapshot
                )
                if not self.is_committed:
                    journal.record_definition_change(change.key)
        journal.end_remote_changes()

    def _vhosts_with_several_policies(self, changes: list[Change]) -> list[VirtualHost]:
        counts: dict[str, int] = {}
        for change in changes:
            if change.key[:1] in (encoding.POLICY_KIND, encoding.OPERATOR_POLICY_KIND):
                name = encoding.KeyReader(change.key).name()
                counts[name] = counts.get(name, 0) + 1
        vhosts = self._broker.vhosts
        return [vhosts[name] for name, count in counts.items() if count > 1 and name in vhosts]

    def _is_stored_binding(self, change: Change) -> bool:
        journal = self._broker.journal
        is_binding = change.key[0] == BINDING and change.value is not None
        is_durable = not (change.is_transient or journal.broken)
        return is_binding and is_durable and change.key in journal.definitions

    @override
    def choose_early_changes(self, snapshot: list[Change]) -> list[Change]:
        """Return the changed definitions of known queues. A starting node has no clients to delay,
        and takes its first snapshot in one turn.
        """
        if self.components.queue_changes.awaits_first_snapshot:
            return []
        stored = self._broker.journal.definitions
        return [
            change
            for change in snapshot
            if change.key[0] == QUEUE and stored.get(change.key, change.value) != change.value
        ]

    @override
    def apply_early(self, changes: list[Change]) -> None:
        """Apply those of the changes that give a replicated queue a leader on another node.

        Such a placement depends on no other definition, whereas a leader needs the policies.
        """
        self._apply([each for each in changes if self._is_led_elsewhere(each)], from_snapshot=True)
        self.components.failover.follow_new_leaders()

    def _is_led_elsewhere(self, change: Change) -> bool:
        value = change.value
        if value is None or _find_field(value, 0, PLACEMENT_FIELD) < 0:
            return False
        queue = self._broker.queues_by_id.get(_integer_field(value, 0, b"id"))
        if queue is None or queue.vhost is None or queue.placement is None:
            return False
        # A forced recovery may have given the id to another queue.
        if change.key != encoding.queue_key(queue.vhost.name, queue.name):
            return False
        return (
            decode_checked_value(value, _find_field(value, 0, b"leader")) != self.components.node_id
        )

    @override
    def replace(self, changes: list[Change]) -> None:
        """Replace all definitions with a snapshot."""
        self.components.uncommitted_changes.may_be_undone = True
        snapshot = {change.key: change for change in changes}
        self._apply_difference(snapshot)
        # Removing its obsolete bindings may have auto-deleted an exchange that the snapshot has.
        if self._exchange_is_missing(changes):
            self._apply_difference(snapshot)
        drop_orphans(self._broker)
        self.components.queue_changes.awaits_first_snapshot = False

    def _exchange_is_missing(self, changes: list[Change]) -> bool:
        for change in changes:
            if change.key[0] == EXCHANGE:
                reader = encoding.KeyReader(change.key)
                vhost = self._broker.vhosts.get(reader.name())
                if vhost is not None and reader.name() not in vhost.exchanges:
                    return True
        return False

    def _apply_difference(self, snapshot: dict[bytes, Change]) -> None:
        stored = self._broker.journal.definitions
        transient = {change.key: change.value for change in self._transient_changes()}
        removed = [
            Change(key, None, False)
            for key in stored
            if key not in snapshot and key not in transient and is_shared(key)
        ]
        removed += [Change(key, None, True) for key in transient if key not in snapshot]
        removed.sort(key=_dependency_order, reverse=True)
        # Replacing a queue or exchange removes its bindings, so each binding is checked only
        # after that.
        updated = [
            change
            for key, change in snapshot.items()
            if key[0] == BINDING or transient.get(key, stored.get(key)) != change.value
        ]
        updated.sort(key=_dependency_order)
        self._apply(removed + updated, from_snapshot=True)

    @override
    def on_pending(self, changes: list[Change], is_snapshot: bool) -> None:
        """Stop mirroring from any queue leader that the pending `changes` will replace, and prepare
        the data directory for any stream that they define.
        """
        mirrored = self.components.mirrored_queues
        self.components.nodes.pace.spend(len(changes) // PENDING_CHANGES_PER_STEP)
        if is_snapshot:
            mirrored.forget_pending_terms()
        for change in changes:
            value = change.value
            if change.key[0] != QUEUE or value is None:
                continue
            placement = _find_field(value, 0, PLACEMENT_FIELD)
            if placement < 0:
                continue
            queue = self._broker.queues_by_id.get(_integer_field(value, 0, b"id"))
            if (_type_in(value) if queue is None else queue.type).retains_messages:
                self._broker.journal.require_feature(STREAMS)
            if queue is not None:
                mirrored.note_pending_term(queue.id, _integer_field(value, placement + 1, b"term"))

    @override
    def snapshot(self) -> list[Change]:
        """Return all definitions, durable and transient."""
        by_kind: list[list[Change]] = [[] for _ in DEPENDENCY_ORDER]
        for key, value in self._broker.journal.definitions.items():
            if is_shared(key):
                by_kind[DEPENDENCY_ORDER[key[0]]].append(Change(key, value, False))
        for change in self._transient_changes():
            by_kind[_dependency_order(change)].append(change)
        found: list[Change] = []
        for changes in by_kind:
            found.extend(changes)
        return found

    @override
    def offer(self, pending: list[LogEntry], heir: str, unseen: list[str]) -> list[Change]:
        newest = {change.key: change for change in self._transient_changes()}
        for entry in pending:
            if entry.is_snapshot:
                newest.clear()
            newest.update({change.key: change for change in entry.decode()})
        return [change for change in newest.values() if _is_inheritable(change, heir, unseen)]

    @override
    def adopt(self, offer: list[Change]) -> None:
        known = {change.key for change in self.snapshot()} if offer else set()
        missing = [change for change in offer if change.key not in known]
        self._apply(sorted(missing, key=_dependency_order), from_snapshot=True)

    def _transient_changes(self) -> list[Change]:
        vhosts = self._broker.vhosts.values()
        return [change for vhost in vhosts for change in _transient_definitions(vhost)]

    @override
    def checksum(self) -> int:
        return self._broker.journal.health.definitions_checksum

    @override
    def write_local_record(self, name: str, value: bytes | None, *, can_wait: bool = False) -> i64:
        """Write or delete a node-local record, which is not replicated."""
        return write_local_record(self._broker.journal, name, value, can_wait=can_wait)


@final
class BrokerHost(ClusterHost):
    """Passes cluster events on to the broker."""

    # Set by `join`, because the components are created after this object.
    components: ClusterComponents
    messages: PeerMessages

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    @override
    def log(self, level: int, text: str) -> None:
        self._broker.log(level, text)

    @override
    def take_changes(self) -> list[Change]:
        journal = self._broker.journal
        recorded = journal.definitions_to_replicate
        journal.definitions_to_replicate = []
        return [Change(key, value, is_transient) for key, value, is_transient in recorded]

    @override
    def set_change_recording(self, is_controller: bool) -> None:
        self._broker.journal.collect_definitions(is_controller)
        if is_controller:
            move_orphans_to_lost_and_found(self._broker)
            resume_deletions(self._broker)

    @override
    def changes_abandoned(self, first: i64) -> None:
        last = self._broker.journal.position
        self.components.uncommitted_changes.abandon(first, last, CONTROLLER_CHANGED)

    @override
    def member_left(self, member_id: str) -> None:
        """Delete the transient queues that the departed member led."""
        self.components.deletions.delete_transient_queues_of(member_id)

    @override
    def review_absences(self, *, is_removed: bool) -> None:
        if is_removed:
            self.components.fates.on_removal()
        review_absences(self._broker, self.components)

    @override
    def received(self, member_id: str, kind: int, body: bytes) -> None:
        self.messages.received(member_id, kind, body)

    @override
    def definitions_applied(self) -> None:
        self.components.failover.definitions_applied(
            self.components.cluster.commits.log.applied_up_to()
        )
        self.retry_waiting_commands()

    @override
    def members_changed(self) -> None:
        self.components.placements.nodes_changed()
        self.components.mirrored_queues.members_changed()
        self.components.statuses.apply()
        self.components.new_leader.serve_ready_queues()

    @override
    def register_changed(self) -> None:
        self.components.laggards.register_changed()

    @override
    def membership_interrupted(self) -> None:
        """Mark all local messages as redelivered.

        While this node was not a member, other nodes may have nacked the publishes of these
        messages, and the publishers may have sent them again.
        """
        is_doubtful = self.components.departure.may_have_nacked_messages()
        for queue in self._broker.queues_by_id.values():
            if queue.is_served() and (is_doubtful or queue.placement is not None):
                for line in queue.lines():
                    line.mark_all_redelivered()

    @override
    def confirmed_up_to(self) -> i64:
        return self.components.queue_leaders.confirmed_up_to()

    @override
    def resend_requests(self) -> None:
        """Resend all unanswered requests to the new controller.

        If this node is the new controller, first delete the transient queues of nodes that failed
        along with the previous controller.
        """
        if self.components.is_controller():
            leaders = {queue.leader: True for queue in self._broker.queues_by_id.values()}
            for node in leaders:
                if not self.components.is_member(node):
                    self.member_left(node)
        self.components.deletions.resend_requests()
        self.retry_waiting_commands()

    @override
    def bootstrap_cluster(self) -> None:
        bootstrap_cluster(
            self._broker, self.components.node_id, self.components.nodes.election.cluster_id
        )
        self.components.node_loads.invalidate()

    @override
    def became_controller(self, epoch: int) -> None:
        """Take over placement decisions, and start a range of queue ids unique to this epoch."""
        self._broker.next_queue_id = epoch << QUEUE_ID_EPOCH_SHIFT
        self.components.placements.became_controller()
        self.components.handovers.became_controller()
        self.components.rebalancer.forget_moves()

    @override
    def prepare_connection(self, member_id: str) -> bool:
        """Do the next part of the work that precedes a handshake. Return whether all is done."""
        components = self.components
        components.fates.report_seen_position(member_id)
        # The proxies of the previous connection must be closed before new sessions open.
        return (
            member_id not in components.sessions.lost_proxies
            and components.failover.prepare_connection(member_id)
        )

    @override
    def connection_established(self, member_id: str) -> None:
        """Resend status, claims and unacknowledged publishes after a connection is established."""
        components = self.components
        connection = components.nodes.connections[member_id]
        components.placements.zones.connection_established(member_id)
        components.statuses.send_to(connection)
        components.replica_states.send_to(connection)
        components.slow_disks.send_to(connection)
        components.lost_writes.remind(connection)
        components.upkeep.connection_established()
        components.departure.connection_established(member_id)
        components.new_leader.handover_states.forget_unknown_queues()
        components.new_leader.connection_changed(member_id)
        components.sessions.lost_deliveries.connection_established(member_id)
        components.fates.connection_established(member_id)
        components.failover.connection_established(member_id)
        components.claims.connection_established(member_id)
        packer = Packer()
        components.cluster.commits.log.applied_up_to().pack(packer)
        connection.send(protocol.CLAIMS_COMPLETE, packer.take())
        components.forwarding.resend(member_id)
        components.placements.nodes_changed()
        self.retry_waiting_commands()

    @override
    def connection_lost(self, member_id: str) -> None:
        """Notify all components that the connection to `member_id` is lost."""
        components = self.components
        components.fates.connection_lost(components.nodes.lost_connections[-1])
        components.forwarding.connection_lost(member_id)
        components.commit_checks.connection_lost(member_id)
        components.upkeep.connection_lost()
        components.departure.connection_lost(member_id)
        components.mirrored_queues.connection_lost(member_id)
        components.replica_states.connection_lost(member_id)
        components.repairs.connection_lost()
        components.claims.connection_lost(member_id)
        components.new_leader.connection_changed(member_id)
        components.sessions.connection_lost(member_id)
        components.failover.end_handshake(member_id)
        components.statuses.update(member_id, None)
        components.slow_disks.connection_lost(member_id)
        components.laggards.meter.track_members()
        components.control.messages.append(ControlMessage(member_id, protocol.CONNECTION_LOST, b""))
        # Retry waiting commands, because another node may have become the controller.
        self.retry_waiting_commands()

    @override
    def retry_waiting_commands(self) -> None:
        remote_sessions.retry_waiting_commands(self._broker)

    @override
    def set_data_aside(self, reason: str) -> None:
        self.components.repairs.set_aside(reason)

    @override
    def is_setting_data_aside(self) -> bool:
        return self._broker.context.damage.set_aside_reason != ""

    @override
    def set_wall_time(self, wall_s: float) -> None:
        self._broker.context.wall_clock.offset += wall_s - self.wall_time()

    @override
    def wall_time(self) -> float:
        return self._broker.wall_ms() / 1000


def _dependency_order(change: Change) -> int:
    return DEPENDENCY_ORDER[change.key[0]]


def _is_inheritable(change: Change, heir: str, unseen: list[str]) -> bool:
    if not change.is_transient or change.value is None:
        return False
    if change.key[0] != QUEUE:
        return True
    table: Table = dict(decode_table(change.value, 0))
    leader = str(table.get("leader", ""))
    placement = read_placement(leader, table.get(PLACEMENT_FIELD.decode()))
    if placement is None:
        return leader != heir and leader not in unseen
    return not any(node in unseen for node in placement.in_sync)


def _find_field(value: bytes, table: i64, name: bytes) -> i64:
    """Return the offset of a field's value in the encoded table at offset `table`, or -1.

    Decoding the whole definition would take many times as long.
    """
    end = container_end(value, table, len(value), 0)
    offset = table + 4
    while offset < end:
        size: i64 = value[offset]
        name_end = offset + 1 + size
        if size == len(name) and value[offset + 1 : name_end] == name:
            return name_end
        offset = checked_value_end(value, name_end)
    return -1


def _integer_field(value: bytes, table: i64, name: bytes) -> int:
    offset = _find_field(value, table, name)
    assert offset >= 0, name
    number = decode_checked_value(value, offset)
    assert isinstance(number, int), number
    return number


def _type_in(value: bytes) -> QueueType:
    """Return the type of the queue that a definition describes."""
    table: Table = dict(decode_table(value, 0))
    return type_of(read_settings(table).arguments)


def _transient_definitions(vhost: VirtualHost) -> list[Change]:
    """Return the transient definitions of a virtual host."""
    found: list[Change] = []
    for queue in vhost.queues.values():
        if not queue.durable:
            key = encoding.queue_key(vhost.name, queue.name)
            found.append(Change(key, encoding.queue_value(queue), True))
    for exchange in vhost.exchanges.values():
        if not exchange.durable:
            key = encoding.exchange_key(vhost.name, exchange.name)
            found.append(Change(key, encoding.exchange_value(exchange), True))
        for binding in exchange.bindings():
            if not vhost.is_durable(exchange, binding.destination):
                key = encoding.binding_key(vhost.name, exchange.name, binding)
                found.append(Change(key, b"\0\0\0\0", True))
    return found
