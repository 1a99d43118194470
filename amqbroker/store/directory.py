"""Reads, cuts and writes the data folder in such an order that a crash between any two steps loses
nothing that was promised.

A start reads everything, cuts the torn tail, syncs what is left of that file, begins a new one, and
then removes files that hold nothing. (On a full disk the first batch begins the new one.) So no
process appends to a file of another one, and the marker of a clean stop counts once: a file follows
it. A batch is written and synced before anybody hears of it; a file's name is synced with its first
batch; a snapshot replaces the one before under a synced rename, and only then do the files go that
it covers. Files go oldest first on the disk too: a younger one has the settled ranges of an older
one. When a file has its first synced batch, and at a clean stop, the mark names it, so that it is
missed if it goes by itself; and the first file that stays, before older ones go. In between the
mark follows the last synced batch, unsynced and sometimes later, so that damage at the end does not
pass for a torn write. A batch for which there is no room is undone: files that it began go, others
are cut to what they were. Segments are written and synced before the journal names them, and go
after it has forgotten them; what nothing names is removed at a start.

After a failed sync, Linux keeps the unwritten pages in its cache and marks them clean. Later reads
and syncs succeed, although the disk lacks the data. So a failure cuts the journal back to its last
sync. The process may die before that, so a start also writes again all blocks behind the mark.
Other files need neither: nothing names a segment, snapshot or mark before its sync has succeeded.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, final

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.store.disk import Disk, DiskFile
from amqbroker.store.journal import JOURNAL_FILE_BYTES, RELIEF, Batch, Journal
from amqbroker.store.journal_end import JournalEnd
from amqbroker.store.mark import MARK_NAME, MARK_NEW_NAME, Mark
from amqbroker.store.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SNAPSHOT_NAME,
    SNAPSHOT_NEW_NAME,
    file_header,
    journal_name,
    journal_number,
)
from amqbroker.store.recovery import Problem, Recovered, Recovery
from amqbroker.store.reserve import (
    FREE_BYTES_MIN,
    LAST_RESERVE_NAME,
    REFILL_FREE_BYTES_MIN,
    RESERVE_NAME,
    Reserve,
)
from amqbroker.store.segment import cut_short
from amqbroker.store.segment_outbox import SegmentWrite
from amqbroker.store.segments import SEGMENT_SUFFIX, SEGMENTS_FOLDER

# Locked while a node runs; holds its process id.
LOCK_NAME: Final = "lock"
DAMAGED_SUFFIX: Final = ".damaged"


@final
class JournalFiles:
    """The journal's files on a disk: what is open, and whether it may still be written to."""

    def __init__(
        self,
        disk: Disk,
        file: DiskFile | None,
        numbers: list[int],
        first_header: bytes = b"",
        damaged: frozenset[str] = frozenset(),
    ) -> None:
        """`numbers` are those of all files that hold anything, and last of the one that is open.

        A start on a full disk has no `file` yet: the first batch begins it with `first_header`.
        """
        self._disk = disk
        self._numbers = numbers
        # Files in which a start found damage: somebody may want to look at them.
        self._damaged = damaged
        self._end = None if file is None else JournalEnd(file)
        self._first_header = first_header
        self._number = numbers[-1]
        self._name = journal_name(self._number)
        # This start began it, and none before: the number tells the lives of a node apart.
        self.began = numbers[-1]
        self._size = FILE_HEADER_BYTES
        self._synced_size = FILE_HEADER_BYTES
        self._failure = ""
        # A file has gone, and a crash may bring it back.
        self._has_deleted = False
        # How to undo what a batch did beside the journal: files, and the size that they had; 0:
        # none.
        self._undo: list[tuple[str, int]] = []
        # The last file of which the mark names a block, and the mark.
        self._marked = 0
        self._mark_file: DiskFile | None = None
        # A synced batch that no mark names yet.
        self._unmarked: Batch | None = None
        # In the order in which they are released.
        self._reserves: list[Reserve] = []

    def keep_reserve(self) -> None:
        """Set some disk space aside for the time when the disk is full."""
        self._reserves = [
            Reserve(self._disk, RESERVE_NAME, FREE_BYTES_MIN),
            Reserve(self._disk, LAST_RESERVE_NAME, REFILL_FREE_BYTES_MIN),
        ]
        for reserve in self._reserves:
            reserve.refill()

    def write(self, batch: Batch, marks: bool = True) -> None:
        """Write a batch, durably if it says so. After a DiskFullError nothing of it is there, and
        any batch may follow; another DiskError is for good: raised ever after.

        Without `marks` the caller calls `mark` soon, so that many small batches share one mark.
        """
        if self._failure:
            raise DiskError(self._failure)
        try:
            self._write_with_reserve(batch)
        except DiskFullError:
            raise
        except DiskError as error:
            self._fail(error)
            raise
        self._undo.clear()
        if batch.sync:
            self._unmarked = batch
            if marks or batch.is_last or self._marked != self._number:
                self.mark()
        for reserve in self._reserves:
            reserve.refill()

    def mark(self) -> None:
        """Remember that the last synced block is there."""
        batch, self._unmarked = self._unmarked, None
        if batch is not None:
            # It is a help, and nothing depends on it; the next batch tries again.
            with suppress(DiskError):
                self._mark(batch)

    def close(self) -> None:
        """Give the open files back."""
        self.mark()
        if self._mark_file is not None:
            with suppress(DiskError):
                self._mark_file.close()
        if self._end is not None:
            self._end.close()

    def cut_room(self) -> None:
        """Let the journal end with its last block: from then on its file only grows."""
        if self._end is not None:
            self._end.cut_room()

    def _open_end(self) -> JournalEnd:
        """The end of the journal file that is written to."""
        assert self._end is not None
        return self._end

    def _fail(self, error: DiskError) -> None:
        """Refuse all further batches, and cut off the bytes that may not be on the disk."""
        self._failure = f"the journal failed before: {error}"
        end, self._end = self._end, None
        if end is not None:
            with suppress(DiskError):
                end.close()
            # Without a sync: another failed one can make btrfs read-only.
            with suppress(DiskError):
                self._disk.shorten(self._name, self._synced_size)

    def _write_with_reserve(self, batch: Batch) -> None:
        """Write a batch. If it only frees space, and deletes files, it may use the last reserve."""
        try:
            self._write_or_undo(batch)
        except DiskFullError:
            deletes = batch.position == RELIEF and bool(batch.deletable or batch.unlinks)
            if not (deletes and self._reserves and self._reserves[-1].release()):
                raise
            self._write_or_undo(batch)

    def _write_or_undo(self, batch: Batch) -> None:
        number, size = self._number, self._size
        try:
            if self._end is None:
                self._end = JournalEnd(_begin_file(self._disk, self._number, self._first_header))
            self._write(batch)
        except DiskFullError:
            try:
                self._undo_batch(number, size)
            except DiskError as error:
                raise DiskError(str(error)) from error
            raise

    def _write(self, batch: Batch) -> None:
        disk = self._disk
        self._write_segments(batch.segments)
        if batch.starts_file:
            self._start_file(batch.file_number)
        assert batch.file_number == self._number, (batch.file_number, self._number)
        self._size += self._open_end().write(batch)
        if batch.sync or batch.deletable:
            self._synced_size = self._size
        if batch.starts_file:
            self._sync_folder()
        if batch.snapshot is not None:
            self._write_snapshot(batch.snapshot)
        if batch.deletable:
            try:
                self._let_go(batch)
            except DiskFullError as error:
                # The snapshot covers the batch: it cannot be undone any more.
                raise DiskError(str(error)) from error
        # Nothing is lost if these fail: nothing names the files any more, and a start removes them.
        for name in batch.set_aside:
            with suppress(DiskError):
                disk.rename(name, name + DAMAGED_SUFFIX)
                disk.sync_folder(SEGMENTS_FOLDER)
        for name in batch.unlinks:
            with suppress(DiskError):
                disk.delete(name)
        for name, size in batch.cuts:
            with suppress(DiskError):
                disk.shorten(name, size)

    def _start_file(self, number: int) -> None:
        # Batches without a sync may still be on their way, and a torn end is only expected in the
        # last file.
        before = self._open_end()
        before.cut_room()
        before.sync()
        self._synced_size = self._size
        file = self._disk.create(journal_name(number))
        self._undo.append((journal_name(number), 0))
        self._numbers.append(number)
        self._end = JournalEnd(file)
        self._number = number
        self._name = journal_name(number)
        self._size = 0
        self._synced_size = 0
        before.close()

    def _let_go(self, batch: Batch) -> None:
        """Journal files go, and get another name if they are damaged. Nobody misses them."""
        disk = self._disk
        count = len(batch.deletable)
        assert batch.deletable == self._numbers[:count], (batch.deletable, self._numbers)
        del self._numbers[:count]
        try:
            self._mark_anew(batch)
        except DiskError:
            # Without a mark nothing is missed.
            self._marked = 0
            if MARK_NAME in disk.list_names():
                disk.delete(MARK_NAME)
                self._sync_folder()
        for number in batch.deletable:
            if self._has_deleted:
                self._sync_folder()
            name = journal_name(number)
            if name in self._damaged:
                disk.rename(name, name + DAMAGED_SUFFIX)
            else:
                disk.delete(name)
            self._has_deleted = True

    def _write_segments(self, writes: list[SegmentWrite]) -> None:
        """All of them are on disk before the journal says so."""
        disk = self._disk
        creates = False
        for write in writes:
            is_new = write.offset == 0
            file = disk.create(write.name) if is_new else disk.open_append(write.name)
            self._undo.append((write.name, write.offset))
            try:
                file.write(write.chunks)
                if write.sync:
                    file.sync()
            finally:
                file.close()
            creates = creates or is_new
        if creates:
            disk.sync_folder(SEGMENTS_FOLDER)

    def _write_snapshot(self, snapshot: bytes) -> None:
        disk = self._disk
        file = disk.create(SNAPSHOT_NEW_NAME)
        self._undo.append((SNAPSHOT_NEW_NAME, 0))
        try:
            file.write([snapshot])
            file.sync()
        finally:
            file.close()
        disk.rename(SNAPSHOT_NEW_NAME, SNAPSHOT_NAME)
        self._undo.pop()
        self._sync_folder()

    def _mark(self, batch: Batch) -> None:
        """Remember that this block is there.

        Mostly that is not synced: a process that is killed leaves it to the system, and after a
        power cut an older mark is as true.
        """
        if batch.is_last or self._marked != self._number:
            self._mark_anew(batch)
        elif self._mark_file is not None:
            self._mark_file.write([self._make_mark(batch).encode()])

    def _mark_anew(self, batch: Batch) -> None:
        """Remember which file is the first one, and which the last: a start misses these two by
        nothing else."""
        if self._mark_file is not None:
            self._mark_file.close()
            self._mark_file = None
        _write_mark(self._disk, self._make_mark(batch))
        self._marked = self._number
        self._mark_file = self._disk.open_fixed(MARK_NAME)

    def _make_mark(self, batch: Batch) -> Mark:
        oldest = self._numbers[0]
        if oldest == self._number and self._size <= FILE_HEADER_BYTES:
            oldest = 0  # a start that finds nothing in it removes it
        return Mark(batch.file_number, batch.sequence, oldest)

    def _sync_folder(self) -> None:
        self._disk.sync_folder()
        self._has_deleted = False

    # A full disk.

    def _undo_batch(self, number: int, size: int) -> None:
        """Go back to before the batch, whose journal file this was. The last write may be torn."""
        disk = self._disk
        undo = self._undo[::-1]
        self._undo = []
        if self._reserves:
            self._reserves[0].release()
        if self._end is None:
            return
        self._end.close()
        if number == self._number:
            self._synced_size = min(self._synced_size, size)
            disk.truncate(self._name, size)
        for name, before in undo:
            if before == 0:
                # A crash may bring the name back, but not what the file said: a journal file would
                # name messages in segments that were cut.
                disk.truncate(name, 0)
                disk.delete(name)
            else:
                disk.truncate(name, before)
        self._end = JournalEnd(disk.open_append(journal_name(number)))
        if number != self._number:
            self._numbers.pop()
            self._number = number
            self._name = journal_name(number)
        self._size = size
        self._synced_size = size


