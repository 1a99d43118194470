"""Chooses when the runner writes a journal batch.

`AckWait` postpones a journal batch while consumers acknowledge faster than the disk writes.

A message that is acknowledged before its batch is taken needs no write (see
store/journal/journal.py). Under load that happens by itself, while the previous batch is in flight.
A message that arrives alone is written at once, though, even if its acknowledgement always arrives
during that write.

`AckWait` watches the batches that hold only a few messages, all of them already delivered. Once
several such writes in a row have been wasted, the next batches wait for the acknowledgements, for
as long as a write takes. Acknowledgements that come in time save the write, and the confirm is sent
no later than after a write. Otherwise the batch is written, and waiting soon stops.

For example, with writes of 0.3 ms:

    acknowledged after    effect
    0.1 ms                8 writes; then confirms after 0.1 ms, and 1 write in 256 batches
    5 ms                  no batch ever waits
    0.1 ms, then 5 ms     at most 3 batches wait in vain

`Bursts` detects bursts of input, so that the runner can write each burst for a long queue as
one batch.

A publisher with a confirm window sends a burst, and then waits. If its queue has a long backlog on
disk, a burst that fits into one batch goes directly to a segment. A burst that is split costs an
additional fsync, and its first part is written to the journal too.

Once the burst is complete, the publisher waits for the disk. If no other client is active, the
event loop has nothing else to do, and writing the batch there saves the switches to a thread. The
same holds for a client whose only channel waits for a commit or a change of definitions.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.core.broker import Broker
from amqbroker.message import PENDING, SETTLED, Entry
from amqbroker.queues.entry import QueueEntry
from amqbroker.sessions.registry import SessionRegistry

# A larger batch is written at once, because its messages share the cost of the sync.
ENTRIES_MAX: Final = 4
# The longest wait, however slow the disk is.
WAIT_MAX_S: Final = 0.002
# Each batch that is acknowledged in time scores a point. Batches wait from SCORE_MIN points on.
SCORE_MIN: Final = 8
SCORE_MAX: Final = 16
# The points that a wait loses if the acknowledgements are late.
LATE_PENALTY: Final = 4
# After this many waits one batch is written anyway, because the disk may have become faster.
WAITS_MAX: Final = 255
# Weight of the latest write in the moving average of write durations.
AVERAGE_WEIGHT: Final = 0.25

# A turn with at least this much input is likely to be followed by more.
BURST_BYTES_MIN: Final = 16 * 1024
# The publisher of a longer burst may not be waiting at all, so the batch starts at this size.
BURST_BYTES_MAX: Final = 256 * 1024
# A client counts as the only active one after it has sent this many bursts without interruption.
SOLE_BURSTS_MIN: Final = 16


@final
class AckWait:
    """Decides whether a node's next batch waits for acknowledgements.

    In each turn the runner calls `observe`, and then `postpones` unless a batch is in flight.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.is_waiting = False
        # The time at which the current wait ends.
        self.deadline = 0.0
        self._score: i64 = 0
        self._wait_count: i64 = 0
        self._write_s = 0.0
        # The start of the write that is being watched.
        self._started_at = 0.0
        # The entries of the batch that is being watched, until they are known to be settled.
        self._watched_entries: list[Entry] = []
        self._is_watching = False

    def observe(self, now: float, is_writing: bool) -> None:
        """Follow the write that is being watched, if there is one."""
        if not self._is_watching:
            return
        elapsed_s = now - self._started_at
        is_in_time = elapsed_s <= WAIT_MAX_S
        if self._watched_entries and is_in_time and _are_settled(self._watched_entries):
            self._watched_entries = []
        if is_writing:
            return
        self._is_watching = False
        self._write_s += AVERAGE_WEIGHT * (min(elapsed_s, WAIT_MAX_S) - self._write_s)
        self._score = 0 if self._watched_entries else min(self._score + 1, SCORE_MAX)
        self._watched_entries = []

    def postpones(self, now: float) -> bool:
        """Return whether to take no batch in this turn. If so, run a turn at `deadline`."""
        entries = self._broker.journal.appended
        if not entries and not self.is_waiting:
            return False
        awaits_acks = self._awaits_only_acks(now)
        if self.is_waiting:
            if awaits_acks and now < self.deadline:
                return True
            self.is_waiting = False
            if now <= self.deadline and _are_settled(entries):
                self._score = min(self._score + 1, SCORE_MAX)
            else:
                self._score = max(self._score - LATE_PENALTY, 0)
        elif awaits_acks and self._score >= SCORE_MIN and self._wait_count < WAITS_MAX:
            self._wait_count += 1
            self.is_waiting = True
            self.deadline = now + self._write_s
        elif awaits_acks:
            self._wait_count = 0
            self._is_watching = True
            self._started_at = now
            self._watched_entries = entries.copy()
        return self.is_waiting

    def _awaits_only_acks(self, now: float) -> bool:
        """Return whether the next batch is needed only for a few unacknowledged deliveries."""
        broker = self._broker
        journal = broker.journal
        if len(journal.appended) > ENTRIES_MAX or broker.cluster is not None:
            return False
        has_delivery = False
        for entry in journal.appended:
            if entry.state == PENDING:
                if not isinstance(entry, QueueEntry) or not entry.outstanding:
                    return False
                has_delivery = True
        if not has_delivery or not journal.is_idle() or journal.is_disk_full():
            return False
        if journal.change_positions or journal.replaced or broker.context.dirty_admissions:
            return False
        settle_deadline = journal.deadline()
        return not journal.segments.has_work() and (
            settle_deadline is None or now < settle_deadline
        )


def _are_settled(entries: list[Entry]) -> bool:
    return all(entry.state == SETTLED for entry in entries)


@final
class Bursts:
    """The recent input and output of a node's client connections."""

    __slots__ = ("_batch_bytes", "_last_connection_id", "_sole_bursts", "_turn_bytes")

    def __init__(self) -> None:
        # The size of the input in this turn, and since a batch could last be started.
        self._turn_bytes: i64 = 0
        self._batch_bytes: i64 = 0
        self._last_connection_id = 0
        # The number of complete bursts and waits since another connection was active.
        self._sole_bursts: i64 = 0

    def record_traffic(self, connection_id: int, input_bytes: i64) -> None:
        """Record input from a connection, or output to it if `input_bytes` is 0."""
        self._turn_bytes += input_bytes
        self._batch_bytes += input_bytes
        if connection_id != self._last_connection_id:
            self._last_connection_id = connection_id
            self._sole_bursts = 0

    def is_arriving(self) -> bool:
        """Return whether the next turn is likely to continue a burst."""
        return self._turn_bytes >= BURST_BYTES_MIN and self._batch_bytes < BURST_BYTES_MAX

    def start_batch(self) -> bool:
        """Return whether the new batch holds a complete burst from the only active client."""
        is_complete = self._turn_bytes < BURST_BYTES_MIN <= self._batch_bytes < BURST_BYTES_MAX
        self._batch_bytes = 0
        if is_complete:
            self._sole_bursts += 1
        return is_complete and self._sole_bursts >= SOLE_BURSTS_MIN

    def is_sole_wait(self, registry: SessionRegistry) -> bool:
        """Return whether the only active client can do nothing until the new batch is written."""
        waiting = registry.channels_awaiting_journal
        if len(waiting) != 1:
            return False
        client = waiting[0].client
        if client.id != self._last_connection_id or len(client.channels) > 1:
            return False
        self._sole_bursts += 1
        return self._sole_bursts >= SOLE_BURSTS_MIN and not waiting[0].consumers

    def end_turn(self) -> None:
        self._turn_bytes = 0
