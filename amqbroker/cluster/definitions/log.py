"""The replicated log of definition changes.

The controller applies a change immediately and sends it to all members. Each member writes it to
disk as pending, separately from its definitions, and acknowledges it. Once all in-sync members have
stored the change, the controller announces the commit and every member applies it. The client gets
its reply when all members have done so.

    controller     CHANGE ──────────────► members      pending, on disk
                          ◄── STORED ────
                   COMMITTED ───────────►              applied
                          ◄── APPLIED ───
                   reply to the client

A change's version is the controller's epoch plus an increasing number. A member that has the
preceding version receives only the change. Any other member receives a snapshot of all definitions
and discards whatever is not in it. A change that a failed controller sent to only some members is
therefore applied by all members or by none.
"""

from collections import deque
from typing import Final, final, override

from mypy_extensions import i64, mypyc_attr

from amqbroker.cluster.membership.register import TAKEOVER_EPOCH_SKIP
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.older_nodes import first_unsupported_definition

# The number of recent changes kept for members that reconnect after a brief outage.
RECENT_ENTRIES_MAX: Final = 1_000

HAS_VALUE: Final = 1
TRANSIENT: Final = 2


@final
class Version:
    """A version of the definitions: the controller's epoch and a number that increases with each
    change.
    """

    __slots__ = ("epoch", "number")

    def __init__(self, epoch: int, number: int) -> None:
        self.epoch = epoch
        self.number = number

    def is_same(self, other: Version) -> bool:
        return self.epoch == other.epoch and self.number == other.number

    def is_before(self, other: Version) -> bool:
        """Return whether this version is older than `other`."""
        return (self.epoch, self.number) < (other.epoch, other.number)

    def pack(self, packer: Packer) -> None:
        """Encode the version for a message or a disk record."""
        packer.number(self.epoch)
        packer.number(self.number)

    @override
    def __str__(self) -> str:
        return f"{self.epoch}.{self.number}"


NONE: Final = Version(0, 0)
# A sentinel version for a node whose definitions have diverged from the cluster's. It differs from
# NONE so that the node is not mistaken for a new node.
DIVERGED: Final = Version(0, 1)
# A sentinel version for a node that has lost some of its definitions to disk damage.
DAMAGED: Final = Version(0, 2)


def read_version(unpacker: Unpacker) -> Version:
    """Decode a version written by `Version.pack`."""
    epoch = unpacker.number()
    return Version(epoch, unpacker.number())


@final
@mypyc_attr(acyclic=True)
class Change:
    """The creation, replacement or deletion (`value` is None) of one definition.

    Transient definitions are never written to disk.
    """

    __slots__ = ("is_transient", "key", "value")

    def __init__(self, key: bytes, value: bytes | None, is_transient: bool) -> None:
        self.key = key
        self.value = value
        self.is_transient = is_transient


def are_transient(changes: list[Change]) -> bool:
    """Return whether there are changes, and a restart would discard them all."""
    return len(changes) > 0 and all(change.is_transient for change in changes)


def pack_changes(changes: list[Change]) -> bytes:
    """Encode changes for a message or a disk record."""
    packer = Packer()
    for change in changes:
        flags = (0 if change.value is None else HAS_VALUE) | (
            TRANSIENT if change.is_transient else 0
        )
        packer.number(flags)
        packer.blob(change.key)
        if change.value is not None:
            packer.blob(change.value)
    return packer.take()


def read_changes(data: bytes) -> list[Change]:
    """Decode the output of `pack_changes`. Raises PacketError."""
    unpacker = Unpacker(data)
    changes: list[Change] = []
    while unpacker.has_more():
        flags = unpacker.number()
        key = unpacker.blob()
        value = unpacker.blob() if flags & HAS_VALUE else None
        changes.append(Change(key, value, flags & TRANSIENT != 0))
    return changes


@final
class LogEntry:
    """A log entry: an encoded delta or full snapshot of the definitions, applied once its version
    is committed.
    """

    __slots__ = ("_decoded", "changes", "early_changes", "is_snapshot", "version")

    def __init__(self, version: Version, changes: bytes, is_snapshot: bool) -> None:
        self.version = version
        self.changes = changes
        self.is_snapshot = is_snapshot
        # The changes that remain to be applied ahead of a snapshot, or None before they are chosen.
        self.early_changes: list[Change] | None = None
        self._decoded: list[Change] | None = None

    def decode(self) -> list[Change]:
        """Return the changes, which the caller must not modify. A snapshot is decoded only once."""
        decoded = read_changes(self.changes) if self._decoded is None else self._decoded
        if self.is_snapshot:
            self._decoded = decoded
        return decoded