def _write_mark(disk: Disk, mark: Mark) -> None:
    """Replace the mark. What it names is synced."""
    if MARK_NEW_NAME in disk.list_names():
        disk.delete(MARK_NEW_NAME)
    file = disk.create(MARK_NEW_NAME)
    try:
        file.write([mark.encode()])
        file.sync()
    finally:
        file.close()
    disk.rename(MARK_NEW_NAME, MARK_NAME)
    disk.sync_folder()


def read_folder(disk: Disk) -> Recovered:
    """Read the folder and change nothing. Raises DiskError if a start must not go on."""
    names = disk.list_names()
    recovery = Recovery()
    if MARK_NAME in names:
        recovery.add_mark(disk.read(MARK_NAME))
    if SNAPSHOT_NAME in names:
        recovery.add_snapshot(disk.read(SNAPSHOT_NAME))
    numbers = _journal_numbers(names)
    for number in numbers:
        recovery.add_file(number, disk.read(journal_name(number)), number == numbers[-1])
    return recovery.finish()


def open_folder(
    disk: Disk, seed: bytes, file_bytes_max: int = JOURNAL_FILE_BYTES
) -> tuple[Recovered, Journal, JournalFiles]:
    """Recover, and make the folder ready for the first batch. `seed` is random.

    On a full disk the reserve goes for it. If there is no room then either, the new journal file is
    begun with the first batch for which there is.
    """
    try:
        return _open_folder(disk, seed, file_bytes_max, False)
    except DiskFullError:
        if RESERVE_NAME in disk.list_names():
            disk.delete(RESERVE_NAME)
        return _open_folder(disk, seed, file_bytes_max, True)


