"""Compaction: selects an old journal file, and copies its live entries so that it can be deleted.

Files are deleted oldest first and recovery reads all of them, so a few long-lived messages must not
be allowed to pin every later file.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, MESSAGE_OVERHEAD_BYTES, REPLACED, WRITTEN, Entry
from amqbroker.store.format.records import BlockWriter
from amqbroker.store.journal.in_flight import InFlightBatch, JournalFile, RewrittenEntry
from amqbroker.store.journal.queue_log import QueueLog

# Number of journal files above which the oldest file is compacted. The limit is raised in
# proportion to the size of the messages held in memory.
FILES_MAX: Final = 4
# A journal file is sparse, and is compacted early, if live entries fill at most 1/16 of it.
SPARSE_DIVISOR: Final = 16

# Approximate limit on the bytes that compaction rewrites in one normal batch.
REWRITE_BYTES: Final = 4 * 1024 * 1024
# The cost, in bytes, that is charged whenever consecutive entries belong to different queues.
QUEUE_CHANGE_BYTES: Final = 2048
# Limit on the bytes rewritten in one batch while the disk is full.
RELIEF_BYTES: Final = 256 * 1024


@final
class CompactionPolicy:
    """Decides when to compact the oldest journal file.

    A file is selected at most once because there are too many files, and at most once because it is
    sparse. The `files` arguments list all journal files, oldest first.
    """

    def __init__(self) -> None:
        self.sparse_divisor: i64 = SPARSE_DIVISOR
        self._last_excess_file: i64 = 0
        self._last_sparse_file: i64 = 0
        self._last_retired_file: i64 = 0

    def retire_files(self, last: i64) -> None:
        """Treat the files up to number `last` as excess, however few files there are."""
        self._last_retired_file = max(self._last_retired_file, last)
        self._last_excess_file = 0

    def reconsider_excess_files(self) -> None:
        """Allow excess files to be selected again, because a search may have missed entries."""
        self._last_excess_file = 0

    def sparse_bytes(self, file_bytes_max: i64) -> i64:
        """Return the maximum in-memory size of the live messages in a file considered sparse."""
        return file_bytes_max // self.sparse_divisor

    def select_excess_file(
        self, files: list[JournalFile], file_bytes_max: i64, resident_bytes: i64
    ) -> i64:
        """Return the number of the newest excess file, if the oldest one has live entries.

        Otherwise return 0. `resident_bytes` is the size of the in-memory messages that may be live
        in the journal. The file limit is raised by enough files to hold twice that size. Otherwise
        these messages alone could exceed the limit, and would be rewritten forever.
        """
        oldest = files[0]
        files_max = FILES_MAX + 2 * resident_bytes // file_bytes_max
        if oldest.number <= self._last_retired_file:
            files_max = 1
        if (
            len(files) <= files_max
            or oldest.live_count == 0
            or oldest.number <= self._last_excess_file
        ):
            return 0
        self._last_excess_file = files[len(files) - files_max - 1].number
        return self._last_excess_file

    def select_sparse_file(self, files: list[JournalFile], file_bytes_max: i64) -> i64:
        """Return the oldest file's number if the file is closed and has few live entries.

        Otherwise return 0. The entries are only counted; the caller must check their size.
        """
        oldest = files[0]
        if len(files) < 2 or oldest.live_count == 0 or oldest.number == self._last_sparse_file:
            return 0
        if oldest.live_count * MESSAGE_OVERHEAD_BYTES > self.sparse_bytes(file_bytes_max):
            return 0
        self._last_sparse_file = oldest.number
        return self._last_sparse_file


def encode(
    writer: BlockWriter,
    entries: list[Entry],
    logs: dict[int, QueueLog],
    number: i64,
    in_flight: InFlightBatch,
) -> None:
    """Rewrite one batch's worth of entries to file `number`, and remove them from `entries`."""
    size: i64 = 0
    queue_id: i64 = -1
    done = 0
    for entry in entries:
        done += 1
        if entry.state != WRITTEN or entry.file in (IN_SEGMENT, number):
            continue
        # The entry's log may have been closed, and even opened again, since it was found.
        log = logs.get(entry.queue_id)
        if log is not None and entry.file in log.live:
            size += _write(writer, entry, number, in_flight)
            if entry.queue_id != queue_id:
                queue_id = entry.queue_id
                size += QUEUE_CHANGE_BYTES
            if size > REWRITE_BYTES:
                break
    del entries[:done]


def encode_replaced(
    writer: BlockWriter, entries: list[Entry], number: i64, in_flight: InFlightBatch
) -> None:
    """Copy superseded entries to the current file on a full disk, if their total size is small.

    These entries must stay on disk until there is space for their replacements. If left in place,
    they would prevent the deletion of their journal file and all later files.
    """
    kept = [entry for entry in entries if entry.file != IN_SEGMENT and entry.file != number]
    if sum([entry.message.cost for entry in kept]) <= RELIEF_BYTES:
        for entry in kept:
            _write(writer, entry, number, in_flight)


def _write(writer: BlockWriter, entry: Entry, number: i64, in_flight: InFlightBatch) -> i64:
    in_flight.rewritten_entries.append(RewrittenEntry(entry, entry.file))
    entry.file = number
    writer.message(entry)
    return entry.message.cost


def update_live_counts(in_flight: InFlightBatch, logs: dict[int, QueueLog]) -> None:
    """Move the live counts of the batch's rewritten entries to their new file."""
    for each in in_flight.rewritten_entries:
        log = logs.get(each.entry.queue_id)
        if log is not None:
            log.move(each.file, each.entry.file)


def put_back(in_flight: InFlightBatch, logs: dict[int, QueueLog], number: i64) -> list[Entry]:
    """Undo the rewrites of a failed batch, and return the entries that still need rewriting."""
    remaining: list[Entry] = []
    for each in in_flight.rewritten_entries:
        entry = each.entry
        log = logs.get(entry.queue_id)
        if log is not None and entry.state in (WRITTEN, REPLACED):
            entry.file = each.file
            log.move(number, each.file)
            if entry.state == WRITTEN:
                remaining.append(entry)
    return remaining
