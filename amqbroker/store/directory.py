"""Crash-safe ordering of all writes to the data directory.

A crash between any two steps must not lose confirmed data.

Startup reads the journal, truncates a torn tail, syncs the rest of that file, creates a new file,
and removes empty ones. On a full disk, the first batch creates the new file instead. A process thus
never appends to another process's file, and a clean-shutdown record is honoured only once, because
a newer file follows it.

Rules for batches:
- A batch is written and synced before it is confirmed. A new file's directory entry is synced with
  its first batch.
- Segments are synced before the journal references them, and deleted after it stops referencing
  them. Startup removes unreferenced segments.
- The snapshot is replaced by a synced rename before the files that it covers are deleted. So is its
  copy, unless the disk is full (see snapshot_copies.py).
- Journal files are deleted oldest first, with syncs in between, because newer files hold the
  settled ranges of older ones.
- The mark (see store/format/mark.py) is replaced durably after a file's first synced batch, before
  files are deleted, and at a clean shutdown. In between, it is overwritten without a sync and may
  lag slightly.
- A batch that runs out of space is undone: new files are deleted, and others are truncated to their
  previous size.

After a failed sync, Linux keeps the unwritten pages in its cache and marks them clean. Later reads
and syncs succeed although the disk lacks the data. A failure therefore truncates the journal to its
last successful sync. The process may die before it can do so, so startup also rewrites all blocks
after the mark. Other files need neither step, because nothing references a segment, snapshot or
mark until its sync has succeeded.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, final

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.store.disk import SECTOR_BYTES, Disk, DiskFile, write_and_close
from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.format.file_format import FileFormat
from amqbroker.store.format.mark import MARK_NAME, MARK_NEW_NAME, Mark
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SNAPSHOT_COPY_NAME,
    SNAPSHOT_NAME,
    SNAPSHOT_NEW_NAME,
    journal_name,
    journal_number,
)
from amqbroker.store.format.seeds import SEEDS_NAME, encode_seeds
from amqbroker.store.format.segment_file import SEGMENT_SUFFIX, SEGMENTS_DIRECTORY
from amqbroker.store.horizon_seal import SEAL_NAME, HorizonSeal
from amqbroker.store.journal.appender import JournalAppender
from amqbroker.store.journal.journal import JOURNAL_FILE_BYTES, RELIEF_POSITION, Batch, Journal
from amqbroker.store.recovery.replay import (
    NO_JOURNAL,
    Evidence,
    Problem,
    Recovered,
    Recovery,
    refuse_damage,
)
from amqbroker.store.recovery.salvage import (
    NEEDS_REPAIR_NAME,
    read_salvaging,
    record_need_for_repair,
)
from amqbroker.store.reserve import (
    FREE_BYTES_MIN,
    LAST_RESERVE_NAME,
    REFILL_FREE_BYTES_MIN,
    RESERVE_NAME,
    Reserve,
)
from amqbroker.store.segments.outbox import SegmentWrite
from amqbroker.store.segments.segment import describe_truncation
from amqbroker.store.snapshot_copies import SnapshotCopies, try_replace_file

# Name of the lock file. A running node holds the lock and writes its process id to the file.
LOCK_NAME: Final = "lock"
# Name of the file with the id of a cluster node.
ID_FILE_NAME: Final = "node.id"
DAMAGED_SUFFIX: Final = ".damaged"
# The start of the name of a copy that a cluster node sets aside inside its data directory, and the
# file in such a copy that gives the reason.
SET_ASIDE_PREFIX: Final = "set-aside-"
REASON_NAME: Final = "set-aside.txt"
# Marks a backup, and differs for each. The `restore` of every release omits a file of this name.
BACKUP_NOTE_NAME: Final = "restore.txt"
# See store/io/origin.py.
ORIGIN_NAME: Final = "origin"
# The number of segment files that a batch keeps open in order to sync them together.
SEGMENT_GROUP_SIZE: Final = 16


@final
class JournalFiles:
    """The journal's files on disk. This class carries out the file operations of each batch."""

    def __init__(
        self,
        disk: Disk,
        file: DiskFile | None,
        numbers: list[int],
        first_header: bytes = b"",
        damaged: frozenset[str] = frozenset(),
        needs_repair: bool = False,
    ) -> None:
        """`numbers` lists all non-empty journal files, followed by the current one.

        After startup on a full disk, `file` is None, and the first batch creates it with
        `first_header`.
        """
        self._disk = disk
        self._file_numbers = numbers
        # Names of damaged journal files. These files are renamed for inspection, not deleted.
        self._damaged_names = damaged
        self._appender = None if file is None else JournalAppender(file)
        self._first_header = first_header
        self._file_number = numbers[-1]
        self._file_name = journal_name(self._file_number)
        # Every startup creates a journal file, so this number identifies the run.
        self.first_file_number = numbers[-1]
        self._file_size = FILE_HEADER_BYTES
        self._synced_size = FILE_HEADER_BYTES
        self._failure = ""
        # Whether a deletion is not yet synced, so that a crash could undo it.
        self._has_unsynced_delete = False
        # Undo log of the current batch, as (file name, previous size). Size 0 means that the batch
        # created the file.
        self._undo_log: list[tuple[str, int]] = []
        # Number of the newest journal file listed in the mark file (`journal.last`).
        self._marked_file_number = 0
        self._mark_file: DiskFile | None = None
        # The last synced batch, or None if the mark file (`journal.last`) already records it.
        self._unmarked_batch: Batch | None = None
        # Files that reserve disk space, in the order in which they are deleted on a full disk.
        self._reserves: list[Reserve] = []
        # Whether the file `needs-repair` exists (see store/recovery/salvage.py).
        self._needs_repair = needs_repair
        self.segment_group_size = SEGMENT_GROUP_SIZE
        self.seal: HorizonSeal | None = None
        # Called with the last block of each synced batch.
        self.on_synced: Callable[[int], None] | None = None

    def created_file_number(self) -> int:
        """Return the number of the file that this start has created, or 0 if the disk was full."""
        return 0 if self._appender is None else self.first_file_number

    def create_reserves(self) -> None:
        """Create the reserve files, whose space is released when the disk is full."""
        self._reserves = [
            Reserve(self._disk, RESERVE_NAME, FREE_BYTES_MIN),
            Reserve(self._disk, LAST_RESERVE_NAME, REFILL_FREE_BYTES_MIN),
        ]
        for reserve in self._reserves:
            reserve.refill()

    def write(self, batch: Batch, update_mark: bool = True) -> None:
        """Write a batch, and sync it if required.

        After a DiskFullError the batch has been undone, and any batch may follow. Any other
        DiskError is permanent and makes all later calls fail.

        If `update_mark` is false, the caller must call `mark` soon. This lets many small batches
        share one update of the mark.
        """
        if self._failure:
            raise DiskError(self._failure)
        try:
            self._write_with_reserve(batch)
        except DiskError as error:
            if not isinstance(error, DiskFullError):
                self._fail(error)
            if self.seal is not None:
                self.seal.revoke()
                batch.leaves_seal = not self.seal.is_revoked
            raise
        self._undo_log.clear()
        if batch.sync:
            self._unmarked_batch = batch
            if update_mark or batch.is_last or self._marked_file_number != self._file_number:
                self.mark()
            if self.on_synced is not None and batch.position != RELIEF_POSITION:
                self.on_synced(batch.sequence)
            if self._needs_repair and batch.position != RELIEF_POSITION:
                self._needs_repair = False
                # If the deletion fails, the next start merely repeats the repair.
                with suppress(DiskError):
                    self._disk.delete(NEEDS_REPAIR_NAME)
                    self._disk.sync_directory()
        for reserve in self._reserves:
            reserve.refill()

    def mark(self) -> None:
        """Record the last synced block in the mark file (`journal.last`)."""
        batch, self._unmarked_batch = self._unmarked_batch, None
        if batch is not None:
            # Ignore errors: the mark file only helps to detect damage, and the next batch retries.
            with suppress(DiskError):
                self._update_mark(batch)

    def close(self) -> None:
        """Update the mark file (`journal.last`) and close all open files."""
        self.mark()
        if self.seal is not None:
            self.seal.close()
        if self._mark_file is not None:
            with suppress(DiskError):
                self._mark_file.close()
        if self._appender is not None:
            self._appender.close()

    def truncate_padding(self) -> None:
        """Remove the journal file's trailing zero padding, so that later writes only append."""
        if self._appender is not None:
            self._appender.truncate_padding()

    def _current_file(self) -> JournalAppender:
        """Return the current journal file, which must be open."""
        assert self._appender is not None
        return self._appender

    def _fail(self, error: DiskError) -> None:
        """Refuse all further batches, and truncate the bytes that may not be durable."""
        self._failure = f"the journal has already failed: {error}"
        appender, self._appender = self._appender, None
        if appender is not None:
            with suppress(DiskError):
                appender.close()
            # Do not sync, because another failed sync can make btrfs read-only.
            with suppress(DiskError):
                self._disk.shorten(self._file_name, self._synced_size)

    def _write_with_reserve(self, batch: Batch) -> None:
        """Write a batch. If it frees space on a full disk, it may use up the last reserve file."""
        try:
            self._write_or_undo(batch)
        except DiskFullError:
            deletes = batch.position == RELIEF_POSITION and bool(
                batch.deletable_files or batch.unlinks
            )
            if not (deletes and self._reserves and self._reserves[-1].release()):
                raise
            self._write_or_undo(batch)

    def _write_or_undo(self, batch: Batch) -> None:
        number, size = self._file_number, self._file_size
        try:
            if self._appender is None:
                self._appender = JournalAppender(
                    _create_journal_file(self._disk, self._file_number, self._first_header)
                )
            self._write(batch)
        except DiskFullError:
            try:
                self._undo_batch(number, size)
            except DiskError as error:
                raise DiskError(str(error)) from error
            raise

    def _write(self, batch: Batch) -> None:
        disk = self._disk
        self._write_segments(batch)
        batch.finished_steps += 1
        if batch.starts_file:
            self._start_file(batch.file_number)
            batch.finished_steps += 1
        assert batch.file_number == self._file_number, (batch.file_number, self._file_number)
        self._file_size += self._current_file().write(batch)
        batch.finished_steps += 1
        if batch.sync or batch.deletable_files:
            self._synced_size = self._file_size
        if batch.starts_file:
            self._sync_directory()
            batch.finished_steps += 1
        snapshot = batch.snapshot
        uncopied = None if snapshot is None else self._write_snapshot(batch, b"".join(snapshot))
        batch.finished_steps += 1
        if batch.deletable_files:
            try:
                self._delete_journal_files(batch)
                batch.finished_steps += 1
                if uncopied is not None and self._copy_snapshot(uncopied):
                    uncopied = None
            except DiskFullError as error:
                # The snapshot already includes this batch, so it is too late to undo the batch.
                raise DiskError(str(error)) from error
        batch.lacks_snapshot_copy = uncopied is not None
        # Ignore errors below: the files are unreferenced, and the next startup removes them.
        for name in batch.quarantined:
            with suppress(DiskError):
                disk.rename(name, name + DAMAGED_SUFFIX)
                disk.sync_directory(SEGMENTS_DIRECTORY)
        for name in batch.unlinks:
            with suppress(DiskError):
                disk.delete(name)
        for name, size in batch.truncations:
            with suppress(DiskError):
                disk.shorten(name, size)

    def _start_file(self, number: int) -> None:
        # Sync the previous file first. It may have unsynced batches, and recovery accepts a torn
        # tail only in the last file.
        previous = self._current_file()
        previous.truncate_padding()
        previous.sync()
        self._synced_size = self._file_size
        file = self._disk.create(journal_name(number))
        self._undo_log.append((journal_name(number), 0))
        self._file_numbers.append(number)
        self._appender = JournalAppender(file)
        self._file_number = number
        self._file_name = journal_name(number)
        self._file_size = 0
        self._synced_size = 0
        previous.close()

    def _delete_journal_files(self, batch: Batch) -> None:
        """Update the mark file, then delete obsolete journal files or rename them if damaged."""
        disk = self._disk
        count = len(batch.deletable_files)
        assert batch.deletable_files == self._file_numbers[:count], (
            batch.deletable_files,
            self._file_numbers,
        )
        del self._file_numbers[:count]
        try:
            self._replace_mark(batch)
        except DiskError:
            # Remove the stale mark file, or recovery would report the deleted files as missing.
            self._marked_file_number = 0
            if MARK_NAME in disk.list_names():
                disk.delete(MARK_NAME)
                self._sync_directory()
        for number in batch.deletable_files:
            if self._has_unsynced_delete:
                self._sync_directory()
            batch.finished_steps += 1
            name = journal_name(number)
            try:
                if name in self._damaged_names:
                    disk.rename(name, name + DAMAGED_SUFFIX)
                else:
                    disk.delete(name)
            except DiskError:
                # A missing file is no error, because a repair also lists the files that have
                # vanished.
                if name in disk.list_names():
                    raise
            self._has_unsynced_delete = True
        if batch.syncs_deletions:
            self._sync_directory()

    def _write_segments(self, batch: Batch) -> None:
        """Write the segment data, which must be durable before the journal references it."""
        writes = batch.segments
        for start in range(0, len(writes), self.segment_group_size):
            self._write_segment_group(batch, writes[start : start + self.segment_group_size])
        if any(write.offset == 0 for write in writes):
            self._disk.sync_directory(SEGMENTS_DIRECTORY)

    def _write_segment_group(self, batch: Batch, writes: list[SegmentWrite]) -> None:
        """Write several segments, and only then sync each of them.

        The first sync then commits the file system's metadata for the whole group, and the others
        find little left to wait for. Each file stays open until it is synced, because a descriptor
        that is opened later may not report a failed writeback.
        """
        disk = self._disk
        files: list[DiskFile] = []
        try:
            for write in writes:
                is_new = write.offset == 0
                file = disk.create(write.name) if is_new else disk.open_append(write.name)
                files.append(file)
                self._undo_log.append((write.name, write.offset))
                if not is_new and file.offset() < write.offset:
                    # The new messages would be confirmed, but could not be found again.
                    raise DiskError(f"{write.name} is truncated: expected {write.offset} bytes")
                file.write(write.chunks)
                if write.sync and len(writes) > 1:
                    file.start_writeback()
            for index, write in enumerate(writes):
                if write.sync:
                    files[index].sync()
                    batch.finished_steps += 1
        finally:
            _close_all(files)

    def _write_snapshot(self, batch: Batch, snapshot: bytes) -> bytes | None:
        """Replace the snapshot and its copy. Return the snapshot if the copy did not fit."""
        disk = self._disk
        file = disk.create(SNAPSHOT_NEW_NAME)
        self._undo_log.append((SNAPSHOT_NEW_NAME, 0))
        write_and_close(file, [snapshot])
        disk.rename(SNAPSHOT_NEW_NAME, SNAPSHOT_NAME)
        self._undo_log.pop()
        self._sync_directory()
        batch.finished_steps += 1
        return None if self._copy_snapshot(snapshot) else snapshot

    def _copy_snapshot(self, snapshot: bytes) -> bool:
        is_written = try_replace_file(self._disk, SNAPSHOT_COPY_NAME, snapshot)
        if is_written:
            self._sync_directory()
        return is_written

    def _update_mark(self, batch: Batch) -> None:
        """Record the batch's last block in the mark file (`journal.last`).

        The file is usually overwritten without a sync. The kernel still writes the data if the
        process is killed, and after a power failure the previous contents are still valid.
        """
        if batch.is_last or self._marked_file_number != self._file_number:
            self._replace_mark(batch)
        elif self._mark_file is not None:
            self._mark_file.write([self._make_mark(batch).encode()])

    def _replace_mark(self, batch: Batch) -> None:
        """Durably replace the mark file, which names the oldest and the newest journal file."""
        if self._mark_file is not None:
            self._mark_file.close()
            self._mark_file = None
        write_mark(self._disk, self._make_mark(batch))
        self._marked_file_number = self._file_number
        batch.finished_steps += 1
        self._mark_file = self._disk.open_overwrite(MARK_NAME)

    def _make_mark(self, batch: Batch) -> Mark:
        oldest = self._file_numbers[0]
        if oldest == self._file_number and self._file_size <= FILE_HEADER_BYTES:
            oldest = 0  # the file is still empty, so the next startup may delete it
        return Mark(batch.file_number, batch.sequence, oldest, batch.features)

    def _sync_directory(self) -> None:
        self._disk.sync_directory()
        self._has_unsynced_delete = False

    # Handling a full disk.

    def _undo_batch(self, number: int, size: int) -> None:
        """Undo a partly written batch, restoring journal file `number` to `size` bytes."""
        disk = self._disk
        undo = self._undo_log[::-1]
        self._undo_log = []
        if self._reserves:
            self._reserves[0].release()
        if self._appender is None:
            return
        self._appender.close()
        if number == self._file_number:
            self._synced_size = min(self._synced_size, size)
            disk.truncate(self._file_name, size)
        for name, previous_size in undo:
            if previous_size == 0:
                # Truncate before deleting, because a crash may undo the deletion. The restored
                # journal file would then reference segment data that no longer exists.
                disk.truncate(name, 0)
                disk.delete(name)
            else:
                disk.truncate(name, previous_size)
        self._appender = JournalAppender(disk.open_append(journal_name(number)))
        if number != self._file_number:
            self._file_numbers.pop()
            self._file_number = number
            self._file_name = journal_name(number)
        self._file_size = size
        self._synced_size = size


