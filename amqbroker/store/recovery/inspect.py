"""Offline inspection of a stopped node's data directory.

Startup reads as little as possible, whereas inspection reads every byte. It continues past damage,
reports it by file and offset, and modifies nothing. The reported queue contents match those of a
real startup, because both use `Recovery`.

There are two kinds of findings:

- A problem is durable data that is missing or has changed.
- A note is a normal leftover of a crash that the next startup cleans up, such as a truncated final
  block, an incomplete snapshot or an unreferenced segment.

A damaged block at the end of the last file is a note if it is truncated or ends in zeros, which is
how a crash leaves it. Otherwise it points to a faulty disk and is a problem.

An encrypted directory can be inspected without its keys. Only its checksums are verified then.
"""

from collections.abc import Callable, Iterator
from typing import Final, final, override

from librt.strings import read_i64_be
from mypy_extensions import i64

from amqbroker import SOCKET_NAME
from amqbroker.errors import DiskError
from amqbroker.message import Entry, Message
from amqbroker.store.directory import (
    BACKUP_NOTE_NAME,
    DAMAGED_SUFFIX,
    LOCK_NAME,
    ORIGIN_NAME,
    REASON_NAME,
    SET_ASIDE_PREFIX,
)
from amqbroker.store.disk import HISTORY_DIRECTORY, Disk
from amqbroker.store.encryption.key_usage import stored_features
from amqbroker.store.encryption.keyring import TAMPERED_BLOCK, FileCipher, Keyring, key_id_in
from amqbroker.store.format.blocks import INCOMPLETE_BLOCK, BlockReader
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.format.mark import MARK_NAME, MARK_NEW_NAME
from amqbroker.store.format.records import (
    BLOCK_HEADER_BYTES,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    MAGIC_BYTES,
    SNAPSHOT_COPY_NAME,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAME,
    SNAPSHOT_NAMES,
    SNAPSHOT_NEW_NAME,
    FileHeader,
    RecordError,
    RecordVisitor,
    SegmentRecord,
    header_crc,
    journal_name,
    journal_number,
    read_file_header,
    read_records,
    snapshot_label,
)
from amqbroker.store.format.seeds import SEEDS_NAME
from amqbroker.store.format.segment_file import (
    FLAG_DURABLE,
    FLAG_REDELIVERED,
    SEGMENT_MAGIC,
    SEGMENT_SUFFIX,
    SEGMENTS_DIRECTORY,
    SegmentReader,
    segment_header,
)
from amqbroker.store.horizon_seal import SEAL_NAME
from amqbroker.store.recovery.replay import Problem, Recovered, Recovery, refuse_damage
from amqbroker.store.recovery.salvage import NEEDS_REPAIR_NAME, read_salvaging
from amqbroker.store.reserve import RESERVE_NAMES
from amqbroker.store.segments.segment import Segment, describe_truncation
from amqbroker.store.snapshot_copies import SnapshotCopies

# The smallest sector. A file that ends in this many zeros indicates a write whose data never
# reached the disk.
SECTOR_BYTES_MIN: Final = 512
UNKNOWN: Final = -1
# Names that belong in a data directory, besides the journal files and the lock.
KNOWN_NAMES: Final = (
    *(*SNAPSHOT_NAMES, MARK_NAME, SEEDS_NAME, SOCKET_NAME, SEAL_NAME, *RESERVE_NAMES),
    *(SEGMENTS_DIRECTORY, HISTORY_DIRECTORY, ORIGIN_NAME, BACKUP_NOTE_NAME),
)


@final
class FileReport:
    """Statistics of one journal file or snapshot. The counts cover only intact blocks."""

    def __init__(self, name: str, number: int, size: int) -> None:
        self.name = name
        # The number in the file header. In a snapshot, it is the sequence number of the last
        # journal block covered.
        self.number = number
        self.size = size
        self.blocks = 0
        self.first_sequence = 0
        self.last_sequence = 0
        self.records = 0
        # Number of message records. A message routed to several queues has one record per queue.
        self.messages = 0


