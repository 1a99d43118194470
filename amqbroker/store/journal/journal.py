"""The node's write-ahead log, which collects durable changes and emits them in batches.

Queues append and settle entries, and vhosts store definitions. Nothing is encoded until
`take_batch`. While the I/O layer writes one batch, the next accumulates, so a single sync serves
all queues and connections (group commit). Each append returns the position of its batch, and is
durable once `synced_position` reaches that position.

States of an entry:

    VOLATILE --append--> PENDING --take_batch--> WRITTEN --settle--> SETTLED, written as a range
                            |
                            +--settle, stored--> SETTLED, never written at all

A WRITTEN entry that is superseded by new entries stays REPLACED until they are on disk (see
replacing.py). A batch that contains a transaction is atomic.

For example:

    append m1 and m2    both return position 7
    settle m1           it is still PENDING, so it is never written
    take_batch          batch 7 holds m2
    append m3           returns position 8, because batch 7 is in flight
    synced(7)           m2 is durable, and can be confirmed
    settle m2           it is WRITTEN, so its index joins the settled ranges
    take_batch          batch 8 holds m3, and m2's range shares its sync
    synced(8), settle m3
    take_batch          batch 9 holds only m3's range, and is not synced

Compaction lets old files be deleted. Long-lived entries move to their queue's segments (see
store/segments/backlog.py) or, if there are few, are rewritten to the current file (see
compaction.py).

Invariants:
- At most one batch is in flight. After `take_batch` returns a batch, the caller must report
  success, a full disk or a failure before taking another.
- A batch that a full disk refuses is rolled back. Until space is available, only relief batches are
  written. These contain the settlements and deletions that free space.
- After a failure, nothing is written, synced or confirmed again, because the disk may have dropped
  data.
- Nothing is written after the record of a clean stop, which is valid only at the journal's end.
- Journal files are deleted oldest first, because later files hold the settled ranges of earlier
  ones. A file is deleted only when it has no live entries and a snapshot covers its definitions.
- Queue ids and indexes are never reused.
"""

from itertools import takewhile
from typing import Final

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, PENDING, WRITTEN, Entry
from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.format.file_format import FileFormat
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SETTLED_RANGES,
    BlockWriter,
    SegmentRecord,
    header_crc,
)
from amqbroker.store.format.segment_file import segment_name
from amqbroker.store.journal import compaction, encoding, replacing
from amqbroker.store.journal.batch import Batch as Batch
from amqbroker.store.journal.compaction import CompactionPolicy
from amqbroker.store.journal.delivery_counts import DeliveryCounts
from amqbroker.store.journal.encoding import encode_snapshot
from amqbroker.store.journal.health import JournalHealth
from amqbroker.store.journal.in_flight import InFlightBatch, JournalFile
from amqbroker.store.journal.publish_numbers import PendingNumbers
from amqbroker.store.journal.queue_log import ENTRY_OVERHEAD_BYTES, QueueLog
from amqbroker.store.journal.replacing import DependentDefinition
from amqbroker.store.journal.state_records import WHOLE_NODE, StateRecords
from amqbroker.store.line_ids import base_id
from amqbroker.store.ranges import split
from amqbroker.store.recovery.replay import QueueState, Recovered
from amqbroker.store.segments.outbox import SegmentOutbox

# Size at which a new journal file is started. A file of this size can be read into memory at once,
# and most messages are settled before the file is full.
JOURNAL_FILE_BYTES: Final = 64 * 1024 * 1024
# Delay before acknowledgements are written to the journal. No client waits for these writes, so
# they can be batched safely.
SETTLE_DELAY_S: Final = 0.05
# Number of pending settled ranges that triggers an immediate write. A pending range uses about 100
# bytes of memory.
PENDING_RANGES_MAX: Final = 10_000
# Placeholder position for a relief batch, which is a batch that only frees space on a full disk.
RELIEF_POSITION: Final = -1

# Write modes, which determine the contents of the next batch.
WRITE_ALL: Final = 0  # normal operation: write everything pending
RETRY_ALL: Final = 1  # the disk was full but may have space now: try to write everything
RELIEF_ONLY: Final = 2  # the disk is full: write only records that free space
WRITE_NOTHING: Final = 3  # the disk is too full even to free space: wait for `retry`

# The bits of the mode in which a definition is changed.
DURABLE: Final = 1  # the change is written to disk
CAN_WAIT: Final = 2  # the change causes no write of its own
REPLICATED: Final = 4  # the change is sent to the other nodes