def _close_all(files: list[DiskFile]) -> None:
    """Close every file, even if closing one of them raises DiskError."""
    failure: DiskError | None = None
    for file in files:
        try:
            file.close()
        except DiskError as error:
            failure = failure or error
    if failure is not None:
        raise failure


def write_mark(disk: Disk, mark: Mark) -> None:
    """Atomically replace the mark file. The journal data that `mark` names must be synced."""
    if MARK_NEW_NAME in disk.list_names():
        disk.delete(MARK_NEW_NAME)
    file = disk.create(MARK_NEW_NAME)
    write_and_close(file, [mark.encode()])
    disk.rename(MARK_NEW_NAME, MARK_NAME)
    disk.sync_directory()


def read_directory(disk: Disk, keyring: Keyring | None = None) -> Recovered:
    """Recover the state without modifying any file. Raise DiskError if startup must abort."""
    return _recover(disk, SnapshotCopies(disk), keyring, False)


def _recover(
    disk: Disk,
    snapshots: SnapshotCopies,
    keyring: Keyring | None,
    is_cluster_node: bool,
    evidence: Evidence | None = None,
) -> Recovered:
    names = disk.list_names()
    recovery = Recovery(keyring, is_cluster_node, NEEDS_REPAIR_NAME in names)
    if MARK_NAME in names:
        recovery.add_mark(read_salvaging(disk, MARK_NAME, True)[0])
    if SEEDS_NAME in names:
        recovery.add_seeds(read_salvaging(disk, SEEDS_NAME, True)[0])
    snapshots.load(recovery, is_cluster_node)
    numbers = _journal_numbers(names)
    for number in numbers:
        data, read_error = read_salvaging(disk, journal_name(number), is_cluster_node)
        recovery.add_file(number, data, number == numbers[-1], read_error)
    if evidence is not None:
        recovery.add_evidence(evidence)
    recovered = recovery.finish(disk)
    snapshots.report(recovered, is_cluster_node)
    if (
        is_cluster_node
        and ID_FILE_NAME in names
        and not (numbers or recovered.has_journal_damage())
    ):
        recovered.problems.append(Problem(ID_FILE_NAME, 0, NO_JOURNAL))
    return recovered