@mypyc_attr(allow_interpreted_subclasses=True)
class Definitions:
    """The broker's definitions, as seen by the log."""

    # Whether the changes being applied are known to be committed. False while a new controller
    # applies its pending changes, when only reversible changes may take effect.
    is_committed = True

    def apply(self, changes: list[Change]) -> None:
        """Apply the changes to the broker."""
        raise NotImplementedError

    def replace(self, changes: list[Change]) -> None:
        """Replace all definitions with a snapshot."""
        raise NotImplementedError

    def choose_early_changes(self, snapshot: list[Change]) -> list[Change]:
        """Return the changes of a committed snapshot that may precede the others."""
        return []

    def apply_early(self, changes: list[Change]) -> None:
        """Apply some of the changes that `choose_early_changes` has returned."""

    def snapshot(self) -> list[Change]:
        """Return a snapshot of all definitions."""
        raise NotImplementedError

    def offer(self, pending: list[LogEntry], heir: str, unseen: list[str]) -> list[Change]:
        """Return the transient definitions as they are after the `pending` changes. Omit the
        unreplicated queues of `heir`, and all queues that one of the `unseen` nodes could serve.
        """
        return []

    def adopt(self, offer: list[Change]) -> None:
        """Add those of a peer's transient definitions that are missing."""

    def checksum(self) -> int:
        """Return a checksum of all durable definitions."""
        return 0

    def write_local_record(self, name: str, value: bytes | None, *, can_wait: bool = False) -> i64:
        """Write a node-local record, or delete it if `value` is None. Return the journal position
        to wait for.

        With `can_wait`, the write is not urgent and can be deferred.
        """
        raise NotImplementedError

    def on_pending(self, changes: list[Change], is_snapshot: bool) -> None:
        """React to changes that are stored but not committed. They will be applied unless the
        controller fails.

        A snapshot supersedes all earlier pending changes.
        """


def stored_entries(records: dict[str, bytes]) -> list[LogEntry]:
    """Return the pending entries among a node's local records, in order."""
    pending: list[LogEntry] = []
    for name, value in records.items():
        if name.startswith(PENDING_RECORD_PREFIX):
            unpacker = Unpacker(value)
            version = read_version(unpacker)
            is_snapshot = unpacker.number() == 1
            changes = read_changes(unpacker.blob())
            # Drop transient definitions, which do not survive a restart.
            durable = pack_changes([each for each in changes if not each.is_transient])
            pending.append(LogEntry(version, durable, is_snapshot))
    pending.sort(key=lambda entry: (entry.version.epoch, entry.version.number))
    return pending


