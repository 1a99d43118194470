"""The commit protocol for definition changes.

The controller sends each change to the log (log.py) of every member, and tracks which versions each
member has stored and applied. It commits a version once all in-sync members have stored it,
apart from demoted ones (membership/demotions.py). A restart discards transient definitions, so a
change to those alone counts as stored as soon as the changes before it are.

Many changes are committed and applied in *installments*, one per turn.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import (
    NONE,
    Change,
    DefinitionLog,
    LogEntry,
    Version,
    are_transient,
    read_version,
)
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.store.journal.journal import Journal

# The size of the changes that count as one step of a turn's budget (pace.py): about one placement.
CHANGE_BYTES_PER_STEP: Final = 256


@final
class MemberProgress:
    """One member's replication progress: the latest definitions versions sent to, stored by and
    applied by the member.
    """

    def __init__(self, stored: Version, applied: Version) -> None:
        self.stored_version = stored
        self.applied_version = applied
        self.sent_version = NONE


@final
class ControllerState:
    """The controller's replication state for one epoch."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.members: dict[str, MemberProgress] = {}
        # The newest version that has been announced as committed.
        self.committed_version = NONE
        # (version, journal position) of each change that some member has not applied yet.
        self.unapplied_changes: deque[tuple[Version, int]] = deque()
        # Whether the next commit waits for a later turn, because the last was only an installment.
        self.has_backlog = False

    def newest_committable_version(self, in_sync: Iterable[str]) -> Version:
        """Return the newest version that all in-sync members have stored."""
        found: Version | None = None
        for member in in_sync:
            progress = self.members.get(member)
            if progress is None or progress.stored_version.epoch != self.epoch:
                return self.committed_version
            if found is None or progress.stored_version.is_before(found):
                found = progress.stored_version
        return (
            self.committed_version
            if found is None or found.is_before(self.committed_version)
            else found
        )

    def drop_applied(self, in_sync: Iterable[str]) -> None:
        """Stop waiting for the changes that all in-sync members have applied."""
        applied: Version | None = None
        for member in in_sync:
            progress = self.members.get(member)
            if progress is None or progress.applied_version.epoch != self.epoch:
                # The member is in another epoch, so it may have applied another controller's
                # changes.
                return
            if applied is None or progress.applied_version.is_before(applied):
                applied = progress.applied_version
        while (
            applied is not None
            and self.unapplied_changes
            and not applied.is_before(self.unapplied_changes[0][0])
        ):
            self.unapplied_changes.popleft()

    def applied_up_to(self) -> i64:
        """Return the journal position up to which all members have applied all definition changes,
        or -1 if no change is outstanding.
        """
        return self.unapplied_changes[0][1] - 1 if self.unapplied_changes else -1