def open_directory(
    disk: Disk,
    seed: bytes,
    file_bytes_max: int = JOURNAL_FILE_BYTES,
    keyring: Keyring | None = None,
    is_cluster_node: bool = False,
    seal_copy: tuple[Disk, str] | None = None,
    evidence: Evidence | None = None,
) -> tuple[Recovered, Journal, JournalFiles]:
    """Recover the data directory and prepare it for the first batch. `seed` must be random.

    A cluster node starts despite damage that stops a single broker (see store/recovery/replay.py).

    If the disk is full, delete the reserve and retry. If there is still no space, the first batch
    that fits creates the new journal file.

    A single broker has horizons only with a place for a `seal_copy` (see store/horizon_seal.py).
    """
    seal = HorizonSeal(disk, seal_copy)
    has_seal = SEAL_NAME in disk.list_names()
    is_sealed = has_seal and seal.is_intact()
    may_seal = is_cluster_node or seal_copy is not None
    try:
        recovered, journal, files = _open_directory(
            disk, seed, file_bytes_max, keyring, is_cluster_node, is_sealed, evidence, False
        )
    except DiskFullError:
        may_seal = False
        if RESERVE_NAME in disk.list_names():
            disk.delete(RESERVE_NAME)
        recovered, journal, files = _open_directory(
            disk, seed, file_bytes_max, keyring, is_cluster_node, is_sealed, evidence, True
        )
    if may_seal:
        seal.renew(files.first_file_number)
    elif has_seal:
        seal.revoke()
    else:
        seal.is_revoked = True
    files.seal = seal
    journal.state.is_seal_revoked = seal.is_revoked
    return recovered, journal, files