@final
class SegmentReport:
    """Statistics of one segment file. `live` is the number of unsettled durable messages.

    If the journal references the segment, `first` and `last` give its index range, and
    `valid_bytes` its valid length.
    """

    def __init__(self, name: str, size: int) -> None:
        self.name = name
        self.size = size
        self.is_referenced = False
        self.queue_id = 0
        self.first = 0
        self.last = 0
        self.valid_bytes = 0
        self.live = 0
        # Number of live messages that can actually be read.
        self.readable_count = 0
        self.settled: list[tuple[int, int]] = []


@final
class QueueReport:
    """The message counts that startup would recover for one durable queue."""

    def __init__(self, queue_id: int, next_index: int) -> None:
        self.queue_id = queue_id
        self.next_index = next_index
        self.in_journal = 0
        self.in_segments = 0
        self.segments = 0

    def messages(self) -> int:
        """Return the total number of stored messages."""
        return self.in_journal + self.in_segments


@final
class DirectoryReport:
    """The result of an inspection.

    If the node would refuse to start, `recovered` is None and `refusal` gives the reason.
    `recovered` is also None if `is_checksums_only` is set, because the keys were not available.
    """

    def __init__(self) -> None:
        self.files: list[FileReport] = []
        self.segments: list[SegmentReport] = []
        self.queues: list[QueueReport] = []
        self.unknown_files: list[str] = []
        self.problems: list[Problem] = []
        self.notes: list[Problem] = []
        self.recovered: Recovered | None = None
        self.refusal = ""
        self.features = 0
        self.is_checksums_only = False


@final
class StoredMessage:
    """A message stored on disk, with its location."""

    __slots__ = ("deliveries", "expires_at", "file", "index", "message", "redelivered")

    def __init__(
        self,
        index: i64,
        file: str,
        message: Message,
        expires_at: i64,
        deliveries: i64,
        redelivered: bool,
    ) -> None:
        self.index: i64 = index
        self.file = file
        self.message = message
        self.expires_at: i64 = expires_at
        self.deliveries: i64 = deliveries
        self.redelivered = redelivered


@final
class _RecordCounter(RecordVisitor):
    """A visitor that counts the records of one file."""

    def __init__(self) -> None:
        self.records = 0
        self.messages = 0
        self.has_end = False

    @override
    def on_message(self, queue_id: i64, index: i64, record_at: i64, message_at: i64) -> None:
        self.records += 1
        self.messages += 1

    @override
    def on_settled(self, queue_id: i64, first: i64, last: i64) -> None:
        self.records += 1

    @override
    def on_redelivered(self, queue_id: i64, first: i64, last: i64) -> None:
        self.records += 1

    @override
    def on_deliveries(self, queue_id: i64, index: i64, deliveries: i64) -> None:
        self.records += 1

    @override
    def on_publish_number(self, queue_id: i64, source: i64, number: i64) -> None:
        self.records += 1

    @override
    def on_define(self, key: bytes, value: bytes) -> None:
        self.records += 1

    @override
    def on_undefine(self, key: bytes) -> None:
        self.records += 1

    @override
    def on_stopped(self) -> None:
        self.records += 1

    @override
    def on_next_index(self, queue_id: i64, index: i64) -> None:
        self.records += 1

    @override
    def on_next_queue(self, queue_id: i64) -> None:
        self.records += 1

    @override
    def on_end(self) -> None:
        self.records += 1
        self.has_end = True

    @override
    def on_segment(self, record: SegmentRecord) -> None:
        self.records += 1