@final
class DefinitionLog:
    """One node's log: the applied version and the pending changes."""

    def __init__(self, definitions: Definitions, applied: Version, pending: list[LogEntry]) -> None:
        self._definitions = definitions
        self.applied_version = applied
        # Transient definitions are not on disk, so a node needs one snapshot after each start.
        self._needs_snapshot = True
        self.pending_entries: deque[LogEntry] = deque(pending)
        self.newest_version = applied
        if pending and applied.is_before(pending[-1].version):
            self.newest_version = pending[-1].version
        self.committed_before_diverging = DIVERGED
        # A peer's transient definitions, in case this node is elected (inheritance.py).
        self.inherited_changes: list[Change] = []
        # Whether this node became the controller in a forced recovery, which abandons any newer
        # definitions on other nodes.
        self.was_takeover_forced = False
        # The controller's recent changes, each paired with its preceding version.
        self.recent_entries: deque[tuple[Version, LogEntry]] = deque()

    @staticmethod
    def recover(
        definitions: Definitions, records: dict[str, bytes], has_journal_damage: bool = False
    ) -> DefinitionLog:
        """Rebuild the log from the node-local records at startup.

        After damage, the definitions are kept only if they match the checksum of their version.
        """
        pending = stored_entries(records)
        applied = (
            read_version(Unpacker(records[VERSION_RECORD])) if VERSION_RECORD in records else NONE
        )
        log = DefinitionLog(definitions, applied, pending)
        if has_journal_damage and (pending or _stored_checksum(records) != definitions.checksum()):
            log._discard_pending()
            log._invalidate(DAMAGED)
        elif VERSION_RECORD in records and last_ran_older_release(records):
            log._persist_version()
        return log

    # Operations of every member.

    def is_committed(self) -> bool:
        """Return whether the changes now being applied are known to be committed."""
        return self._definitions.is_committed

    def append(self, after: Version, pending: LogEntry) -> i64:
        """Store a change from the controller, and return the journal position to wait for.

        Return -1 if the change does not directly follow this node's newest version.
        """
        if pending.is_snapshot:
            self._discard_pending()
            self._needs_snapshot = False
        elif self._needs_snapshot or not self.newest_version.is_same(after):
            return -1
        self.newest_version = pending.version
        return self._add_pending(pending, may_defer=True)

    def _discard_pending(self) -> None:
        for old in self.pending_entries:
            self._definitions.write_local_record(_record_name(old), None)
        self.pending_entries.clear()

    def known_version(self) -> Version:
        """Return the newest version, or NONE if this node still needs a snapshot."""
        return NONE if self._needs_snapshot else self.newest_version

    def version_in_memory(self) -> Version:
        """Return the version of the transient definitions. Its epoch is 0 if there are none."""
        is_diverged = self.newest_version.is_same(DIVERGED)
        return self.committed_before_diverging if is_diverged else self.known_version()

    def offer(self, heir: str, unseen: list[str]) -> list[Change]:
        return self._definitions.offer(list(self.pending_entries), heir, unseen)

    def is_complete(self) -> bool:
        """Return whether this node has applied a full set of definitions, including the transient
        ones.
        """
        return not self._needs_snapshot and not (
            self.pending_entries and self.pending_entries[0].is_snapshot
        )

    def _add_pending(self, pending: LogEntry, may_defer: bool = False) -> i64:
        self.pending_entries.append(pending)
        changes = pending.decode()
        self._definitions.on_pending(changes, pending.is_snapshot)
        can_wait = may_defer and not pending.is_snapshot and are_transient(changes)
        position = self._persist(pending, can_wait)
        return 0 if can_wait else position

    def _persist(self, pending: LogEntry, can_wait: bool = False) -> i64:
        packer = Packer()
        pending.version.pack(packer)
        packer.number(1 if pending.is_snapshot else 0)
        packer.blob_size(pending.changes)
        record = packer.take() + pending.changes
        return self._definitions.write_local_record(
            _record_name(pending), record, can_wait=can_wait
        )

    def commit(self, version: Version) -> bool:
        """Apply the pending changes up to a committed version, and return whether there were
        any.
        """
        has_applied = False
        while self.pending_entries and not version.is_before(self.pending_entries[0].version):
            pending = self.pending_entries.popleft()
            changes = pending.decode()
            if pending.is_snapshot:
                self._definitions.replace(changes)
            else:
                self._definitions.apply(changes)
            self._definitions.write_local_record(_record_name(pending), None, can_wait=True)
            if self.applied_version.is_before(pending.version):
                self.applied_version = pending.version
            has_applied = True
        if has_applied:
            self._persist_version(can_wait=True)
        return has_applied

    def installment_end(self, version: Version, bytes_max: int) -> Version:
        """Return `version`, or an earlier pending version if the changes up to `version` exceed
        `bytes_max`. An installment has at least one entry.
        """
        size, last = 0, version
        for pending in self.pending_entries:
            if version.is_before(pending.version):
                break
            if size > 0 and size + len(pending.changes) > bytes_max:
                return last
            size += len(pending.changes)
            last = pending.version
        return version

    def prepare_snapshot(self, committed: Version, count_max: int) -> bool:
        """Apply up to `count_max` early changes of a committed snapshot.

        Return False if there is no such snapshot, or if `commit` can apply the rest of it now.
        """
        first = self.pending_entries[0] if self.pending_entries else None
        if first is None or not first.is_snapshot or committed.is_before(first.version):
            return False
        early = first.early_changes
        if early is None:
            early = self._definitions.choose_early_changes(first.decode())
            first.early_changes = early
            return len(early) > count_max
        if not early:
            return False
        self._definitions.apply_early(early[-count_max:])
        del early[-count_max:]
        return True

    # Operations of the controller.

    def begin_epoch(self, epoch: int) -> None:
        """Start an epoch as the controller. This node's newest definitions become authoritative for
        the cluster.
        """
        before = self.newest_version
        assert before.epoch < epoch, "the epoch did not increase"
        self.was_takeover_forced = epoch - before.epoch >= TAKEOVER_EPOCH_SKIP
        self._definitions.is_committed = False
        self.commit(before)
        self._definitions.is_committed = True
        self.recent_entries.clear()
        if self._needs_snapshot:
            self._definitions.adopt(self.inherited_changes)
        # If this node lacked the transient definitions, a snapshot gives all members the same ones.
        after = NONE if self._needs_snapshot else before
        self._needs_snapshot = False
        self._add_applied_entry(after, Version(epoch, before.number + 1), b"")

    def log_applied_changes(self, changes: list[Change]) -> LogEntry:
        """Log changes that the controller has already applied, and return the log entry."""
        deleted_keys = [change.key for change in changes if change.value is None]
        if deleted_keys and self.pending_entries:
            self._cancel_pending_changes(deleted_keys)
        before = self.newest_version
        return self._add_applied_entry(
            before, Version(before.epoch, before.number + 1), pack_changes(changes)
        )

    def _cancel_pending_changes(self, deleted_keys: list[bytes]) -> None:
        """Remove the pending changes to `deleted_keys`, so that committing them cannot recreate the
        deleted definitions.
        """
        deleted = dict.fromkeys(deleted_keys, True)
        pending, self.pending_entries = self.pending_entries, deque()
        for each in pending:
            planned = each.decode()
            remaining = [change for change in planned if change.key not in deleted]
            if len(remaining) < len(planned):
                each = LogEntry(each.version, pack_changes(remaining), each.is_snapshot)
                self._persist(each)
            self.pending_entries.append(each)

    def propose(self, changes: list[Change]) -> LogEntry:
        """Log changes that the controller, like every member, applies only after the commit.

        While the changes are pending, the affected definitions may only be deleted or changed by
        another proposal.
        """
        before = self.newest_version
        pending = LogEntry(Version(before.epoch, before.number + 1), pack_changes(changes), False)
        self.newest_version = pending.version
        self._append_to_tail(before, pending)
        self._add_pending(pending)
        return pending

    def applied_up_to(self) -> Version:
        """Return the newest version up to which all changes are applied locally."""
        if not self.pending_entries:
            return self.applied_version
        if self.pending_entries[0].is_snapshot:
            return self.applied_version
        first = self.pending_entries[0].version
        return Version(first.epoch, first.number - 1) if first.number > 0 else NONE

    def mark_diverged(self, committed: Version = DIVERGED) -> None:
        """Mark the local definitions as diverged, so that this node gets a snapshot.

        They still include all changes up to version `committed`, so this node remains a witness
        for that version (membership/witnesses.py).
        """
        self.committed_before_diverging = committed
        self._invalidate(DIVERGED)

    def _invalidate(self, sentinel: Version) -> None:
        self.newest_version = sentinel
        self.applied_version = sentinel
        self._needs_snapshot = True
        self._persist_version()

    def entries_since(self, version: Version) -> list[tuple[Version, LogEntry]]:
        """Return the changes after `version` as (preceding version, change) pairs.

        Return a snapshot instead if the log no longer reaches back to `version`.
        """
        if version.is_same(self.newest_version):
            return []
        # A node without a version always needs a snapshot, since definitions can predate the log.
        index = -1 if version.is_same(NONE) else len(self.recent_entries) - 1
        while index >= 0:
            # Search backwards, because most members lack only the latest change.
            if self.recent_entries[index][0].is_same(version):
                return [self.recent_entries[at] for at in range(index, len(self.recent_entries))]
            index -= 1
        return [(NONE, LogEntry(self.newest_version, pack_changes(self._snapshot()), True))]

    def describe_first_unsupported(self, release: int) -> str:
        """Describe the first definition that `release` does not support, or return an empty
        string.
        """
        stored = [(each.key, each.value or b"") for each in self._snapshot()]
        return first_unsupported_definition(stored, release)

    def _snapshot(self) -> list[Change]:
        """Return all current definitions, updated with any pending changes."""
        current = self._definitions.snapshot()
        if not self.pending_entries:
            return current
        newer = {
            change.key: change for pending in self.pending_entries for change in pending.decode()
        }
        return [newer.get(change.key, change) for change in current]

    def _add_applied_entry(self, before: Version, version: Version, changes: bytes) -> LogEntry:
        pending = LogEntry(version, changes, False)
        self.newest_version = version
        self.applied_version = version
        self._append_to_tail(before, pending)
        self._persist_version()
        return pending

    def _append_to_tail(self, before: Version, pending: LogEntry) -> None:
        self.recent_entries.append((before, pending))
        if len(self.recent_entries) > RECENT_ENTRIES_MAX:
            self.recent_entries.popleft()

    def _persist_version(self, *, can_wait: bool = False) -> None:
        packer = Packer()
        self.applied_version.pack(packer)
        packer.number(self._definitions.checksum())
        self._definitions.write_local_record(VERSION_RECORD, packer.take(), can_wait=can_wait)


# The names of the log's node-local records.
VERSION_RECORD: Final = "cluster.mark"
PENDING_RECORD_PREFIX: Final = "cluster.pending."


def last_ran_older_release(records: dict[str, bytes]) -> bool:
    """Return whether a release before 0.5 was the last to join a cluster with these records.

    Such a release rewrites the version record when it joins, without a checksum.
    """
    return _stored_checksum(records) < 0


def _stored_checksum(records: dict[str, bytes]) -> int:
    """Return the checksum that was stored with the applied version, or -1 if there is none."""
    if VERSION_RECORD not in records:
        return -1
    unpacker = Unpacker(records[VERSION_RECORD])
    read_version(unpacker)
    return unpacker.number() if unpacker.has_more() else -1


def _record_name(pending: LogEntry) -> str:
    return f"{PENDING_RECORD_PREFIX}{pending.version}"