def guard_against_lost_sectors(
    disk: Disk,
    recovered: Recovered,
    journal: Journal,
    is_cluster_node: bool = False,
    sector_bytes: int = SECTOR_BYTES,
) -> None:
    """Ensure that one lost sector costs neither a whole journal file nor a definition.

    Call this before the first batch. A cluster node gets lost definitions from the other nodes.
    """
    if try_replace_file(disk, SEEDS_NAME, encode_seeds([*recovered.seeds, journal.format.seed])):
        disk.sync_directory()
    if not is_cluster_node:
        journal.health.definition_gap_bytes = sector_bytes


def _open_directory(
    disk: Disk,
    seed: bytes,
    file_bytes_max: int,
    keyring: Keyring | None,
    is_cluster_node: bool,
    is_sealed: bool,
    evidence: Evidence | None,
    is_full: bool,
) -> tuple[Recovered, Journal, JournalFiles]:
    existing = _journal_numbers(disk.list_names())
    if is_full and existing:
        # The disk may be too full to rewrite the file's unsynced end. Drop the page cache instead,
        # so that recovery reads only data that is really on disk.
        disk.drop_cache(journal_name(existing[-1]))
    snapshots = SnapshotCopies(disk)
    recovered = _recover(disk, snapshots, keyring, is_cluster_node, evidence)
    refuse_damage(recovered, keyring, is_cluster_node)
    recovered.is_sealed = is_sealed and not recovered.may_be_outdated
    is_damaged = bool(recovered.problems)
    needs_repair = recovered.has_journal_damage()
    number = max([recovered.marked_number, *existing]) + 1
    if needs_repair:
        record_need_for_repair(disk)
    if SNAPSHOT_NEW_NAME in disk.list_names():
        disk.delete(SNAPSHOT_NEW_NAME)
    copied = _truncate_torn_tail(disk, recovered)
    if not is_full:
        _make_last_file_durable(disk, recovered)
    disk.make_directory(SEGMENTS_DIRECTORY)
    _check_segments(disk, recovered)
    if needs_repair or not is_cluster_node:
        _set_unusable_files_aside(disk, recovered, snapshots)
    if needs_repair:
        # Do not reuse the numbers of lost blocks, which may become readable again.
        recovered.sequence = max(recovered.sequence, recovered.marked_sequence)
    has_both_snapshots = snapshots.restore(disk)
    file_format = FileFormat(seed, recovered.features, keyring)
    header = file_format.header(JOURNAL_MAGIC, number)
    numbers = [found.number for found in recovered.files if found.blocks]
    file: DiskFile | None = None
    try:
        file = _create_journal_file(disk, number, header)
    except DiskFullError:
        if not is_full:
            if journal_name(number) in disk.list_names():
                disk.delete(journal_name(number))
            raise
    else:
        try:
            oldest = numbers[0] if numbers else 0
            write_mark(disk, Mark(number, recovered.sequence, oldest, file_format.features))
            # Delete empty journal files only now, because the old mark file may have listed one of
            # them.
            _remove_empty_journal_files(disk, recovered)
        except DiskError as error:
            if not isinstance(error, DiskFullError):
                file.close()
                raise
    journal = Journal(recovered, number, seed, file_bytes_max, keyring=keyring)
    journal.health.has_both_snapshots = has_both_snapshots
    if not is_full:
        journal.files_by_number[number].size = len(header)
    _replace_old_files(journal, recovered, keyring, is_damaged, needs_repair)
    damaged = frozenset(problem.file for problem in recovered.problems) - {copied}
    files = JournalFiles(disk, file, [*numbers, number], header, damaged, needs_repair)
    return recovered, journal, files