def _open_folder(
    disk: Disk, seed: bytes, file_bytes_max: int, is_full: bool
) -> tuple[Recovered, Journal, JournalFiles]:
    names = disk.list_names()
    existing = _journal_numbers(names)
    if is_full and existing:
        # There may be no room to write its end again, so read what the disk really has.
        disk.drop_cache(journal_name(existing[-1]))
    recovered = read_folder(disk)
    number = max([recovered.marked_number, *existing]) + 1
    if SNAPSHOT_NEW_NAME in names:
        disk.delete(SNAPSHOT_NEW_NAME)
    _cut_torn_tail(disk, recovered)
    if not is_full:
        _make_last_durable(disk, recovered)
    disk.make_folder(SEGMENTS_FOLDER)
    _tidy_segments(disk, recovered)
    header = file_header(JOURNAL_MAGIC, number, seed)
    numbers = [found.number for found in recovered.files if found.blocks]
    file: DiskFile | None = None
    try:
        file = _begin_file(disk, number, header)
    except DiskFullError:
        if not is_full:
            if journal_name(number) in disk.list_names():
                disk.delete(journal_name(number))
            raise
    else:
        try:
            _write_mark(disk, Mark(number, recovered.sequence, numbers[0] if numbers else 0))
            # The mark before may name one of these.
            _remove_empty(disk, recovered)
        except DiskError as error:
            if not isinstance(error, DiskFullError):
                file.close()
                raise
    journal = Journal(recovered, number, seed, file_bytes_max)
    damaged = frozenset(problem.file for problem in recovered.problems)
    return recovered, journal, JournalFiles(disk, file, [*numbers, number], header, damaged)