class Journal:
    """A node's journal. The default arguments create a new one for an empty data directory."""

    def __init__(
        self,
        recovered: Recovered | None = None,
        file_number: i64 = 1,
        seed: bytes = bytes(8),
        file_bytes_max: i64 = JOURNAL_FILE_BYTES,
        settle_delay_s: float = SETTLE_DELAY_S,
        keyring: Keyring | None = None,
    ) -> None:
        """Resume from `recovered`, appending to the new, header-only file `file_number`."""
        recovered = recovered or Recovered()
        self.position: i64 = 1
        self.synced_position: i64 = 0
        self.pending_bytes: i64 = 0
        self.broken, self.failure = False, ""
        self.next_queue_id: i64 = recovered.next_queue_id
        self.format = FileFormat(seed, recovered.features, keyring)
        self.file_bytes_max: i64 = file_bytes_max
        self.settle_delay_s = settle_delay_s  # the longest wait of a settled range for its write
        self.appended: list[Entry] = []  # entries waiting for the next batch
        # Number of entries in `appended` that have since moved to segments.
        self._moved_entries: i64 = 0
        self.moved_bytes: i64 = 0  # size of the pending entries that moved to segments
        self._pending_definitions: list[tuple[bytes, bytes | None]] = []
        self._dependent_definitions: dict[DependentDefinition, None] = {}
        # Journal position of the latest uncommitted change to each definition, oldest first.
        self.change_positions: dict[bytes, int] = {}
        self._remote_changes_depth: i64 = 0  # number of open calls to `begin_remote_changes`
        self._definitions_are_due = False
        # True on the controller, which collects definition changes to send to other nodes.
        self._collects_definitions = False
        self.definitions_to_replicate: list[tuple[bytes, bytes | None, bool]] = []
        self.awaits_turn = False  # if set, commits wait until the turn's output is replicated
        # Publish sequence numbers to write with the next batch (cluster nodes only).
        self.numbers = PendingNumbers()
        self.dirty_logs: list[QueueLog] = []
        self.pending_ranges: i64 = 0  # number of unwritten settled ranges in all logs
        self.logs_with_new_counts: list[QueueLog] = []  # logs with new delivery counts
        self.replacing_depth: i64 = 0  # number of open calls to `begin_replacing`
        self.replaced: list[Entry] = []  # REPLACED entries that no batch has recorded yet
        self._hold_count: i64 = 0  # number of transactions being applied
        self._is_atomic = False  # whether the next batch must be atomic
        self._settle_deadline = -1.0  # -1 until `due` starts the delay timer
        self._settles_are_due = False
        self.is_stopping = self._has_ended = False  # set by `stop`, and by taking the last batch
        self._redelivered_entries: list[Entry] = []
        self._rewrites: list[Entry] = []
        self.compaction_policy = CompactionPolicy()
        self.segments = SegmentOutbox(self.format.seed, keyring)
        self._in_flight_position: i64 = 0  # 0 if no batch is in flight
        self._in_flight_batch: InFlightBatch | None = None
        self._mode: i64 = WRITE_ALL
        self._must_create_file = False  # set if a full disk prevented the file's creation
        # Settled ranges that cannot be written until a pending segment write succeeds.
        self._deferred_ranges: list[tuple[i64, list[tuple[int, int]]]] = []
        self._ranges_to_retry: list[tuple[i64, list[tuple[int, int]]]] = []
        self.definitions: dict[bytes, bytes] = dict(recovered.definitions)  # the durable ones
        self.state = StateRecords(self.definitions, recovered)
        self._next_segments: dict[int, int] = {}  # of the dropped logs, which a mirror may reopen
        self.logs: dict[int, QueueLog] = {}
        self.queue_states: dict[int, QueueState] = {}
        self._writer = BlockWriter(recovered.sequence)
        self._files: list[JournalFile] = []
        self.files_by_number: dict[int, JournalFile] = {}
        self._first_uncovered_file: i64 = file_number  # the snapshot covers all earlier files
        self.health = JournalHealth(recovered.snapshot_sequence, recovered.snapshot_size)
        self._recover(recovered)
        self._file = self._add_file(file_number, self.format)
        self._file_bytes: i64 = FILE_HEADER_BYTES
        self._file_crc = header_crc(self.format.header(JOURNAL_MAGIC, file_number))

    def require_feature(self, feature: int) -> None:
        """Mark the data directory with a feature (see store/format/features.py).

        Call this before storing anything that depends on the feature. The next record starts a
        journal file that older releases refuse. The directory keeps the feature permanently.
        """
        if not self.format.features & feature:
            self.format = self.format.with_feature(feature)

    def rotate_key(self) -> None:
        """Encrypt all further data with the keyring's first key, which must have just changed.

        The next batch starts a new file. Compaction then empties the older files, and their
        deletion replaces the snapshot. Existing segments keep their key until they are deleted.
        """
        self.format = self.format.with_current_key()
        self.segments.seed = self.format.seed
        self._retire_files(self._file.number)

    def replace_files(self) -> None:
        """Replace all journal files, the snapshot and the mark, because one of them is damaged.

        The next batch starts a new file, and writes a snapshot and a mark. Compaction then empties
        the older files. `health.is_repairing()` is true until the last of them has been deleted.
        """
        self.health.begin_repair(self._file.number)
        self.resume_repair()

    def resume_repair(self) -> None:
        """Retry the compaction and deletion of the files that `replace_files` has not yet freed."""
        if self.health.is_repairing() and not self.broken:
            self._retire_files(self.health.last_suspect_file)

    def _retire_files(self, last: i64) -> None:
        self.compaction_policy.retire_files(last)
        # A file starts only with a record. Deleting a definition that cannot exist changes nothing.
        self._pending_definitions.append((b"", None))
        self._definitions_are_due = True

    def open_queue(self, queue_id: i64) -> QueueLog:
        """Open the log of a durable queue, restoring its recovered state if there is any."""
        assert queue_id not in self.logs, f"queue {queue_id} is open"
        state = self.queue_states.pop(queue_id, None)
        if state is None:
            log = QueueLog(self, queue_id, 0, {})
            log.backlog.recover([], log.backlog.redelivered, self._next_segments.pop(queue_id, 1))
        else:
            log = QueueLog(self, queue_id, state.next_index, state.live)
            log.counts = DeliveryCounts(state.deliveries)
            log.backlog.recover(state.segments, state.redelivered, state.next_segment)
        self.logs[queue_id] = log
        self.next_queue_id = max(self.next_queue_id, base_id(queue_id) + 1)
        return log

    def drop_unopened_queues(self) -> int:
        """Discard the recovered messages of queues that were not opened. Return the message count.

        Call this at startup, after opening all queues.
        """
        dropped = 0
        for queue_id, state in self.queue_states.items():
            if state.next_segment > 1:
                self._next_segments[queue_id] = state.next_segment
            for number, count in state.live.items():
                self.files_by_number[number].live_count -= count
                dropped += count
            for segment in state.segments:
                dropped += segment.live()
                self.segments.unlink(segment)
        self.queue_states = {}
        for queue_id in [each for each in self.state.by_queue if each not in self.logs]:
            if queue_id != WHOLE_NODE:
                self.drop_state(queue_id)
        return dropped

    def record_moved(self, count: i64) -> None:
        """Record that `count` pending entries moved to segments.

        Moved entries are purged from `appended` only when they fill half of the list, which
        amortizes the cost.
        """
        self._moved_entries += count
        if self._moved_entries * 2 >= len(self.appended):
            self.appended = [entry for entry in self.appended if entry.state == PENDING]
            self._moved_entries = 0

    def discard_pending(self) -> None:
        """Discard the pending entries of a journal that will not be written again."""
        self.appended = []
        self.replaced = []
        self._dependent_definitions = {}
        self._redelivered_entries = []
        self._rewrites = []
        self._in_flight_batch = None

    def define(self, key: bytes, value: bytes, durable: bool = True) -> i64:
        """Create or replace a definition, and return the position to wait for."""
        return self._define(key, value, self._definition_mode(durable))

    def undefine(self, key: bytes, durable: bool = True) -> i64:
        """Delete a definition, and return the position to wait for."""
        return self._define(key, None, self._definition_mode(durable))

    def define_local(self, key: bytes, value: bytes | None, *, can_wait: bool) -> i64:
        """Write a definition that is never sent to other nodes, or delete it if `value` is None.
        Return the position to wait for.
        """
        return self._define(key, value, DURABLE | CAN_WAIT if can_wait else DURABLE)

    def put_state(self, queue_id: int, name: str, value: bytes) -> bool:
        """Change a state record (state_records.py). Return whether its value was different."""
        is_changed = self.state.put(queue_id, name, value)
        if is_changed:
            self.pending_ranges += 1
        return is_changed

    def drop_state(self, queue_id: int) -> None:
        """Delete all state records of a queue."""
        for name in list(self.state.by_queue.get(queue_id, {})):
            self.put_state(queue_id, name, b"")

    def update_with_entries(self, definition: DependentDefinition) -> i64:
        """Update an existing definition in the batch that holds the pending entries, after them.
        Return the position to wait for.
        """
        if not self.broken:
            self._dependent_definitions[definition] = None
            self._definitions_are_due = True
        return self.position

    def collect_definitions(self, is_controller: bool) -> None:
        """Start or stop collecting changes in `definitions_to_replicate`, and empty that list."""
        self._collects_definitions = is_controller
        self.definitions_to_replicate = []

    def replicates_definitions(self) -> bool:
        """Return whether a definition change, even a transient one, is sent to the other nodes."""
        return self._collects_definitions and self._remote_changes_depth == 0

    def begin_remote_changes(self) -> None:
        """Attribute definition changes to another node, until `end_remote_changes`. Calls may nest.

        Such changes are not replicated again. Their writes can wait, because they are already on
        disk as pending changes.
        """
        self._remote_changes_depth += 1

    def end_remote_changes(self) -> None:
        """Undo one call to `begin_remote_changes`."""
        self._remote_changes_depth -= 1

    def is_applying_remote_changes(self) -> bool:
        """Return whether the current definition changes were made by another node."""
        return self._remote_changes_depth > 0

    def begin_replacing(self) -> None:
        """Give settled entries the state REPLACED, until `end_replacing`.

        Calls may nest: a requeue in a transaction can push a message out of a full queue.
        """
        self.replacing_depth += 1

    def end_replacing(self) -> None:
        """Undo one call to `begin_replacing`."""
        self.replacing_depth -= 1

    def record_definition_change(self, key: bytes) -> None:
        """Record that definition `key` changed, so that requests using it wait for the commit."""
        self.change_positions.pop(key, None)
        self.change_positions[key] = int(self.position)

    def forget_committed_changes(self, committed: i64) -> None:
        """Stop tracking definition changes at journal positions up to `committed`."""
        # Iterate only once: each new iterator would skip the slots of all the deleted keys again.
        positions = self.change_positions
        for key in list(takewhile(lambda each: positions[each] <= committed, positions)):
            del positions[key]

    def hold(self) -> None:
        """Prevent batches from being taken while a transaction is applied."""
        self._hold_count += 1

    def is_held(self) -> bool:
        """Return whether a transaction is being applied."""
        return self._hold_count > 0

    def end_hold(self, *, is_atomic: bool) -> None:
        """Undo one call to `hold`. If `is_atomic` is set, make the next batch atomic."""
        self._hold_count -= 1
        self._is_atomic = self._is_atomic or is_atomic

    def make_atomic(self) -> None:
        """Make the next batch atomic: after a crash, either all or none of it is recovered."""
        self._is_atomic = True

    def replaced_ranges(self, queue_id: i64) -> list[tuple[int, int]]:
        """Return the index ranges of a queue's superseded messages that are stored in segments.

        Only messages whose settlement is not yet durable are included.
        """
        replaced = [] if self._in_flight_batch is None else self._in_flight_batch.replaced_entries
        entries = replacing.in_segments(replaced + self.replaced)
        return replacing.ranges_of(entries).get(queue_id, [])

    def stop(self, redelivered: list[Entry]) -> i64:
        """Make the next batch the last of a clean shutdown, and return the position to wait for.

        Of the entries in the journal, only those in `redelivered` will have the redelivered flag
        after the restart.
        """
        self.is_stopping = True
        self._redelivered_entries = redelivered
        self.retry(tries_all=True)
        return self.position

    def due(self, now: float) -> bool:
        """Return whether `take_batch` should be called now. False while a write is in flight."""
        if self.broken:
            return False
        if (self.pending_ranges or self._pending_definitions) and not self._settles_are_due:
            if self._settle_deadline < 0:
                self._settle_deadline = now + self.settle_delay_s
            self._settles_are_due = (
                now >= self._settle_deadline or self.pending_ranges >= PENDING_RANGES_MAX
            )
        if not self.is_idle():
            return False
        if self._mode == WRITE_NOTHING:
            return False
        if self._mode == RELIEF_ONLY:
            return (
                bool(self._pending_definitions or self._ranges_to_retry)
                or self._settles_are_due
                or self.segments.can_unlink()
            )
        return (
            bool(self.appended or self._rewrites)
            or self._definitions_are_due
            or self._settles_are_due
            or self.is_stopping
            or self._mode == RETRY_ALL
            or self.segments.has_work()
        )

    def is_idle(self) -> bool:
        """Return whether `take_batch` may be called."""
        is_busy = self._in_flight_position != 0 or self._hold_count != 0
        return not (is_busy or self.broken or self._has_ended)

    def writes_snapshot(self) -> bool:
        """Return whether the batch in flight replaces the snapshot."""
        batch = None if self._in_flight_batch is None else self._in_flight_batch.batch
        return batch is not None and batch.snapshot is not None

    def is_disk_full(self) -> bool:
        """Return whether pending data is waiting for free disk space."""
        return self._mode != WRITE_ALL

    def excess_file(self, resident_bytes: i64) -> int:
        """Return the number of the newest file to free if there are too many files, otherwise 0."""
        if self._rewrites or self.is_disk_full():
            return 0
        return self.compaction_policy.select_excess_file(
            self._files, self.file_bytes_max, resident_bytes
        )

    def sparse_file(self) -> int:
        """Return the number of the oldest file if it has few live entries, otherwise 0."""
        if self._rewrites or self.is_disk_full():
            return 0
        return self.compaction_policy.select_sparse_file(self._files, self.file_bytes_max)

    def rewrite(self, entries: list[Entry]) -> None:
        """Schedule entries for copying to the current file, so their old file can be deleted."""
        self._rewrites = entries

    def deadline(self) -> float | None:
        """Return the time at which delayed records must be written, or None. Call `due` first."""
        has_delayed = bool(self.pending_ranges or self._pending_definitions)
        if not self.is_idle() or not has_delayed or self._settle_deadline < 0:
            return None
        if self._mode == WRITE_NOTHING:
            return None
        return self._settle_deadline

    def take_batch(self) -> Batch | None:
        """Encode the pending changes as a batch.

        Return None if nothing needs writing. The pending position then counts as synced, unless the
        journal is broken or in relief mode.

        Settled ranges are included if the batch needs a sync anyway, if their delay has passed, or
        if nothing else was pending. While the disk is full, the batch contains only records that
        free space.
        """
        assert self._in_flight_position == 0, f"batch {self._in_flight_position} is being written"
        if self.broken or self._has_ended:
            return None
        is_relief = self._mode >= RELIEF_ONLY
        if self.is_disk_full():
            # Cancel writes to obsolete segments, and record their messages as settled instead.
            for record in self.segments.prune():
                self._ranges_to_retry.append((record.queue_id, [(record.added_from, record.last)]))
        starts_file = self._needs_new_file()
        number = self._file.number
        header = b""
        crc = self._file_crc
        if starts_file:
            if not self._must_create_file:
                number += 1
            header = self.format.header(JOURNAL_MAGIC, number)
            crc = header_crc(header)
        writer = self._writer
        writer.begin(crc, self.format.journal_cipher(number))
        self.state.begin_batch(writer, number)
        outbox = self.segments
        in_flight = InFlightBatch(
            is_relief, writer.sequence, self._first_uncovered_file, self._file_bytes
        )
        had_pending = bool(self.appended or self._pending_definitions or self.moved_bytes)
        had_pending = had_pending or bool(self._dependent_definitions)
        if is_relief:
            self._encode_relief(number, in_flight)
        sync = is_relief or self._encode_all(number, had_pending, in_flight)
        starts_file = starts_file and not writer.is_empty()
        if writer.is_empty() and not (outbox.can_unlink() if is_relief else outbox.has_work()):
            if is_relief:
                return None
            if had_pending or self.is_disk_full():
                self._mode = WRITE_ALL
                self.synced_position = self.position
                self.position += 1
                self.pending_bytes = 0
                self.moved_bytes = 0
            return None
        chunks = writer.take()
        if chunks:
            self.state.blocks_taken(number)
        if starts_file:
            chunks.insert(0, header)
            if not self._must_create_file:
                self._file = self._add_file(number, self.format)
            self._must_create_file = False
            self._file.format = self.format
            self._file_crc = crc
            self._file_bytes = FILE_HEADER_BYTES
        self._file_bytes += writer.chunk_bytes
        if not is_relief:
            self._count_appended_as_live()
        compaction.update_live_counts(in_flight, self.logs)
        return self._make_batch(in_flight, chunks, sync, starts_file, had_pending)

    def _needs_new_file(self) -> bool:
        return (
            self._must_create_file
            or self._file_bytes >= self.file_bytes_max
            or self._file.format is not self.format
            or self._file.number == self.health.last_suspect_file
        )

    def _make_batch(
        self,
        in_flight: InFlightBatch,
        chunks: list[bytes],
        sync: bool,
        starts_file: bool,
        is_awaited: bool,
    ) -> Batch:
        outbox = self.segments
        # Delete no journal file while segment writes wait for space, because it may hold the only
        # copy of those messages. Also delete none if the new journal file could not be created,
        # because the previous file is then still the last one on disk.
        keeps_files = self._must_create_file or (in_flight.is_relief and outbox.has_unwritten())
        number = self._file.number - (1 if self._must_create_file else 0)
        deletable = [] if keeps_files else self._take_deletable_files(in_flight)
        snapshot: list[bytes] | None = None
        is_repair = self.health.needs_snapshot and not (keeps_files or in_flight.is_relief)
        if is_repair or (deletable and deletable[-1] >= self._first_uncovered_file):
            snapshot = encode_snapshot(self, self._writer.sequence, in_flight)
            self._first_uncovered_file = self._file.number
        batch = Batch(number, chunks, starts_file, snapshot, deletable)
        if in_flight.is_relief:
            outbox.fill_relief_batch(batch)
            self._in_flight_position = RELIEF_POSITION
        else:
            outbox.fill_batch(batch, is_awaited)
            in_flight.pending_bytes = self.pending_bytes
            in_flight.moved_bytes = self.moved_bytes
            self.moved_bytes = 0
            self._moved_entries = 0
            self._in_flight_position = self.position
            self.position += 1
        batch.position = self._in_flight_position
        batch.sequence = self._writer.sequence
        batch.syncs_deletions = self.health.is_repairing()
        batch.is_last = in_flight.is_last
        batch.features = self.format.features
        # The blocks that a snapshot covers must be durable before the snapshot is. Likewise, the
        # settlement of a segment's messages must be durable before the segment is deleted.
        batch.sync = sync or starts_file or snapshot is not None
        batch.sync = batch.sync or bool(batch.unlinks or batch.truncations or batch.quarantined)
        in_flight.batch = batch
        self._in_flight_batch = in_flight
        return batch

    def synced(self, position: i64) -> None:
        """Record that the batch in flight was written successfully, including any required sync."""
        assert position == self._in_flight_position, (
            f"batch {position} synced, {self._in_flight_position} taken"
        )
        self._in_flight_position = 0
        in_flight = self._in_flight_batch
        self._in_flight_batch = None
        assert in_flight is not None, position
        assert in_flight.batch is not None, position
        if in_flight.batch.chunks:
            self._file.size = self._file_bytes
        self.health.record_write(in_flight.batch)
        self.state.batch_written()
        if in_flight.is_relief:
            return
        self._mode = WRITE_ALL
        self.segments.failed_writes = {}
        self.synced_position = position
        self.pending_bytes -= in_flight.pending_bytes
        for write in in_flight.batch.segments:
            write.mark_readable()
        replacing.release_replaced(in_flight.replaced_entries, self.logs)
        for definition, value in in_flight.dependent_definitions.items():
            if definition.key in self.definitions:
                self._adopt_dependent(definition, value)
        self._skip_idle_positions()

    def _adopt_dependent(self, definition: DependentDefinition, value: bytes) -> None:
        key = definition.key
        for index, (pending_key, _) in enumerate(self._pending_definitions):
            if pending_key == key:
                # The pending value was encoded during the write, so it is stale. Replace it.
                value = definition.encode(int(self.synced_position))
                self._pending_definitions[index] = (key, value)
        self.health.record_definition(key, self.definitions[key], value)
        self.definitions[key] = value
        definition.on_durable()

    def await_turn(self) -> None:
        """Delay commits until the current turn ends, even if the turn writes nothing to disk."""
        self.awaits_turn = True

    def advance_position(self) -> None:
        """Advance the position after this turn's changes were sent to other nodes."""
        self.position += 1
        self.awaits_turn = False
        self._skip_idle_positions()

    def barrier_position(self) -> i64:
        """Return the position to wait for until all earlier changes are durable and replicated.

        A broken journal never reaches that position, so nothing that waits for it is acknowledged.
        """
        if self.broken:
            return self.position
        is_due = self._definitions_are_due or self.awaits_turn or self.is_disk_full()
        if self.appended or is_due or self.definitions_to_replicate or self.moved_bytes:
            return self.position
        return self._in_flight_position if self._in_flight_position > 0 else self.synced_position

    def _skip_idle_positions(self) -> None:
        """Advance `synced_position` over positions that had nothing to write."""
        if self.barrier_position() == self.synced_position:
            self.synced_position = self.position - 1

    def on_disk_full(self, reason: str) -> None:
        """Roll back the batch in flight after its write failed on a full disk and was undone.

        During shutdown the journal fails instead of waiting for space.
        """
        in_flight = self._in_flight_batch
        assert in_flight is not None
        assert in_flight.batch is not None
        self.state.is_seal_revoked = not in_flight.batch.leaves_seal
        if in_flight.is_last:
            self.failed(reason)
            return
        self._in_flight_batch = None
        self._in_flight_position = 0
        self.moved_bytes += in_flight.moved_bytes
        self._mode = WRITE_NOTHING if in_flight.is_relief else RELIEF_ONLY
        self._files[:0] = in_flight.deleted_files
        for file in in_flight.deleted_files:
            self.files_by_number[file.number] = file
        self._roll_back(in_flight)
        self.segments.roll_back(in_flight.batch)
        self._first_uncovered_file = in_flight.first_uncovered_file
        self._writer.sequence = in_flight.sequence
        self._file_bytes = in_flight.file_bytes
        if in_flight.batch.starts_file:
            self._must_create_file = True
            self._file_bytes = FILE_HEADER_BYTES

    def retry(self, *, tries_all: bool) -> None:
        """Retry on a full disk: all data if `tries_all`, else only records that free space."""
        if self.is_disk_full():
            self._mode = RETRY_ALL if tries_all else RELIEF_ONLY

    def encoded_bytes(self) -> i64:
        """Estimate the memory used by the encoded journal records of the batch in flight."""
        in_flight = self._in_flight_batch
        return 0 if in_flight is None else in_flight.pending_bytes - in_flight.moved_bytes

    def needed_disk_bytes(self) -> int:
        """Estimate the disk space needed to write all pending data."""
        return self.pending_bytes - self.moved_bytes + self.segments.pending_bytes()

    def failed(self, reason: str) -> None:
        """Mark the journal as permanently broken after a failed write or sync.

        Segment data that was not written stays readable from memory.
        """
        in_flight = self._in_flight_batch
        batch = None if in_flight is None else in_flight.batch
        self.state.is_seal_revoked = batch is None or not batch.leaves_seal
        if batch is not None:
            self.segments.roll_back(batch)
        else:
            self.segments.serve_from_memory()
        self.broken = True
        self.failure = reason
        self._in_flight_position = 0
        self._mode = WRITE_ALL
        self.pending_bytes = 0
        self._pending_definitions = []
        self._definitions_are_due = False
        self.discard_pending()

    def _definition_mode(self, durable: bool) -> i64:
        mode: i64 = DURABLE if durable else 0
        if self.is_applying_remote_changes():
            return mode | CAN_WAIT
        return mode | REPLICATED if self._collects_definitions else mode

    def _define(self, key: bytes, value: bytes | None, mode: i64) -> i64:
        durable, can_wait = mode & DURABLE != 0, mode & CAN_WAIT != 0
        if mode & REPLICATED != 0:
            self.definitions_to_replicate.append((key, value, not durable))
        if mode & REPLICATED != 0 or (durable and not can_wait):
            self.record_definition_change(key)
        if self.broken or not durable:
            return self.position
        self.health.record_definition(key, self.definitions.get(key), value)
        if value is None:
            self.definitions.pop(key, None)
        else:
            self.definitions[key] = value
            self.pending_bytes += len(value)
        self._pending_definitions.append((key, value))
        self._definitions_are_due = self._definitions_are_due or not can_wait
        self.pending_bytes += len(key) + ENTRY_OVERHEAD_BYTES
        return self.position

    def _recover(self, recovered: Recovered) -> None:
        for key, value in self.definitions.items():
            self.health.record_definition(key, None, value)
        for found in recovered.files:
            if found.blocks:
                self._add_file(found.number, None).size = recovered.valid_size(found)
                if found.last_sequence > recovered.snapshot_sequence:
                    self._first_uncovered_file = min(self._first_uncovered_file, found.number)
        for queue_id in recovered.next_index:
            state = QueueState(recovered, queue_id)
            self.queue_states[queue_id] = state
            for number, count in state.live.items():
                self.files_by_number[number].live_count += count

    def _add_file(self, number: i64, file_format: FileFormat | None) -> JournalFile:
        file = JournalFile(number)
        file.format = file_format
        self._files.append(file)
        self.files_by_number[number] = file
        return file

    def _encode_all(self, number: i64, had_pending: bool, in_flight: InFlightBatch) -> bool:
        """Encode all pending records. Return whether the batch must be synced."""
        self._encode_definitions(in_flight)
        if self._is_atomic:
            self._writer.make_atomic()
            in_flight.is_atomic = True
            self._is_atomic = False
        self._encode_appended(number, in_flight)
        compaction.encode(self._writer, self._rewrites, self.logs, number, in_flight)
        self._encode_segments(in_flight)
        self._encode_dependent(in_flight)
        sync = not self._writer.is_empty() or self.is_stopping or in_flight.is_atomic
        if sync or not had_pending or self._settles_are_due or self.is_disk_full():
            self._ranges_to_retry = self._deferred_ranges + self._ranges_to_retry
            self._deferred_ranges = []
            replacing.encode(self._writer, self.replaced, self.logs)
            in_flight.replaced_entries = self.replaced
            self.replaced = []
            self.state.encode(self._writer)
            self._encode_settled(in_flight, {})
            self._encode_segments(in_flight)
        if self.is_stopping:
            in_flight.is_last = True
            encoding.encode_stop(self._writer, self._redelivered_entries, self.logs.values())
            self._has_ended = True
            self._redelivered_entries = []
        return sync

    def _encode_relief(self, number: i64, in_flight: InFlightBatch) -> None:
        """Encode the records that free space, except those that depend on unwritten data."""
        self._encode_definitions(in_flight)
        compaction.encode_replaced(self._writer, self.replaced, number, in_flight)
        outbox = self.segments
        unwritten = outbox.unwritten_segments()
        kept: list[SegmentRecord] = []
        # By queue id, the lowest index whose settlement must wait for a segment write.
        limits: dict[int, int] = {}
        for record in outbox.records:
            if segment_name(record.queue_id, record.number) in unwritten:
                kept.append(record)
                limit: int = record.added_from
                limits[record.queue_id] = min(limit, limits.get(record.queue_id, limit))
            else:
                self._writer.segment(record)
                in_flight.segment_records.append(record)
        outbox.records = kept
        in_flight.publish_numbers = self.numbers.encode_resets(self._writer)
        self._encode_settled(in_flight, limits)

    def _encode_segments(self, in_flight: InFlightBatch) -> None:
        for record in self.segments.records:
            self._writer.segment(record)
        in_flight.segment_records.extend(self.segments.records)
        self.segments.records = []

    def _encode_definitions(self, in_flight: InFlightBatch) -> None:
        gap_bytes: i64 = 0 if in_flight.is_relief else self.health.definition_gap_bytes
        encoding.encode_definitions(self._writer, self._pending_definitions, gap_bytes)
        in_flight.definitions = self._pending_definitions
        self._pending_definitions = []
        self._definitions_are_due = False

    def _encode_dependent(self, in_flight: InFlightBatch) -> None:
        for definition in self._dependent_definitions:
            if definition.key in self.definitions:
                value = definition.encode(int(self.position))
                self._writer.define(definition.key, value)
                in_flight.dependent_definitions[definition] = value
        self._dependent_definitions = {}

    def _encode_appended(self, number: i64, in_flight: InFlightBatch) -> None:
        """Encode the pending entries. Consecutive entries of one message share a single copy."""
        writer = self._writer
        message = None
        for entry in self.appended:
            if entry.state != PENDING:
                continue
            entry.state = WRITTEN
            entry.file = number
            if entry.message is message:
                writer.same_message(entry)
            else:
                message = entry.message
                writer.message(entry)
        in_flight.appended_entries = self.appended
        self.appended = []
        in_flight.publish_numbers = self.numbers.encode_all(writer)

    def _encode_settled(self, in_flight: InFlightBatch, limits: dict[int, int]) -> None:
        """Encode delivery counts and settled ranges.

        `limits` gives, by queue id, the first index whose settlement must be deferred.
        """
        writer = self._writer
        for log in self.logs_with_new_counts:
            counts = log.counts.take()
            encoding.encode_delivery_counts(writer, log.queue_id, counts)
            in_flight.delivery_counts.append((log, counts))
        self.logs_with_new_counts = []
        queue_ranges = self._ranges_to_retry
        self._ranges_to_retry = []
        for log in self.dirty_logs:
            if log.has_ranges():
                queue_ranges.append((log.queue_id, log.take_ranges()))
        for queue_id, ranges in queue_ranges:
            # Skip the ranges of a queue that has been deleted since they were settled.
            if queue_id not in self.logs:
                continue
            limit = limits.get(queue_id)
            if limit is not None:
                ranges, deferred = split(ranges, limit)
                if deferred:
                    self._deferred_ranges.append((queue_id, deferred))
            if ranges:
                writer.ranges(SETTLED_RANGES, queue_id, ranges)
                in_flight.ranges.append((queue_id, ranges))
        self.pending_ranges = 0
        self._settle_deadline = -1.0
        self._settles_are_due = False

    def _count_appended_as_live(self) -> None:
        still_dirty: list[QueueLog] = []
        for log in self.dirty_logs:
            self._file.live_count += log.take_appended(self._file.number)
            log.is_dirty = log.has_ranges()
            if log.is_dirty:
                still_dirty.append(log)
        self.dirty_logs = still_dirty

    def _roll_back(self, in_flight: InFlightBatch) -> None:
        """Make the records of a failed batch pending again, ahead of any newer records."""
        number = self._file.number
        self._pending_definitions = in_flight.definitions + self._pending_definitions
        for definition in in_flight.dependent_definitions:
            self._dependent_definitions[definition] = None
        self.state.roll_back()
        self._ranges_to_retry = in_flight.ranges + self._ranges_to_retry
        for log, counts in in_flight.delivery_counts:
            if log.queue_id in self.logs and log.counts.put_back(counts):
                self.logs_with_new_counts.append(log)
        waiting: list[Entry] = []
        for entry in in_flight.appended_entries:
            entry_log = self.logs.get(entry.queue_id)
            if entry.state == WRITTEN and entry.file != IN_SEGMENT and entry_log is not None:
                entry.state = PENDING
                entry_log.put_back(number)
                waiting.append(entry)
        self.appended = waiting + self.appended
        self._rewrites = compaction.put_back(in_flight, self.logs, number) + self._rewrites
        self.replaced = in_flight.replaced_entries + self.replaced
        self._is_atomic = self._is_atomic or in_flight.is_atomic
        if in_flight.publish_numbers is not None:
            self.numbers.put_back(in_flight.publish_numbers)
        self.segments.records = in_flight.segment_records + self.segments.records

    def _take_deletable_files(self, in_flight: InFlightBatch) -> list[int]:
        deletable: list[int] = []
        while self._files[0] is not self._file and self._files[0].live_count == 0:
            file = self._files.pop(0)
            del self.files_by_number[file.number]
            in_flight.deleted_files.append(file)
            deletable.append(file.number)
        return deletable