def _replace_old_files(
    journal: Journal,
    recovered: Recovered,
    keyring: Keyring | None,
    is_damaged: bool,
    needs_repair: bool,
) -> None:
    """Have the files replaced soon, so that the next start finds no damage and needs no old key."""
    if keyring is not None and (is_damaged or recovered.key_ids - {keyring.key_ids[0]}):
        journal.rotate_key()
    if needs_repair:
        journal.replace_files()


def _create_journal_file(disk: Disk, number: int, header: bytes) -> DiskFile:
    """Create a journal file and write its header.

    After a DiskFullError the file is left empty, and the call can be retried. The empty file tells
    the next startup that a broker may have run since the last clean shutdown.
    """
    name = journal_name(number)
    file = disk.open_append(name) if name in disk.list_names() else disk.create(name)
    try:
        file.write([header])
        file.sync()
        disk.sync_directory()
    except DiskError as error:
        file.close()
        if isinstance(error, DiskFullError):
            disk.truncate(name, 0)
        raise
    return file


def _truncate_torn_tail(disk: Disk, recovered: Recovered) -> str:
    """Cut off the incomplete write, if any, that a crash left in the last journal file.

    If that removes synced data, keep a copy of the file and return its name. Otherwise return "".
    """
    torn = recovered.torn_tail
    if torn is None:
        return ""
    if recovered.has_missing_blocks():
        _save_damaged_copy(disk, torn.file)
    if torn.offset == 0 and recovered.files[-1].size > FILE_HEADER_BYTES:
        # The header is damaged, but data follows it. The file may hold more than one interrupted
        # batch, so keep the file for inspection.
        disk.rename(torn.file, torn.file + DAMAGED_SUFFIX)
        disk.sync_directory()
    else:
        disk.truncate(torn.file, torn.offset)
    return torn.file if recovered.has_missing_blocks() else ""


