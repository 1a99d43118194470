"""The wall clock, on which message deadlines are based.

`ClockHistory` bounds the age of messages and ids that were stamped before the clock was set back.
Their stamps lie in the future. Whether the clock was wrong before the step or is wrong after it is
unknown, so no stamp or deadline is rewritten. But they all arrived before the step, so they are at
least as old as the step, whose age is measured with the monotonic clock:

    10:00   the clock reads a year ahead    a message with a TTL of one hour arrives
    10:05   the clock is corrected          the message counts as arriving now
    11:05                                   the message expires: late, but never early

The history is stored in a node-local record. The time for which the node was stopped does not count
towards the age of the step, because only the wall clock could measure it.

A single broker follows a jump forward, which may be a correction. It may also be a mistake, so the
skipped time does not count towards the age at which a message is deleted:

    10:00                                   a message with a TTL of one hour arrives
    10:05   the clock jumps to 15:05        its stored deadline, 11:00, has passed
    16:00                                   the message expires
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.store.journal.local_records import local_key, write_local_record
from amqbroker.wire.tables import as_int, decode_table, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.store.journal.journal import Journal


# A larger jump of the wall clock relative to the monotonic clock means that the wall clock was set
# or the machine was suspended.
CLOCK_STEP_S: Final = 0.1
# A stamp is in the future if it is further ahead than this. Smaller steps are waited out.
TOLERANCE_MS: Final = 60_000
SAVE_INTERVAL_S: Final = 60.0
RECORD_NAME: Final = "clock"
# The number of jumps forward that are remembered.
JUMPS_MAX: Final = 16
# A message that an unexamined jump has made due is examined again after this time.
RECHECK_MS: Final = 1000


@final
class ClockHistory:
    """The latest step back of a node's wall clock, and its recent jumps forward.

    The methods take the time as `wall_ms`, in Unix milliseconds, and as the monotonic `now`.
    """

    def __init__(self) -> None:
        # The latest time that was stamped on a message or an id since the step.
        self.latest_ms: i64 = 0
        # The latest time that can have been stamped before the step. It is 0 if there was no step,
        # or if the clock has reached that time again.
        self.set_back_from_ms: i64 = 0
        # The monotonic time of the step.
        self._set_back_at = 0.0
        # By log id, the latest deadline that an earlier, longer TTL of that queue can explain.
        self._trusted_until: dict[int, int] = {}
        # The end and the length of each interval that the clock has skipped, oldest first.
        self.jumps: list[tuple[int, int]] = []
        self._saved_latest_ms: i64 = 0
        self._saved_at = 0.0
        self._has_unsaved_change = False

    def observe(self, wall_ms: i64, now: float) -> bool:
        """Look for a step back, and return whether there was a new one."""
        while self.jumps and self.jumps[-1][0] > wall_ms + TOLERANCE_MS:
            # The jump has been undone.
            self.jumps.pop()
            self._has_unsaved_change = True
        if self.latest_ms > wall_ms + TOLERANCE_MS:
            # The margin covers the stamps that were made after the record was last saved.
            self.set_back_from_ms = max(self.set_back_from_ms, self.latest_ms + TOLERANCE_MS)
            self._set_back_at = now
            self.latest_ms = wall_ms
            self._has_unsaved_change = True
            return True
        if 0 < self.set_back_from_ms <= wall_ms:
            self.set_back_from_ms = 0
            self._has_unsaved_change = True
        return False

    def arrival_ms(self, stamp_ms: i64, wall_ms: i64, now: float) -> i64:
        """Return the latest time at which a message with this stamp can have arrived."""
        if stamp_ms <= wall_ms + TOLERANCE_MS:
            return stamp_ms
        if stamp_ms > self.set_back_from_ms:
            # Another node or an older release made the stamp, which itself proves a step.
            self.latest_ms = max(self.latest_ms, stamp_ms)
        self.observe(wall_ms, now)
        return wall_ms - i64((now - self._set_back_at) * 1000)

    def deadline_ms(self, stored_ms: i64, ttl_ms: i64, wall_ms: i64, now: float) -> i64:
        """Return when a stored deadline is due. `ttl_ms` is its longest possible TTL."""
        stamp_ms = stored_ms - ttl_ms
        if stamp_ms > self.set_back_from_ms:
            return stored_ms
        return self.arrival_ms(stamp_ms, wall_ms, now) + ttl_ms

    def add_jump(self, end_ms: int, length_ms: int) -> None:
        """Record that the clock has skipped an interval."""
        self.jumps = [*self.jumps, (end_ms, length_ms)][-JUMPS_MAX:]
        self._has_unsaved_change = True

    # A deadline from an earlier, longer TTL looks as if it had been stamped in the future.

    def trust(self, log_id: i64, deadline_ms: i64) -> None:
        """Record that the deadlines of a log, up to this one, may come from a longer TTL."""
        if not self.is_trusted(log_id, deadline_ms):
            self._trusted_until[log_id] = deadline_ms
            self._has_unsaved_change = True

    def trust_earlier_ttl(self, log_id: i64, ttl_ms: i64, wall_ms: i64) -> None:
        """Trust all deadlines that a TTL can have made, because it is lowered or removed now."""
        self.trust(log_id, max(wall_ms, max(self.latest_ms, self.set_back_from_ms)) + ttl_ms)

    def trust_found(
        self, log_id: i64, deadline_ms: i64, ttl_ms: i64, wall_ms: i64, *, is_from_peer: bool
    ) -> None:
        """Trust a deadline, from disk or a peer, that is too late for the current TTL.

        The TTL may have been lowered under an older release, or before this node had a replica. A
        recorded step explains only the deadlines that this node recovers from its own disk.
        """
        is_explained = self.set_back_from_ms != 0 and not is_from_peer
        if not is_explained and deadline_ms - ttl_ms > wall_ms:
            self.trust(log_id, deadline_ms)

    def is_trusted(self, log_id: i64, deadline_ms: i64) -> bool:
        """Return whether a deadline may come from a longer TTL than the current one."""
        return deadline_ms <= self._trusted_until.get(log_id, 0)

    # The record (docs/internals/formats/definitions.md).

    def load(self, journal: Journal, wall_ms: i64, now: float) -> None:
        """Adopt the stored record, and look for a step that happened while the node was stopped."""
        record = journal.definitions.get(local_key(RECORD_NAME))
        if record is None:
            return
        table = decode_table(record, 0)
        self.latest_ms = self._saved_latest_ms = as_int(table["latest"])
        self.set_back_from_ms = as_int(table["set_back_from"])
        self._set_back_at = now - as_int(table["step_age"]) / 1000
        self._saved_at = now
        jumps = table.get("jumps", {})
        assert isinstance(jumps, dict), jumps
        self.jumps = sorted([(int(end), as_int(length)) for end, length in jumps.items()])
        self.observe(wall_ms, now)
        trusted = table["trusted"]
        assert isinstance(trusted, dict), trusted
        if self.set_back_from_ms != 0:
            # Without a step, `trust_found` rebuilds this table from the recovered deadlines.
            self._trusted_until = {int(key): as_int(value) for key, value in trusted.items()}

    def save(self, journal: Journal, wall_ms: i64, now: float, *, is_stopping: bool) -> None:
        """Store the history if it has changed enough, which is normally at most once a minute."""
        self.observe(wall_ms, now)
        is_set_back = self.set_back_from_ms != 0
        if not (
            self._has_unsaved_change
            or self.latest_ms >= self._saved_latest_ms + TOLERANCE_MS
            or (is_set_back and (is_stopping or now >= self._saved_at + SAVE_INTERVAL_S))
        ):
            return
        trusted: FieldTable = {str(key): value for key, value in self._trusted_until.items()}
        table: FieldTable = {
            "latest": int(self.latest_ms),
            "set_back_from": int(self.set_back_from_ms),
            "step_age": int((now - self._set_back_at) * 1000) if is_set_back else 0,
            "trusted": trusted,
            "jumps": {str(end): length for end, length in self.jumps},
        }
        write_local_record(journal, RECORD_NAME, encode_table(table))
        self._saved_latest_ms, self._saved_at = self.latest_ms, now
        self._has_unsaved_change = False


@final
class WallClock:
    """Unix time, corrected to the time that the cluster has agreed on.

    The methods take `now`, the monotonic time of the current input.
    """

    def __init__(self) -> None:
        # Returns the Unix time in seconds. If it is None, the monotonic time is used instead.
        self.source: Callable[[], float] | None = None
        # The number of seconds by which `source` lags the cluster's time.
        self.offset = 0.0
        self.history = ClockHistory()
        self._arrival_ms: i64 = 0
        self._arrival_read_at = -1.0
        # The number of seconds by which `source` was ahead of the monotonic clock at the last step.
        self._source_lead = 0.0

    def start(self, source: Callable[[], float] | None, now: float) -> None:
        """Take the time from `source`, whose later steps `detect_step` reports."""
        self.source = source
        self._source_lead = 0.0 if source is None else source() - now

    def detect_step(self, now: float, *, is_clustered: bool) -> float:
        """Return the number of seconds by which this clock has newly jumped forward or back.

        Cluster time must not follow a single node's clock, so in a cluster `offset` cancels a step
        of the source, and the result is 0.
        """
        source = self.source
        step = 0.0 if source is None else source() - now - self._source_lead
        if abs(step) < CLOCK_STEP_S:
            return 0.0
        self._source_lead += step
        if is_clustered:
            self.offset -= step
            return 0.0
        return step

    def has_jumped(self, now: float) -> bool:
        """Return whether any jump forward can affect deadlines."""
        return len(self.history.jumps) > 0 or self._has_new_jump(now)

    def _has_new_jump(self, now: float) -> bool:
        source = self.source
        return source is not None and (source() - now - self._source_lead) * 1000 > TOLERANCE_MS

    def postponed_ms(self, deadline_ms: i64, ttl_ms: i64, now: float) -> i64:
        """Return when a deadline is due, if the time that jumps have skipped does not count."""
        for end_ms, length_ms in self.history.jumps:
            # A jump is noticed late, so the stamps of its last moments already follow it.
            if deadline_ms - ttl_ms < end_ms - TOLERANCE_MS // 2:
                # If the TTL is known, it bounds the effect of a stamp that only seems that old.
                latest_ms: i64 = end_ms + (ttl_ms or length_ms)
                deadline_ms = min(deadline_ms + length_ms, latest_ms)
        if self._has_new_jump(now):
            return max(deadline_ms, self.read_ms(now) + RECHECK_MS)
        return deadline_ms

    def read_ms(self, now: float) -> i64:
        """Return the time in Unix milliseconds.

        It is not cached, because the wall clock can be set and keeps running while the machine is
        suspended.
        """
        source = self.source
        return i64(((now if source is None else source()) + self.offset) * 1000)

    def system_ms(self, now: float) -> i64:
        """Return this machine's own time, with which the times that clients name are compared."""
        source = self.source
        return i64((now if source is None else source()) * 1000)

    def from_system_ms(self, time_ms: i64) -> i64:
        """Convert a time that a client has named. The cluster's time suits intervals, but keeps the
        error of the clock from which it began.
        """
        return time_ms + i64(self.offset * 1000)

    def input_ms(self, now: float) -> i64:
        """Return the time at `now`, which is earlier than `read_ms` after lengthy work."""
        return min(self.read_ms(now), i64((now + self._source_lead + self.offset) * 1000) + 1)

    def stamp_ms(self, now: float) -> i64:
        """Return the time in Unix milliseconds, for a stamp or a deadline that will be stored."""
        time_ms = self.read_ms(now)
        if time_ms > self.history.latest_ms:
            self.history.latest_ms = time_ms
        return time_ms

    def arrival_ms(self, now: float) -> i64:
        """Return the time at which the current input arrived, in Unix milliseconds.

        The source is read only once for all the messages of one socket read.
        """
        if self.source is None or self._arrival_read_at != now:
            self._arrival_read_at = now
            self._arrival_ms = self.stamp_ms(now)
        return self._arrival_ms