def _begin_file(disk: Disk, number: int, header: bytes) -> DiskFile:
    """A new journal file. After a DiskFullError it is empty, and can be begun again: the next start
    sees by it that a broker may have served since a clean stop."""
    name = journal_name(number)
    file = disk.open_append(name) if name in disk.list_names() else disk.create(name)
    try:
        file.write([header])
        file.sync()
        disk.sync_folder()
    except DiskError as error:
        file.close()
        if isinstance(error, DiskFullError):
            disk.truncate(name, 0)
        raise
    return file


def _cut_torn_tail(disk: Disk, recovered: Recovered) -> None:
    """The last file ends with its last sound block; it is the only one that a crash may tear."""
    torn = recovered.torn_tail
    if torn is None:
        return
    if recovered.misses_blocks():
        _keep_copy(disk, torn.file)
    if torn.offset == 0 and recovered.files[-1].size > FILE_HEADER_BYTES:
        # A crash tears the header of a file only together with its first batch. Where more than
        # that might be lost, a person can still look at it.
        disk.rename(torn.file, torn.file + DAMAGED_SUFFIX)
        disk.sync_folder()
    else:
        disk.truncate(torn.file, torn.offset)


def _keep_copy(disk: Disk, name: str) -> None:
    """Keep a copy of a damaged file whose end was synced: somebody may want to look at it."""
    copy = name + DAMAGED_SUFFIX
    if copy in disk.list_names():
        disk.delete(copy)
    file = disk.create(copy)
    try:
        file.write([disk.read(name)])
        file.sync()
    except DiskFullError:
        disk.delete(copy)
    finally:
        file.close()


