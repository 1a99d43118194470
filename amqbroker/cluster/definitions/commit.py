"""How a change of definitions is committed: by the controller, once all members in sync have it.

Each member has a log (log.py). The controller sends changes to all of them, and knows from their
answers which versions they have stored and applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import final

from mypy_extensions import i64

from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import (
    NONE,
    Change,
    DefinitionLog,
    Pending,
    Version,
    read_version,
)
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from amqbroker.store.journal import Journal


@final
class Progress:
    """The versions that one member has stored and applied, and the one that it was sent last."""

    def __init__(self, stored: Version, applied: Version) -> None:
        self.stored = stored
        self.applied = applied
        self.sent = NONE


@final
class Controller:
    """The controller's knowledge of the versions that all members have, in one epoch."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.members: dict[str, Progress] = {}
        # The newest committed version, as all members were told.
        self.committed = NONE
        # Changes that not all members have applied yet, each with our journal position.
        self.waiting: deque[tuple[Version, int]] = deque()

    def newest_committed(self, in_sync: Iterable[str]) -> Version:
        """The newest version that all members in sync have stored."""
        found: Version | None = None
        for member in in_sync:
            progress = self.members.get(member)
            if progress is None or progress.stored.epoch != self.epoch:
                return self.committed
            if found is None or progress.stored.is_before(found):
                found = progress.stored
        return self.committed if found is None or found.is_before(self.committed) else found

    def answer(self, in_sync: Iterable[str]) -> None:
        """Forget the changes that all members in sync have applied."""
        applied: Version | None = None
        for member in in_sync:
            progress = self.members.get(member)
            if progress is None or progress.applied.epoch != self.epoch:
                # It does not follow this controller: what it has applied may be another's.
                return
            if applied is None or progress.applied.is_before(applied):
                applied = progress.applied
        while applied is not None and self.waiting and not applied.is_before(self.waiting[0][0]):
            self.waiting.popleft()

    def applied_up_to(self) -> i64:
        """The position up to which all members have applied all changes; -1 for no limit."""
        return self.waiting[0][1] - 1 if self.waiting else -1