def _save_damaged_copy(disk: Disk, name: str) -> None:
    """Save a copy of a journal file whose synced data is damaged, for later inspection."""
    copy_name = name + DAMAGED_SUFFIX
    if copy_name in disk.list_names():
        disk.delete(copy_name)
    file = disk.create(copy_name)
    try:
        file.write([disk.read(name)])
        file.sync()
    except DiskFullError:
        disk.delete(copy_name)
    finally:
        file.close()


def _make_last_file_durable(disk: Disk, recovered: Recovered) -> None:
    """Ensure that everything recovered from the last journal file is durable.

    A killed process may have left the end of the file unsynced, or its last sync may have failed.
    """
    if recovered.files:
        last = recovered.files[-1]
        name = journal_name(last.number)
        if name in disk.list_names() and not last.has_read_error:
            disk.rewrite_from(name, last.marked_size)


def _set_unusable_files_aside(disk: Disk, recovered: Recovered, snapshots: SnapshotCopies) -> None:
    """Rename the damaged files that no compaction would remove, or that startup would overwrite."""
    damaged = {problem.file for problem in recovered.problems + recovered.repaired}
    unusable = [journal_name(file.number) for file in recovered.files if not file.blocks]
    # An intact mark is named in the problems that it has revealed.
    if recovered.marked_number == 0:
        unusable.append(MARK_NAME)
    for name in [*unusable, *snapshots.damage, SEEDS_NAME]:
        if name in damaged and name in disk.list_names():
            disk.rename(name, name + DAMAGED_SUFFIX)