@final
class _Inspection:
    """A single pass over a data directory."""

    def __init__(self, disk: Disk, keyring: Keyring | None) -> None:
        self._disk = disk
        self._keyring = keyring
        self._recovery = Recovery(keyring, needs_repair=NEEDS_REPAIR_NAME in disk.list_names())
        # Sequence number of the last intact journal block read so far.
        self._sequence = UNKNOWN
        self._snapshot_sequence = 0
        self._read_errors: dict[str, str] = {}
        self._snapshots: SnapshotCopies | None = None
        self.report = DirectoryReport()
        self.report.features = stored_features(disk)
        self.report.is_checksums_only = keyring is None and self.report.features & ENCRYPTION != 0

    def run(self) -> None:
        """Inspect every file and fill in the report."""
        names = self._disk.list_names()
        numbers = sorted(number for number in map(journal_number, names) if number is not None)
        known = {journal_name(number) for number in numbers}
        for name in SNAPSHOT_NAMES:
            if name in names:
                self._check_snapshot(name)
        self._recover(self._load_snapshot)
        if MARK_NAME in names:
            self._check_mark()
        if SEEDS_NAME in names:
            self._recovery.add_seeds(self._read(SEEDS_NAME) or b"")
        for number in numbers:
            self._check_journal_file(number, number == numbers[-1])
        for name in names:
            if name == SNAPSHOT_NEW_NAME:
                self._add_note(name, 0, "incomplete snapshot: the next start removes it")
                self._check_snapshot(name)
            elif name == MARK_NEW_NAME:
                self._add_note(name, 0, "incomplete end-of-journal mark: the next start removes it")
            elif name == NEEDS_REPAIR_NAME:
                self._add_note(name, 0, "a start found damage, which the next start will repair")
            elif name.startswith(SET_ASIDE_PREFIX):
                self._add_note(name, 0, "data that the node has set aside, which is not checked")
            elif name == LOCK_NAME:
                self._check_lock_file()
            elif name.endswith(DAMAGED_SUFFIX):
                self._add_note(name, 0, "damaged file, kept for inspection")
            elif name not in KNOWN_NAMES and name != REASON_NAME and name not in known:
                self.report.unknown_files.append(name)
        self._recover(self._finish_recovery)
        self._check_segments(bool(self.report.problems or self.report.refusal))

    def _recover(self, step: Callable[[], None]) -> None:
        """Run a step of recovery, unless the keys are missing or an earlier step has failed."""
        if not (self.report.refusal or self.report.is_checksums_only):
            try:
                step()
            except DiskError as error:
                self.report.refusal = str(error)

    def _load_snapshot(self) -> None:
        self._snapshots = SnapshotCopies(self._disk)
        self._snapshots.load(self._recovery, is_cluster_node=False)

    def _finish_recovery(self) -> None:
        recovered = self.report.recovered = self._recovery.finish(self._disk)
        self.report.problems += [
            each
            for each in recovered.problems
            if each.file in (SNAPSHOT_NAME, MARK_NAME) or each.file.endswith(SEGMENT_SUFFIX)
        ]
        self._count_queues(recovered)
        assert self._snapshots is not None
        self._snapshots.report(recovered, is_cluster_node=False)
        reported = {each.file for each in self.report.problems}
        self.report.problems += [each for each in recovered.repaired if each.file not in reported]
        refuse_damage(recovered, self._keyring)

    def _cipher(self, label: str, header: FileHeader | None) -> FileCipher | None:
        """Return the cipher for a file, or None if the file is plain or its key is missing."""
        keyring = self._keyring
        if keyring is None or (
            header is not None and key_id_in(header.seed) not in keyring.key_ids
        ):
            return None
        return FileCipher(keyring, label)

    def _can_decode(self, cipher: FileCipher | None) -> bool:
        return cipher is not None or self.report.features & ENCRYPTION == 0

    # Checks of the snapshot and the journal files.

    def _check_snapshot(self, name: str) -> None:
        data = self._read(name)
        if data is None:
            return
        is_current = name in SNAPSHOT_NAMES
        findings = self.report.problems if is_current else self.report.notes
        file = FileReport(name, 0, len(data))
        if name != SNAPSHOT_COPY_NAME:
            self.report.files.append(file)
        header = self._read_header(name, data, SNAPSHOT_MAGIC, findings)
        if header is None:
            findings.append(Problem(name, 0, "the file header is damaged or incomplete"))
            file.number = UNKNOWN
        else:
            file.number = header.number
            counter = _RecordCounter()
            cipher = self._cipher(snapshot_label(header.number), header)
            reader = self._check_blocks(file, data, header.crc, cipher, counter, findings)
            if reader.tail_offset >= 0:
                findings.append(Problem(name, reader.tail_offset, reader.tail_description))
            elif not counter.has_end and self._can_decode(cipher) and not reader.tampered:
                findings.append(Problem(name, len(data), "the end is missing"))
        if name == SNAPSHOT_NAME or (is_current and file.number > self._snapshot_sequence):
            self._snapshot_sequence = file.number

    def _check_mark(self) -> None:
        data = self._read(MARK_NAME)
        if data is not None:
            self._recover(lambda: self._recovery.add_mark(data))

    def _check_journal_file(self, number: int, is_last: bool) -> None:
        name = journal_name(number)
        data = self._read(name)
        read_error = self._read_errors.get(name, "")
        is_last = is_last and not read_error
        if data is None:
            self.report.refusal = self.report.refusal or f"{name} cannot be read"
            return
        file = FileReport(name, number, len(data))
        self.report.files.append(file)
        if not data:
            self._add_note(name, 0, "empty: a startup was interrupted")
            return
        problems = self.report.problems
        header = self._read_header(name, data, JOURNAL_MAGIC, problems)
        if header is not None:
            if header.number != number:
                description = f"the header says that this is {journal_name(header.number)}"
                problems.append(Problem(name, MAGIC_BYTES + 4, description))
        else:
            header = self._recovery.recover_header(number, data)
            if header is not None:
                description = "the file header is damaged; the blocks after it are readable"
                problems.append(Problem(name, 0, description))
            else:
                self._check_tail(name, 0, "the file header is damaged or incomplete", data, is_last)
        if header is not None:
            cipher = self._cipher(name, header if header.seed else None)
            reader = self._check_blocks(file, data, header.crc, cipher, _RecordCounter(), problems)
            if reader.tail_offset >= 0:
                self._check_tail(name, reader.tail_offset, reader.tail_description, data, is_last)
        self._recover(lambda: self._recovery.add_file(number, data, is_last, read_error))

    def _read_header(
        self, name: str, data: bytes, magic: bytes, findings: list[Problem]
    ) -> FileHeader | None:
        """Decode a file header. An unsupported version is reported as a problem, not raised."""
        try:
            return read_file_header(name, data, magic)
        except DiskError as error:
            findings.append(Problem(name, MAGIC_BYTES, str(error)))
        # Continue anyway, to check as much of the file as this version understands.
        return FileHeader(read_i64_be(data, MAGIC_BYTES + 4), header_crc(data))

    def _check_blocks(
        self,
        file: FileReport,
        data: bytes,
        file_crc: int,
        cipher: FileCipher | None,
        counter: _RecordCounter,
        findings: list[Problem],
    ) -> BlockReader:
        """Check all blocks of a file, and return the exhausted cursor."""
        reader = BlockReader(data, file_crc, cipher)
        findings += [Problem(file.name, offset, TAMPERED_BLOCK) for offset in reader.tampered]
        reported = 0
        is_journal = journal_number(file.name) is not None
        while reader.next():
            while reported < len(reader.damage):
                findings.append(Problem(file.name, *reader.damage[reported]))
                reported += 1
            sequence: int = reader.sequence
            if is_journal:
                self._check_sequence(file, sequence, reader.start - BLOCK_HEADER_BYTES)
            elif sequence != file.last_sequence + 1:
                description = f"blocks {file.last_sequence + 1} to {sequence - 1} are missing"
                findings.append(Problem(file.name, reader.start - BLOCK_HEADER_BYTES, description))
            if file.blocks == 0:
                file.first_sequence = sequence
            file.blocks += 1
            file.last_sequence = sequence
            if not self._can_decode(cipher):
                continue
            try:
                read_records(reader.plaintext, reader.start, reader.end, counter)
            except RecordError as error:
                findings.append(Problem(file.name, error.offset, error.description))
        file.records = counter.records
        file.messages = counter.messages
        return reader

    def _check_sequence(self, file: FileReport, sequence: int, offset: i64) -> None:
        """Report a gap or a repetition in the sequence numbers of journal blocks."""
        description = ""
        if self._sequence == UNKNOWN:
            if UNKNOWN < self._snapshot_sequence < sequence - 1:
                description = (
                    f"blocks up to {sequence - 1} are missing: the definitions cover those up to"
                    f" {self._snapshot_sequence} only"
                )
        elif sequence <= self._sequence:
            description = f"block {sequence} comes after block {self._sequence}"
        elif sequence > self._sequence + 1:
            description = (
                f"blocks {self._sequence + 1} to {sequence - 1} are missing before this one"
            )
        if description:
            self.report.problems.append(Problem(file.name, offset, description))
        self._sequence = max(self._sequence, sequence)

    def _check_tail(
        self, name: str, offset: i64, description: str, data: bytes, is_last: bool
    ) -> None:
        """Report the bytes after a file's last intact block as a crash leftover or as damage."""
        if not is_last:
            self.report.problems.append(Problem(name, offset, description))
            return
        if data.count(0, offset) == len(data) - offset:
            self._add_note(name, offset, f"unused padding: {len(data) - offset} bytes")
            return
        is_truncated = len(data) - offset < BLOCK_HEADER_BYTES or description == INCOMPLETE_BLOCK
        description = f"{description}; the next start cuts off the last {len(data) - offset} bytes"
        if offset == 0:
            is_truncated = len(data) < FILE_HEADER_BYTES
        end = data[max(offset, len(data) - SECTOR_BYTES_MIN) :]
        if is_truncated or not end.strip(b"\0"):
            self._add_note(name, offset, f"torn by a crash: {description}")
        else:
            self.report.problems.append(Problem(name, offset, description))

    # Checks of segment files.

    def _check_segments(self, journal_is_damaged: bool) -> None:
        referenced: dict[str, Segment] = {}
        recovered = self.report.recovered
        if recovered is not None:
            for segments in recovered.segments.values():
                referenced.update({segment.name: segment for segment in segments})
        try:
            names = self._disk.list_names(SEGMENTS_DIRECTORY)
        except DiskError as error:
            self.report.problems.append(Problem(SEGMENTS_DIRECTORY, 0, str(error)))
            return
        for short_name in names:
            name = f"{SEGMENTS_DIRECTORY}/{short_name}"
            segment = referenced.pop(name, None)
            if segment is not None:
                self._check_referenced_segment(segment)
            elif name.endswith(SEGMENT_SUFFIX) and self.report.is_checksums_only:
                self._check_segment_checksums(name)
            elif name.endswith(SEGMENT_SUFFIX):
                self._check_unreferenced_segment(name, journal_is_damaged)
            elif name.endswith(DAMAGED_SUFFIX):
                self._add_note(name, 0, "damaged file, kept for inspection")
            else:
                self.report.unknown_files.append(name)
        for name, segment in referenced.items():
            self._add_problem(name, 0, f"missing, with {segment.live()} messages")

    def _check_referenced_segment(self, segment: Segment) -> None:
        """Check a segment that the journal references."""
        name = segment.name
        data = self._read(name)
        if data is None:
            return
        report = SegmentReport(name, len(data))
        report.is_referenced = True
        report.queue_id = segment.queue_id
        report.first = segment.first
        report.last = segment.last
        report.valid_bytes = segment.size
        report.live = segment.live()
        report.settled = segment.settled.items()
        self.report.segments.append(report)
        header = segment_header(segment.queue_id, segment.seed)
        for offset in range(FILE_HEADER_BYTES):
            if data[offset : offset + 1] != header[offset : offset + 1]:
                self._add_problem(name, offset, "the file header is damaged")
                break
        if len(data) < segment.size:
            self._add_problem(name, len(data), describe_truncation(segment))
        reader = segment.salvage_reader(data[FILE_HEADER_BYTES:])
        damaged = False
        for offset, description in self._check_segment_blocks(reader, segment, report):
            if offset < segment.size:
                damaged = True
                self._add_problem(name, offset, description)
            else:
                self._add_note(name, offset, f"{description}, beyond the valid part")
        if report.readable_count != report.live and not damaged and len(data) >= segment.size:
            description = (
                f"expected {report.live} messages, but {report.readable_count} can be read"
            )
            self._add_problem(name, FILE_HEADER_BYTES, description)

    def _check_unreferenced_segment(self, name: str, journal_is_damaged: bool) -> None:
        """Check a segment that the journal does not reference.

        Damage in such a segment is harmless unless the journal is damaged too.
        """
        data = self._read(name)
        if data is None:
            return
        report = SegmentReport(name, len(data))
        self.report.segments.append(report)
        findings = self.report.problems if journal_is_damaged else self.report.notes
        description = (
            "the next start renames it to *.damaged"
            if journal_is_damaged
            else "the next start removes it"
        )
        self._add_note(name, 0, f"the journal does not reference it: {description}")
        header = self._read_header(name, data, SEGMENT_MAGIC, findings)
        if header is None:
            findings.append(Problem(name, 0, "the file header is damaged or incomplete"))
            return
        report.queue_id = header.number
        cipher = self._cipher(name, header)
        if not self._can_decode(cipher):
            return
        reader = SegmentReader(
            data[FILE_HEADER_BYTES:], FILE_HEADER_BYTES, len(data), header.crc, False, cipher
        )
        for offset, description in self._check_segment_blocks(reader, None, report):
            findings.append(Problem(name, offset, description))

    def _check_segment_checksums(self, name: str) -> None:
        """Check a segment without the journal's records, which say how much of it is valid.

        An incomplete end may be the leftover of a crash, so it is only a note.
        """
        data = self._read(name)
        if data is None:
            return
        self.report.segments.append(SegmentReport(name, len(data)))
        header = self._read_header(name, data, SEGMENT_MAGIC, self.report.problems)
        if header is None:
            report = self._add_note if len(data) < FILE_HEADER_BYTES else self._add_problem
            report(name, 0, "the file header is damaged or incomplete")
            return
        reader = SegmentReader(data[FILE_HEADER_BYTES:], FILE_HEADER_BYTES, len(data), header.crc)
        while reader.next_block():
            pass
        for offset, description in reader.problems:
            report = self._add_note if description == INCOMPLETE_BLOCK else self._add_problem
            report(name, offset, description)

    def _check_segment_blocks(
        self, reader: SegmentReader, segment: Segment | None, report: SegmentReport
    ) -> list[tuple[int, str]]:
        """Read all blocks, count the live messages, and return the problems found."""
        findings: list[tuple[int, str]] = []
        index: i64 = -1
        while reader.next_block():
            end = reader.offset
            records = 0
            try:
                while reader.next_record() is not None:
                    records += 1
                    if reader.index <= index:
                        findings.append(
                            (end, f"in the preceding block: repeated index {reader.index}")
                        )
                    index = reader.index
                    if segment is None or _is_live(segment, reader):
                        report.readable_count += 1
            except AssertionError, IndexError, ValueError:
                findings.append((end, "in the preceding block: a record cannot be read"))
            else:
                if records != reader.count:
                    description = (
                        f"in the preceding block: {records} records instead of {reader.count}"
                    )
                    findings.append((end, description))
        return [*reader.findings(), *findings]

    # Other checks and helpers.

    def _check_lock_file(self) -> None:
        data = self._read(LOCK_NAME)
        if data is not None and not (data.partition(b"\n")[0].strip().isdigit() or not data):
            self._add_note(LOCK_NAME, 0, "does not hold a process id; nothing depends on it")

    def _count_queues(self, recovered: Recovered) -> None:
        for queue_id in sorted(recovered.next_index):
            queue = QueueReport(queue_id, recovered.next_index[queue_id])
            queue.in_journal = len(recovered.messages.get(queue_id, []))
            segments = recovered.segments.get(queue_id, [])
            queue.segments = len(segments)
            queue.in_segments = sum(segment.live() for segment in segments)
            self.report.queues.append(queue)

    def _read(self, name: str) -> bytes | None:
        try:
            data, read_error = read_salvaging(self._disk, name)
        except DiskError as error:
            self._add_problem(name, 0, str(error))
            return None
        if read_error:
            self._read_errors[name] = read_error
            self._add_problem(name, 0, read_error)
        return data

    def _add_problem(self, name: str, offset: int, description: str) -> None:
        self.report.problems.append(Problem(name, offset, description))

    def _add_note(self, name: str, offset: int, description: str) -> None:
        self.report.notes.append(Problem(name, offset, description))


