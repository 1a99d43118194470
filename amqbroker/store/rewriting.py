"""Entries that are written to the journal once more, so that the old file with them can go."""

from __future__ import annotations

from typing import Final

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, REPLACED, WRITTEN, Entry
from amqbroker.store.in_flight import InFlightBatch, Rewritten
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.records import BlockWriter

# What is written once more in one batch, and in one that makes room.
REWRITE_BYTES: Final = 4 * 1024 * 1024
RELIEF_BYTES: Final = 256 * 1024


def encode(writer: BlockWriter, entries: list[Entry], number: i64, taken: InFlightBatch) -> None:
    """Write entries to journal file `number`, as many as one batch takes. They leave the list."""
    size: i64 = 0
    done = 0
    for entry in entries:
        done += 1
        if entry.state == WRITTEN and entry.file != IN_SEGMENT and entry.file != number:
            size += _write(writer, entry, number, taken)
            if size > REWRITE_BYTES:
                break
    del entries[:done]


def encode_kept(
    writer: BlockWriter, entries: list[Entry], number: i64, taken: InFlightBatch
) -> None:
    """Entries that stay on disk for want of room keep the files behind them, too: a few of them are
    cheaper once more."""
    kept = [entry for entry in entries if entry.file != IN_SEGMENT and entry.file != number]
    if sum([entry.message.cost for entry in kept]) <= RELIEF_BYTES:
        for entry in kept:
            _write(writer, entry, number, taken)


def _write(writer: BlockWriter, entry: Entry, number: i64, taken: InFlightBatch) -> i64:
    taken.rewritten.append(Rewritten(entry, entry.file))
    entry.file = number
    writer.message(entry)
    return entry.message.cost


def count(taken: InFlightBatch, logs: dict[int, QueueLog]) -> None:
    """The batch is taken: these live in the new file."""
    for each in taken.rewritten:
        log = logs.get(each.entry.queue_id)
        if log is not None:
            log.move(each.file, each.entry.file)


def put_back(taken: InFlightBatch, logs: dict[int, QueueLog], number: i64) -> list[Entry]:
    """The batch is not there: these live in their old files, and not in file `number`. Those that
    are to be written once more all the same."""
    again: list[Entry] = []
    for each in taken.rewritten:
        entry = each.entry
        log = logs.get(entry.queue_id)
        if log is not None and entry.state in (WRITTEN, REPLACED):
            entry.file = each.file
            log.move(number, each.file)
            if entry.state == WRITTEN:
                again.append(entry)
    return again