@final
class CommitProtocol:
    """Runs the commit protocol on one node, as the controller or as a follower."""

    def __init__(
        self, nodes: Nodes, log: DefinitionLog, journal: Journal, host: ClusterHost
    ) -> None:
        self._nodes = nodes
        self._journal = journal
        self._host = host
        self.log = log
        # Set only while this node is the controller.
        self.controller: ControllerState | None = None
        # (journal position, version) of each version that is being written to the local disk.
        self._versions_being_stored: deque[tuple[int, Version]] = deque()
        # The newest version on the local disk, or NONE while this node needs a snapshot.
        self.stored_version = NONE

    # Role changes after an election.

    def become_follower(self) -> None:
        """Become a follower of a new controller."""
        before, self.controller = self.controller, None
        self._nodes.is_controller = False
        self._nodes.is_ready = False
        if before is None:
            return
        unreplicated = self._host.take_changes()
        self._host.set_change_recording(False)
        if unreplicated:
            # No other node has these changes, so they must be rolled back.
            self.log.mark_diverged(before.committed_version)
            self.stored_version = NONE
            self._versions_being_stored.clear()
        if before.unapplied_changes or unreplicated:
            first = (
                before.unapplied_changes[0][1]
                if before.unapplied_changes
                else int(self._journal.position)
            )
            self._host.changes_abandoned(first)

    def become_controller(self, epoch: int, *, is_alone: bool) -> bool:
        """Become the controller, and return whether doing so founded a new cluster."""
        position = int(self._journal.position)
        unreplicated: list[Change] = []
        if self.controller is not None:
            assert self.controller.epoch < epoch, "the epoch did not increase"
            unreplicated = self._host.take_changes()
            if self.controller.unapplied_changes:
                # Some changes from this node's previous epoch are not yet applied on all members.
                position = self.controller.unapplied_changes[0][1]
        self.controller = ControllerState(epoch)
        self._nodes.is_controller = True
        has_founded = is_alone and self.log.newest_version.is_same(NONE)
        if has_founded:
            self._host.bootstrap_cluster()
        self.log.begin_epoch(epoch)
        self._host.became_controller(epoch)
        self._host.set_change_recording(True)
        self._await_stored(self._journal.position, self.log.newest_version)
        self.controller.unapplied_changes.append((self.log.newest_version, position))
        self._nodes.is_ready = True
        if unreplicated:
            self._replicate_entry(self.log.log_applied_changes(unreplicated))
        self._host.definitions_applied()
        return has_founded

    # Controller side.

    def propose(self, changes: list[Change]) -> None:
        """Replicate `changes` without applying them yet. Every node, including the controller,
        applies them after the commit.
        """
        if self.controller is not None:
            self.replicate_changes()
            self._replicate_entry(self.log.propose(changes))

    def replicate_changes(self) -> None:
        """Replicate the changes that the controller has applied locally since the last call."""
        changes = [] if self.controller is None else self._host.take_changes()
        if changes:
            self._replicate_entry(self.log.log_applied_changes(changes), are_transient(changes))

    def _replicate_entry(self, entry: LogEntry, is_transient: bool = False) -> None:
        assert self.controller is not None
        position = int(self._journal.position)
        self.controller.unapplied_changes.append((entry.version, position))
        # The end of a turn reports it: a commit must not precede the change.
        self._versions_being_stored.append((0 if is_transient else position, entry.version))
        for connection in self._nodes.connections.values():
            if not is_transient and connection.id in self.controller.members:
                connection.expected_position = position
            self._send_missing_changes(connection)
        self._journal.advance_position()

    def _send_missing_changes(self, connection: PeerLink) -> None:
        """Send a member the definition changes that it is missing."""
        # If a snapshot is sent, its version must cover the changes made so far in this turn.
        self.replicate_changes()
        controller = self.controller
        progress = None if controller is None else controller.members.get(connection.id)
        if controller is None or progress is None or not connection.handshake_done:
            return
        known = (
            progress.sent_version
            if progress.stored_version.is_before(progress.sent_version)
            else progress.stored_version
        )
        size = 0
        for before, entry in self.log.entries_since(known):
            if size >= self._nodes.pace.steps_per_turn * CHANGE_BYTES_PER_STEP:
                size = 0
                _end_installment(connection, controller, progress, before)
            size += len(entry.changes)
            if entry.is_snapshot:
                self._nodes.pace.spend(size // CHANGE_BYTES_PER_STEP)
            packer = Packer()
            before.pack(packer)
            entry.version.pack(packer)
            packer.number(1 if entry.is_snapshot else 0)
            packer.blob_size(entry.changes)
            head = packer.take()
            out = connection.begin(protocol.CHANGE, len(head) + len(entry.changes))
            out.write(head)
            out.write(entry.changes)
        progress.sent_version = self.log.newest_version
        if not controller.committed_version.is_same(progress.applied_version):
            _send_version(connection, protocol.COMMITTED, controller.committed_version)

    def on_handshake(self, connection: PeerLink, stored: Version, applied: Version) -> None:
        """Bring a newly connected node up to date, if this node is the controller."""
        if self.controller is not None:
            self.controller.members[connection.id] = MemberProgress(stored, applied)
            self._send_missing_changes(connection)
            if self.controller.committed_version.is_same(applied):
                # The node is up to date, but waits for a COMMITTED message before it serves
                # clients.
                _send_version(connection, protocol.COMMITTED, applied)

    def connection_lost(self, node: str) -> None:
        """Forget the replication progress of a disconnected node."""
        if self.controller is not None:
            self.controller.members.pop(node, None)

    def admissible_nodes(self) -> dict[str, Member]:
        """Return the nodes that can be admitted as members.

        A node qualifies if it has stored all definition changes and applied all committed changes.
        """
        found: dict[str, Member] = {}
        controller = self.controller
        if controller is not None:
            for node, progress in controller.members.items():
                neighbour = self._nodes.election.neighbours.get(node)
                has_all = progress.stored_version.is_same(self.log.newest_version)
                has_all = has_all and not progress.applied_version.is_before(
                    controller.committed_version
                )
                if neighbour is not None and has_all:
                    found[node] = neighbour.member
        return found

    def report_progress(self) -> None:
        """Tell the election which members may be reinstated, or may succeed this controller."""
        controller, demotions = self.controller, self._nodes.election.demotions
        if controller is None:
            return
        demotions.is_idle = not (
            controller.unapplied_changes or self._journal.definitions_to_replicate
        )
        demotions.up_to_date = [
            node
            for node, progress in controller.members.items()
            if progress.stored_version.epoch == controller.epoch
            and not progress.stored_version.is_before(controller.committed_version)
        ]

    def on_stored(self, connection: PeerLink, unpacker: Unpacker) -> None:
        """Record the version that a member has stored."""
        controller = self.controller
        progress = None if controller is None else controller.members.get(connection.id)
        if controller is None or progress is None:
            return
        progress.stored_version = read_version(unpacker)
        if progress.stored_version.epoch != controller.epoch:
            # The member rejected the change and needs a snapshot.
            progress.sent_version = progress.stored_version
            self._send_missing_changes(connection)
        self.commit()

    def on_applied(self, connection: PeerLink, unpacker: Unpacker) -> None:
        """Record the version that a member has applied."""
        controller = self.controller
        progress = None if controller is None else controller.members.get(connection.id)
        if progress is not None:
            progress.applied_version = read_version(unpacker)
            self.commit()

    def commit(self) -> None:
        """Commit the newest version that all in-sync members have stored, and announce it."""
        # Log this turn's deletions first, so that committing an earlier pending change cannot
        # recreate a deleted definition.
        self.replicate_changes()
        controller, in_sync = self.controller, self._nodes.election.in_sync
        if controller is None or in_sync is None or controller.has_backlog:
            return
        election, committed = self._nodes.election, controller.committed_version
        if election.register is not None and election.register.has_witness():
            awaited = in_sync.all_nodes() - election.demotions.exempt
            committed = controller.newest_committable_version(awaited)
        assert not committed.is_before(controller.committed_version), (
            "the committed version decreased"
        )
        if controller.committed_version.is_before(committed):
            stored, committed = committed, self._installment_end(committed)
            if committed.is_before(stored):
                controller.has_backlog = True
                self._nodes.pace.postpone()
            controller.committed_version = committed
            for connection in self._nodes.connections.values():
                _send_version(connection, protocol.COMMITTED, committed)
            if self.log.commit(committed):
                self._host.definitions_applied()
            own = controller.members.get(self._nodes.own_id)
            if own is not None:
                own.applied_version = self.log.applied_up_to()
        controller.drop_applied(in_sync.all_nodes())

    def resume(self) -> None:
        """Commit the next installment, if an earlier turn has left one."""
        controller = self.controller
        if controller is not None and controller.has_backlog and self._nodes.pace.is_behind:
            controller.has_backlog = False
            self.commit()

    def _installment_end(self, version: Version) -> Version:
        steps = self._nodes.pace.steps_per_turn
        return self.log.installment_end(version, steps * CHANGE_BYTES_PER_STEP)

    def applied_up_to(self) -> i64:
        """Return the journal position up to which all members have applied this controller's
        changes, or -1 if no change is outstanding.
        """
        return -1 if self.controller is None else self.controller.applied_up_to()

    # Follower side.

    def on_change(self, connection: PeerLink, unpacker: Unpacker) -> None:
        """Store a change from the controller as pending."""
        if connection.id != self._nodes.followed_controller or self.controller is not None:
            return
        before, version = read_version(unpacker), read_version(unpacker)
        if version.epoch != self._nodes.epoch:
            self._nodes.election.request_register_read()
            return
        is_snapshot = unpacker.number() == 1
        position = self.log.append(before, LogEntry(version, unpacker.blob(), is_snapshot))
        if position < 0:
            # The change is a duplicate or follows a gap. Report this node's newest version to the
            # controller once that version is on disk.
            position = self._versions_being_stored[-1][0] if self._versions_being_stored else 0
        self._await_stored(position, self.log.known_version())

    def on_committed(self, connection: PeerLink, unpacker: Unpacker) -> bool:
        """Apply the changes up to the committed version, or the next installment of them.

        Return False if the message must be processed again in a later turn. The controller's later
        messages must then wait too, because they may depend on the changes.
        """
        version, epoch = read_version(unpacker), self._nodes.epoch
        if connection.id != self._nodes.followed_controller or version.epoch != epoch:
            return True
        if self.log.newest_version.epoch != epoch:
            # Pending changes from an earlier controller may have been abandoned.
            return True
        pace = self._nodes.pace
        # Storing a snapshot may have taken all of this turn.
        if pace.needs_rest() and not self.log.is_complete():
            return False
        if self.log.prepare_snapshot(version, pace.steps_per_turn):
            return False
        end = self._installment_end(version)
        if self.log.commit(end):
            self._host.definitions_applied()
        if end.is_before(version):
            return False
        _send_version(connection, protocol.APPLIED, self.log.applied_version)
        if (
            not self._nodes.is_ready
            and self.log.applied_version.epoch == epoch
            and self.log.is_complete()
        ):
            self._nodes.is_ready = True
            self._host.resend_requests()
        return True

    # Local storage, in both roles.

    def _await_stored(self, position: i64, version: Version) -> None:
        self._versions_being_stored.append((int(position), version))
        self.report_stored()

    def has_stored_all_definitions(self) -> bool:
        """Return whether all definitions known to this node are on its disk."""
        return not self._versions_being_stored

    def report_stored(self) -> None:
        """Report newly stored versions to the controller."""
        version: Version | None = None
        while (
            self._versions_being_stored
            and self._versions_being_stored[0][0] <= self._journal.synced_position
        ):
            version = self._versions_being_stored.popleft()[1]
        if version is None:
            return
        self.stored_version = version
        controller = self.controller
        if controller is None:
            connection = self._nodes.connections.get(self._nodes.followed_controller)
            if connection is not None:
                _send_version(connection, protocol.STORED, version)
            return
        own = controller.members.get(self._nodes.own_id)
        if own is None:
            controller.members[self._nodes.own_id] = MemberProgress(
                version, self.log.applied_up_to()
            )
        else:
            own.stored_version = version
            own.applied_version = self.log.applied_up_to()
        self.commit()


def _end_installment(
    connection: PeerLink, controller: ControllerState, progress: MemberProgress, version: Version
) -> None:
    """Let a member that has missed many changes apply those up to `version` in one turn."""
    # A member's first COMMITTED in an epoch tells it that it is up to date.
    is_following = progress.applied_version.epoch == controller.epoch
    if is_following and version.is_before(controller.committed_version):
        _send_version(connection, protocol.COMMITTED, version)
    connection.split_packet()


def _send_version(connection: PeerLink, kind: int, version: Version) -> None:
    packer = Packer()
    version.pack(packer)
    connection.send(kind, packer.take())