def _is_live(segment: Segment, reader: SegmentReader) -> bool:
    return (
        reader.flags & FLAG_DURABLE != 0
        and segment.first <= reader.index <= segment.last
        and not segment.settled.contains(reader.index)
    )


def inspect_directory(disk: Disk, keyring: Keyring | None = None) -> DirectoryReport:
    """Inspect a data directory. Raise DiskError only if the directory cannot be listed."""
    inspection = _Inspection(disk, keyring)
    inspection.run()
    return inspection.report


def stored_messages(disk: Disk, recovered: Recovered, queue_id: int) -> Iterator[StoredMessage]:
    """Yield a queue's readable messages in index order.

    Damage in its segments is appended to `recovered.problems`.
    """
    entries = recovered.messages.get(queue_id, [])
    redelivered = recovered.redelivered.get(queue_id)
    delivery_counts = recovered.deliveries.get(queue_id, {})
    at = 0
    for segment in recovered.segments.get(queue_id, []):
        reader = segment.salvage_reader(_read_valid_part(disk, segment, recovered.problems))
        while reader.next_block():
            while True:
                message = reader.next_record()
                if message is None:
                    break
                if not _is_live(segment, reader):
                    continue
                while at < len(entries) and entries[at].index < reader.index:
                    yield _stored_from_entry(entries[at])
                    at += 1
                yield StoredMessage(
                    reader.index,
                    segment.name,
                    message,
                    reader.expires_at,
                    max(reader.deliveries, delivery_counts.get(reader.index, 0)),
                    reader.flags & FLAG_REDELIVERED != 0
                    or (redelivered is not None and redelivered.contains(reader.index)),
                )
        for offset, description in reader.findings():
            recovered.problems.append(Problem(segment.name, offset, description))
    for entry in entries[at:]:
        yield _stored_from_entry(entry)


def _read_valid_part(disk: Disk, segment: Segment, problems: list[Problem]) -> bytes:
    """Return a segment's valid bytes after the file header, or fewer if the file is truncated."""
    try:
        data, read_error = read_salvaging(disk, segment.name)
    except DiskError as error:
        problems.append(Problem(segment.name, 0, str(error)))
        return b""
    if read_error:
        problems.append(Problem(segment.name, 0, read_error))
    if len(data) < segment.size:
        problems.append(Problem(segment.name, len(data), describe_truncation(segment)))
    return data[FILE_HEADER_BYTES : segment.size]


def _stored_from_entry(entry: Entry) -> StoredMessage:
    return StoredMessage(
        entry.index,
        journal_name(entry.file),
        entry.message,
        entry.expires_at,
        entry.deliveries,
        entry.redelivered,
    )
