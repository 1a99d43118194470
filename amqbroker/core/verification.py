"""Background verification: reads the node's files again and again, to find damage early.

The journal's files and the segments are scanned independently (see scans.py), so that a long
backlog does not delay the checks of the journal. The two scans take turns, and share
`store.verify_bytes_per_second`. At most one read is in flight.

A problem is reported only if several reads in a row find it. An I/O error may be temporary, and the
mark may be read while it is being overwritten.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.core.scans import JournalScan, Scan, SegmentScan
from amqbroker.queues.memory import FileRead
from amqbroker.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The minimum time between the starts of two passes.
PASS_INTERVAL_S: Final = 4.0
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
# The number of files that one turn may pass over because they need no check.
SKIPS_PER_TURN: Final = 256
SKIP_PAUSE_S: Final = 0.001


@final
class VerificationRead(FileRead):
    """A read that should bypass the page cache. A missing file may be reported as an empty one."""

    def __init__(self, scan: Scan, name: str, offset: i64, length: i64) -> None:
        super().__init__(name, offset, length)
        self.scan = scan


@final
class Verifier(TimerTarget):
    """Schedules the reads of one node's background verification.

    `id_file_name` is the file that holds the node's id, or "" if there is none.
    """

    def __init__(self, broker: Broker, id_file_name: str) -> None:
        self._broker = broker
        self._scans: list[Scan] = [JournalScan(broker, id_file_name), SegmentScan(broker)]
        self.pass_interval_s = PASS_INTERVAL_S
        self.read_bytes_max: i64 = READ_BYTES_MAX
        self.verified_bytes = 0
        # The time by which the configured rate allows all the reads made so far.
        self._rested_at = broker.now
        self._timer: Timer | None = None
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

    def on_timer(self, kind: int, now: float) -> None:
        self._timer = None
        self._continue()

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
        timers = self._broker.timers
        if self._timer is not None:
            timers.cancel(self._timer)
        self._timer = timers.set(deadline, self, 0) if self._rate() > 0 else None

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
            self._wake_at(now + SKIP_PAUSE_S)
        else:
            self._wake_at(min([scan.began_at for scan in self._scans]) + self.pass_interval_s)

    def _find_file(self, scan: Scan) -> None:
        """Set `scan.check` to a file that is in use, if one is due and can be found quickly."""
        now = self._broker.now
        for _ in range(SKIPS_PER_TURN):
            if scan.check is not None and scan.is_in_use(scan.check):
                return
            scan.check = None
            scan.failure_count = 0
            if scan.has_files():
                scan.check = scan.take_file()
            elif scan.is_in_pass:
                scan.is_in_pass = False
                scan.pass_count += 1
                scan.verified_at = scan.began_at
            elif now >= scan.began_at + self.pass_interval_s:
                scan.is_in_pass = True
                scan.began_at = now
                scan.begin_pass()
            else:
                return