def _make_last_durable(disk: Disk, recovered: Recovered) -> None:
    """Make sure that the disk has all that was read from the last journal file.

    A killed process may have left the end of the file unsynced, or its last sync may have failed.
    """
    if recovered.files:
        last = recovered.files[-1]
        name = journal_name(last.number)
        if name in disk.list_names():
            disk.write_again(name, last.marked_size)


def _tidy_segments(disk: Disk, recovered: Recovered) -> None:
    """Remove segments that nothing names: of transient messages, or of a write before a crash.

    If the journal is damaged, it may have named them: then they are kept aside. Those that are
    missing or too short are problems.
    """
    problems = recovered.problems
    is_damaged = bool(problems)
    named = {
        segment.name.removeprefix(SEGMENTS_FOLDER + "/"): segment
        for segments in recovered.segments.values()
        for segment in segments
    }
    for name, size in disk.sizes(SEGMENTS_FOLDER).items():
        found = named.pop(name, None)
        if found is not None:
            if size < found.size:
                problems.append(Problem(found.name, size, cut_short(found)))
            continue
        if not name.endswith(SEGMENT_SUFFIX):
            continue
        path = f"{SEGMENTS_FOLDER}/{name}"
        if is_damaged:
            disk.rename(path, path + DAMAGED_SUFFIX)
        else:
            disk.delete(path)
    for segment in named.values():
        what = f"missing, with {segment.live()} messages"
        problems.append(Problem(segment.name, 0, what))


def _remove_empty(disk: Disk, recovered: Recovered) -> None:
    """Remove files of starts that wrote nothing. What is only unreadable stays, and is reported."""
    names = disk.list_names()
    torn = recovered.torn_tail
    for file in recovered.files:
        name = journal_name(file.number)
        is_cut = torn is not None and torn.file == name
        if file.blocks == 0 and name in names and (is_cut or file.size <= FILE_HEADER_BYTES):
            disk.delete(name)


def _journal_numbers(names: list[str]) -> list[int]:
    return sorted(number for number in map(journal_number, names) if number is not None)
