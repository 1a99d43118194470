"""Background verification: reads the node's files again and again, to find damage early.

The journal's files and the segments are scanned independently, so that a long backlog does not
delay the checks of the journal. The two scans take turns, and share
`store.verify_bytes_per_second`. At most one read is in flight.

A problem is reported only if several reads in a row find it. An I/O error may be temporary, and the
mark may be read while it is being overwritten.

A scan checks only bytes that a finished batch has written. A file may be deleted or replaced while
it is being read, so a problem counts only if the file is still in use afterwards.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.paging.damage import report_damaged_file, report_damaged_segment
from amqbroker.queues.paging.memory import FileRead
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)
from amqbroker.store.format.file_checks import BlockFileCheck, FileCheck, MarkCheck, TextCheck
from amqbroker.store.format.records import (
    JOURNAL_MAGIC,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAMES,
    journal_name,
    journal_number,
)
from amqbroker.store.format.segment_file import SEGMENT_MAGIC
from amqbroker.store.line_ids import base_id

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.store.segments.segment import Segment

# The minimum time between the starts of two passes.
PASS_INTERVAL_S: Final = 4.0
# A scan reads for at most a hundredth of the time, unless its passes would be further apart than
# the maximum.
REST_FACTOR: Final = 100
PASS_INTERVAL_S_MAX: Final = 86_400.0
READ_BYTES_MAX: Final = 512 * 1024
# Each read and each block counts as at least this many bytes, so that the rate also limits the CPU
# time that small files and small blocks take.
READ_COST_BYTES: Final = 64 * 1024
BLOCK_COST_BYTES: Final = 2048
# Reads may be this far ahead of the rate, so that several share one wake-up.
BURST_S: Final = 0.5
ATTEMPTS_MAX: Final = 3
RETRY_AFTER_MISMATCH_S: Final = 0.1
RETRY_AFTER_ERROR_S: Final = 1.0
# The work of deciding whether a file needs a check.
FILE_COST: Final = 8

NEVER: Final = float("-inf")


class Scan:
    """Repeated passes over a set of files. A pass covers the files that exist when it begins."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        # The file that is being checked, and the number of consecutive reads that found a problem.
        self.check: FileCheck | None = None
        self.failure_count = 0
        self.is_in_pass = False
        self.pass_count = 0
        # The bytes that the latest pass has read.
        self.pass_bytes = 0
        # The start times of the latest pass, and of the latest complete one.
        self.began_at = NEVER
        self.verified_at = broker.now

    def begin_pass(self) -> None:
        """List the files to check."""
        raise NotImplementedError

    def has_files(self) -> bool:
        """Return whether the pass has files that `take_file` has not yet taken."""
        raise NotImplementedError

    def take_file(self) -> FileCheck | None:
        """Return a check of the next file, or None if that file needs none."""
        raise NotImplementedError

    def is_in_use(self, check: FileCheck) -> bool:
        """Return whether the file last taken must still have the contents that `check` expects."""
        raise NotImplementedError

    def report(self, check: FileCheck, problem: str) -> None:
        """Report damage in the file last taken, and start its repair."""
        raise NotImplementedError