@final
class Commits:
    """One node's part: as the controller, or as a member that follows it."""

    def __init__(
        self, nodes: Nodes, log: DefinitionLog, journal: Journal, surroundings: ClusterHost
    ) -> None:
        self._nodes = nodes
        self._journal = journal
        self._surroundings = surroundings
        self.log = log
        # Set while this node is the controller.
        self.controller: Controller | None = None
        # Versions that are on this node's disk once the journal is at this position.
        self._storing: deque[tuple[int, Version]] = deque()
        # The newest that is; none as long as this node needs all definitions.
        self.stored = NONE

    # The change of controllers.

    def follow(self) -> None:
        """Another node is the controller."""
        before, self.controller = self.controller, None
        self._nodes.is_controller = False
        self._nodes.is_ready = False
        if before is None:
            return
        unshared = self._surroundings.take_changes()
        self._surroundings.share_changes(False)
        if unshared:
            # Nobody else knows of these: they come to nothing.
            self.log.spoil()
            self.stored = NONE
            self._storing.clear()
        if before.waiting or unshared:
            first = before.waiting[0][1] if before.waiting else int(self._journal.position)
            self._surroundings.changes_given_up(first)

    def begin(self, epoch: int, *, is_alone: bool) -> bool:
        """Become the controller; whether this node has founded the cluster, being its only
        member."""
        position = int(self._journal.position)
        unshared: list[Change] = []
        if self.controller is not None:
            assert self.controller.epoch < epoch, "an epoch came back"
            unshared = self._surroundings.take_changes()
            if self.controller.waiting:
                # Not all members have applied the changes of its epoch before.
                position = self.controller.waiting[0][1]
        self.controller = Controller(epoch)
        self._nodes.is_controller = True
        has_founded = is_alone and self.log.newest.is_same(NONE)
        if has_founded:
            self._surroundings.found_cluster()
        self.log.begin_epoch(epoch)
        self._surroundings.became_controller(epoch)
        self._surroundings.share_changes(True)
        self._stores(self._journal.position, self.log.newest)
        self.controller.waiting.append((self.log.newest, position))
        self._nodes.is_ready = True
        if unshared:
            self._announce(self.log.changed(unshared))
        self._surroundings.applied()
        return has_founded

    # The controller.

    def plan(self, changes: list[Change]) -> None:
        """Send these changes to all members. The controller, too, applies them only when they are
        committed."""
        if self.controller is not None:
            self.share_changes()
            self._announce(self.log.plan(changes))

    def share_changes(self) -> None:
        """Send all members the changes that the controller has made since the last call."""
        changes = [] if self.controller is None else self._surroundings.take_changes()
        if changes:
            self._announce(self.log.changed(changes))

    def _announce(self, pending: Pending) -> None:
        assert self.controller is not None
        position = int(self._journal.position)
        self.controller.waiting.append((pending.version, position))
        self._stores(position, pending.version)
        for link in self._nodes.links.values():
            self._send_lacking(link)
        self._journal.pass_turn()

    def _send_lacking(self, link: Link) -> None:
        """Send a member the definitions that it lacks."""
        # If all definitions go out, their version must cover what this turn has changed so far.
        self.share_changes()
        controller = self.controller
        progress = None if controller is None else controller.members.get(link.id)
        if controller is None or progress is None or not link.is_greeted:
            return
        known = progress.sent if progress.stored.is_before(progress.sent) else progress.stored
        for before, pending in self.log.since(known):
            packer = Packer()
            before.pack(packer)
            pending.version.pack(packer)
            packer.number(1 if pending.is_whole else 0)
            packer.blob(pending.changes)
            link.send(protocol.CHANGE, packer.take())
        progress.sent = self.log.newest
        if not controller.committed.is_same(progress.applied):
            _send_version(link, protocol.COMMITTED, controller.committed)

    def greeted(self, link: Link, stored: Version, applied: Version) -> None:
        """Send a node that has just connected the definitions that it lacks."""
        if self.controller is not None:
            self.controller.members[link.id] = Progress(stored, applied)
            self._send_lacking(link)
            if self.controller.committed.is_same(applied):
                # It lacks nothing, and does not know that yet.
                _send_version(link, protocol.COMMITTED, applied)

    def link_lost(self, node: str) -> None:
        """Forget which versions this node has."""
        if self.controller is not None:
            self.controller.members.pop(node, None)

    def ready(self) -> dict[str, Member]:
        """The nodes that have stored all definitions, and have applied those that clients were told
        of: they may become members."""
        found: dict[str, Member] = {}
        controller = self.controller
        if controller is not None:
            for node, progress in controller.members.items():
                neighbour = self._nodes.election.neighbours.get(node)
                has_all = progress.stored.is_same(self.log.newest)
                has_all = has_all and not progress.applied.is_before(controller.committed)
                if neighbour is not None and has_all:
                    found[node] = neighbour.member
        return found

    def on_stored(self, link: Link, unpacker: Unpacker) -> None:
        """Note which version a member has on its disk."""
        controller = self.controller
        progress = None if controller is None else controller.members.get(link.id)
        if controller is None or progress is None:
            return
        progress.stored = read_version(unpacker)
        if progress.stored.epoch != controller.epoch:
            # It refused what was sent: it needs all definitions.
            progress.sent = progress.stored
            self._send_lacking(link)
        self.commit()

    def on_applied(self, link: Link, unpacker: Unpacker) -> None:
        """Note which version a member has applied."""
        controller = self.controller
        progress = None if controller is None else controller.members.get(link.id)
        if progress is not None:
            progress.applied = read_version(unpacker)
            self.commit()

    def commit(self) -> None:
        """Tell all members if more changes are committed."""
        # What this turn has deleted must not come back by a change that was planned before.
        self.share_changes()
        controller, in_sync = self.controller, self._nodes.election.in_sync
        if controller is None or in_sync is None:
            return
        committed = controller.newest_committed(in_sync.all())
        assert not committed.is_before(controller.committed), "a commit was taken back"
        if controller.committed.is_before(committed):
            controller.committed = committed
            for link in self._nodes.links.values():
                _send_version(link, protocol.COMMITTED, committed)
            if self.log.commit(committed):
                self._surroundings.applied()
            own = controller.members.get(self._nodes.own_id)
            if own is not None:
                own.applied = self.log.applied_up_to()
        controller.answer(in_sync.all())

    def applied_up_to(self) -> i64:
        """The position up to which all members have applied this controller's changes; -1 for no
        limit."""
        return -1 if self.controller is None else self.controller.applied_up_to()

    # A member.

    def on_change(self, link: Link, unpacker: Unpacker) -> None:
        """Store a change of the controller as pending."""
        if link.id != self._nodes.follows or self.controller is not None:
            return
        before, version = read_version(unpacker), read_version(unpacker)
        if version.epoch != self._nodes.epoch:
            self._nodes.election.doubt()
            return
        is_whole = unpacker.number() == 1
        position = self.log.take(before, Pending(version, unpacker.blob(), is_whole))
        if position < 0:
            # It came twice, or something before it is missing: say so, as far as the disk is.
            position = self._storing[-1][0] if self._storing else 0
        self._stores(position, self.log.known())

    def on_committed(self, link: Link, unpacker: Unpacker) -> None:
        """Apply this version, which all members in sync have stored."""
        version, epoch = read_version(unpacker), self._nodes.epoch
        if link.id != self._nodes.follows or version.epoch != epoch:
            return
        if self.log.newest.epoch != epoch:
            # Pending changes of an earlier controller may have come to nothing.
            return
        if self.log.commit(version):
            self._surroundings.applied()
        _send_version(link, protocol.APPLIED, self.log.applied)
        if not self._nodes.is_ready and self.log.applied.epoch == epoch and self.log.is_complete():
            self._nodes.is_ready = True
            self._surroundings.ask_again()

    # The disk of either.

    def _stores(self, position: i64, version: Version) -> None:
        self._storing.append((int(position), version))
        self.look_at_disk()

    def has_stored_all(self) -> bool:
        """Whether all definitions that this node knows are on its disk."""
        return not self._storing

    def look_at_disk(self) -> None:
        """Tell the controller which version has come to this node's disk."""
        version: Version | None = None
        while self._storing and self._storing[0][0] <= self._journal.synced_position:
            version = self._storing.popleft()[1]
        if version is None:
            return
        self.stored = version
        controller = self.controller
        if controller is None:
            link = self._nodes.links.get(self._nodes.follows)
            if link is not None:
                _send_version(link, protocol.STORED, version)
            return
        own = controller.members.get(self._nodes.own_id)
        if own is None:
            controller.members[self._nodes.own_id] = Progress(version, self.log.applied_up_to())
        else:
            own.stored = version
            own.applied = self.log.applied_up_to()
        self.commit()


def _send_version(link: Link, kind: int, version: Version) -> None:
    packer = Packer()
    version.pack(packer)
    link.send(kind, packer.take())
