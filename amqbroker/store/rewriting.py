"""Compaction that copies live entries to the current journal file, so old files can be deleted."""

from __future__ import annotations

from typing import Final

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, REPLACED, WRITTEN, Entry
from amqbroker.store.in_flight import InFlightBatch, RewrittenEntry
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.records import BlockWriter

# Approximate limit on the bytes that compaction rewrites in one normal batch.
REWRITE_BYTES: Final = 4 * 1024 * 1024
# The cost, in bytes, that is charged whenever consecutive entries belong to different queues.
QUEUE_CHANGE_BYTES: Final = 2048
# Limit on the bytes rewritten in one batch while the disk is full.
RELIEF_BYTES: Final = 256 * 1024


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