@final
class JournalScan(Scan):
    """Checks the journal files, the snapshots, the mark and, if it is named, the node id's file."""

    def __init__(self, broker: Broker, id_file_name: str) -> None:
        super().__init__(broker)
        self._id_file_name = id_file_name
        self._checks: list[FileCheck] = []
        self._snapshot_sequence: i64 = 0

    @override
    def begin_pass(self) -> None:
        journal = self.broker.journal
        journal.resume_repair()
        checks: list[FileCheck] = []
        numbers = sorted([number for number, file in journal.files_by_number.items() if file.size])
        for number in numbers:
            size, is_closed = journal.files_by_number[number].size, number != numbers[-1]
            name = journal_name(number)
            checks.append(BlockFileCheck(name, JOURNAL_MAGIC, number, size, is_closed))
        self._snapshot_sequence = sequence = journal.health.snapshot_sequence
        size = journal.health.snapshot_size
        if size > 0 and journal.health.has_both_snapshots:
            checks += [
                BlockFileCheck(each, SNAPSHOT_MAGIC, sequence, size, True)
                for each in SNAPSHOT_NAMES
            ]
        # After a start on a full disk, neither the newest file nor the mark may exist yet.
        if numbers and numbers[-1] == max(journal.files_by_number):
            checks.append(MarkCheck())
        if self._id_file_name:
            checks.append(TextCheck(self._id_file_name, self.broker.context.damage.node_id))
        self._checks = checks

    @override
    def has_files(self) -> bool:
        return bool(self._checks)

    @override
    def take_file(self) -> FileCheck | None:
        return self._checks.pop()

    @override
    def is_in_use(self, check: FileCheck) -> bool:
        journal = self.broker.journal
        if isinstance(check, TextCheck):
            return not self.broker.context.damage.is_id_file_damaged
        number = journal_number(check.name)
        if number is not None:
            return number in journal.files_by_number and number > journal.health.last_suspect_file
        if journal.health.needs_snapshot:
            return False
        if isinstance(check, BlockFileCheck):
            health = journal.health
            is_same = health.snapshot_sequence == self._snapshot_sequence
            return is_same and health.snapshot_size == check.size and not journal.writes_snapshot()
        # A disk that is nearly full may have refused a new mark.
        return not self.broker.alarms.is_disk_low_or_full()

    @override
    def report(self, check: FileCheck, problem: str) -> None:
        context = self.broker.context
        report_damaged_file(context, check.name, f"offset {check.offset}: {problem}")
        if isinstance(check, TextCheck):
            context.damage.is_id_file_damaged = True
        else:
            context.damage.damaged_journal_files[check.name] = True
            self.broker.journal.replace_files()