def _check_segments(disk: Disk, recovered: Recovered) -> None:
    """Remove unreferenced segments, and report referenced segments that are missing or short.

    Unreferenced segments hold transient messages or a write interrupted by a crash. If the journal
    is damaged, a lost record may have referenced them, so they are renamed instead of removed.
    """
    problems = recovered.problems
    is_damaged = bool(problems)
    for rebuilt in recovered.rebuilt_segments:
        # A killed process may have left the data unsynced.
        disk.drop_cache(rebuilt.segment.name)
    if recovered.rebuilt_segments:
        disk.sync_directory(SEGMENTS_DIRECTORY)
    referenced = {
        segment.name.removeprefix(SEGMENTS_DIRECTORY + "/"): segment
        for segments in recovered.segments.values()
        for segment in segments
    }
    for name, size in disk.sizes(SEGMENTS_DIRECTORY).items():
        found = referenced.pop(name, None)
        if found is not None:
            if size < found.size:
                found.is_damaged = True
                problems.append(Problem(found.name, size, describe_truncation(found), False))
            elif size > found.size and is_damaged:
                recovered.overlong_segments.append(found.name)
            continue
        if not name.endswith(SEGMENT_SUFFIX):
            continue
        path = f"{SEGMENTS_DIRECTORY}/{name}"
        if is_damaged:
            disk.rename(path, path + DAMAGED_SUFFIX)
        else:
            disk.delete(path)
    for segment in referenced.values():
        description = f"missing, with {segment.live()} messages"
        segment.is_damaged = True
        problems.append(Problem(segment.name, 0, description, False))


def _remove_empty_journal_files(disk: Disk, recovered: Recovered) -> None:
    """Remove the empty journal files of earlier runs. Unreadable files are kept and reported."""
    names = disk.list_names()
    torn = recovered.torn_tail
    for file in recovered.files:
        name = journal_name(file.number)
        is_truncated = torn is not None and torn.file == name
        if file.blocks == 0 and name in names and (is_truncated or file.size <= FILE_HEADER_BYTES):
            disk.delete(name)


def _journal_numbers(names: list[str]) -> list[int]:
    return sorted(number for number in map(journal_number, names) if number is not None)