@final
class SegmentScan(Scan):
    """Checks the segments of all queues, except those already known to be damaged."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker)
        self._segments: list[Segment] = []
        self._segment: Segment | None = None

    @override
    def begin_pass(self) -> None:
        self._segments = list(self.broker.journal.segments.in_use.values())

    @override
    def has_files(self) -> bool:
        return bool(self._segments)

    @override
    def take_file(self) -> FileCheck | None:
        # The newest segments come first, because consumers will read the oldest ones soon anyway.
        segment = self._segment = self._segments.pop()
        size = min(segment.size, segment.readable_bytes)
        if size == 0:
            return None
        name = segment.name
        return BlockFileCheck(name, SEGMENT_MAGIC, segment.queue_id, size, False, segment.crc)

    @override
    def is_in_use(self, check: FileCheck) -> bool:
        segment = self._segment
        assert segment is not None
        assert isinstance(check, BlockFileCheck)
        is_stored = self.broker.journal.segments.in_use.get(segment.name) is segment
        return is_stored and not segment.is_damaged and check.size <= segment.size

    @override
    def report(self, check: FileCheck, problem: str) -> None:
        segment = self._segment
        assert segment is not None
        for queue in self.broker.all_queues():
            if queue.id <= base_id(abs(segment.queue_id)) < queue.id + queue.reserved_id_count():
                report_damaged_segment(queue, segment, check.offset, problem)
                return


@final
class VerificationRead(FileRead):
    """A read that should bypass the page cache. A missing file may be reported as an empty one."""

    def __init__(self, scan: Scan, name: str, offset: i64, length: i64) -> None:
        super().__init__(name, offset, length)
        self.scan = scan


@final
class Verifier(Job):
    """Schedules the reads of one node's background verification.

    `id_file_name` is the file that holds the node's id, or "" if there is none.
    """

    def __init__(self, broker: Broker, id_file_name: str) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        self._scans: list[Scan] = [JournalScan(broker, id_file_name), SegmentScan(broker)]
        self.pass_interval_s = PASS_INTERVAL_S
        self.read_bytes_max: i64 = READ_BYTES_MAX
        self.verified_bytes = 0
        # The time by which the configured rate allows all the reads made so far.
        self._rested_at = broker.now
        self._is_reading = False
        self._is_stopped = False
        self.reschedule()

    def pass_count(self) -> int:
        """Return how often all files have been verified."""
        return min([scan.pass_count for scan in self._scans])

    def age_s(self) -> float:
        """Return the time since the last complete pass began, or since the node's start."""
        return self._broker.now - min([scan.verified_at for scan in self._scans])

    def reschedule(self) -> None:
        """Apply the configured rate."""
        self._rested_at = self._broker.now
        if not self._is_reading:
            self._wake_at(self._broker.now)

    def stop(self) -> None:
        """Start no more reads or repairs, because the node is shutting down."""
        self._is_stopped = True

    @override
    def step(self, budget: Budget) -> bool:
        self._continue()
        return False

    def on_read(self, request: VerificationRead, data: bytes | None, reason: str) -> None:
        """Check the data of a finished read. If it failed, `data` is None."""
        self._is_reading = False
        scan = request.scan
        check = scan.check
        assert check is not None, request.name
        blocks_before = check.block_count
        problem = reason if data is None else check.check(data, request.length)
        size = 0 if data is None else len(data)
        self.verified_bytes += size
        scan.pass_bytes += size
        block_cost = (check.block_count - blocks_before) * BLOCK_COST_BYTES
        self._charge(max(size, block_cost, READ_COST_BYTES))
        if not problem:
            # Progress within a block does not count, because a retry starts that block again.
            if check.is_done or check.block_count > blocks_before + 1:
                scan.failure_count = 0
            scan.check = None if check.is_done else check
        elif self._is_paused() or not scan.is_in_use(check):
            scan.check = None
        elif scan.failure_count + 1 == ATTEMPTS_MAX:
            scan.check = None
            scan.report(check, problem)
        else:
            scan.failure_count += 1
            delay = RETRY_AFTER_ERROR_S if data is None else RETRY_AFTER_MISMATCH_S
            self._wake_at(max(self._broker.now + delay, self._rested_at - BURST_S))
            return
        self._scans.reverse()
        self._continue()

    def _rate(self) -> int:
        return 0 if self._is_stopped else self._broker.config.store.verify_bytes_per_second

    def _is_paused(self) -> bool:
        """Return whether verification is off, or the files may lack data that is in memory."""
        journal = self._broker.journal
        return self._rate() == 0 or journal.broken or journal.is_disk_full()

    def _charge(self, cost_bytes: int) -> None:
        if self._rate() > 0:
            self._rested_at += cost_bytes / self._rate()

    def _wake_at(self, deadline: float) -> None:
        self.cancel()
        if self._rate() > 0:
            self.schedule_at(deadline)

    def _continue(self) -> None:
        """Request the next read, or set the timer for it."""
        now = self._broker.now
        if self._is_paused():
            self._wake_at(now + self.pass_interval_s)
            return
        if self._rested_at > now + BURST_S:
            self._wake_at(self._rested_at)
            return
        for scan in self._scans:
            self._find_file(scan)
            check = scan.check
            if check is not None:
                length = check.next_length(
                    min(self.read_bytes_max, max(self._rate(), READ_COST_BYTES))
                )
                self._rested_at = max(self._rested_at, now)
                self._is_reading = True
                self._broker.memory.reads.append(
                    VerificationRead(scan, check.name, check.offset, length)
                )
                return
        if any(scan.is_in_pass for scan in self._scans):
            self.schedule()
        else:
            # A repair may end the rest early.
            due_at = min([self._next_pass_at(scan) for scan in self._scans])
            self._wake_at(min(due_at, now + self.pass_interval_s))

    def _next_pass_at(self, scan: Scan) -> float:
        interval_s = min(REST_FACTOR * scan.pass_bytes / self._rate(), PASS_INTERVAL_S_MAX)
        if self._broker.journal.health.is_repairing():
            interval_s = 0.0
        return scan.began_at + max(interval_s, self.pass_interval_s)

    def _find_file(self, scan: Scan) -> None:
        """Set `scan.check` to a file that is in use, if one is due and the budget suffices."""
        now = self._broker.now
        while scan.check is None or not scan.is_in_use(scan.check):
            scan.check = None
            scan.failure_count = 0
            if scan.has_files():
                if not self._broker.budget.take_one(FILE_COST):
                    return
                scan.check = scan.take_file()
            elif scan.is_in_pass:
                scan.is_in_pass = False
                scan.pass_count += 1
                scan.verified_at = scan.began_at
            elif now >= self._next_pass_at(scan):
                scan.pass_bytes = 0
                scan.is_in_pass = True
                scan.began_at = now
                scan.begin_pass()
            else:
                return
