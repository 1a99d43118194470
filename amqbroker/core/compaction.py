"""Entries that keep an old file of the journal: they are written once more, or go to segments."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from amqbroker.message import WRITTEN, Entry
from amqbroker.queues.memory import SEGMENT_COUNT_MIN
from amqbroker.queues.replica import Replica

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line


def empty_file(broker: Broker, number: int) -> None:
    """Entries in this journal file keep it: write them once more, or put them into segments."""
    lines = broker.all_lines()
    for line in lines:
        is_long = line.ready.tail_count() >= SEGMENT_COUNT_MIN
        if is_long and _has_entries(line, number):
            line.memory.spill(line, 0)
    broker.journal.rewrite(_entries_in(broker, number, lines))


def empty_sparse_file(broker: Broker, number: int) -> None:
    """Hardly any entries are in this journal file: write them once more, unless they are large.
    Those of a long queue that rests go to a segment, and never need be written again."""
    others: list[Line] = []
    for line in broker.all_lines():
        is_long = line.ready.tail_count() >= SEGMENT_COUNT_MIN
        if is_long and _rests_in(line, number):
            line.memory.spill(line, 0)
        else:
            others.append(line)
    entries = _entries_in(broker, number, others)
    journal = broker.journal
    cost = sum([entry.message.cost for entry in entries])
    if cost <= journal.old_files.sparse_bytes(journal.file_bytes_max):
        journal.rewrite(entries)


def _entries_in(broker: Broker, number: int, lines: list[Line]) -> list[Entry]:
    """The entries in memory that this journal file has: those that are ready or replicated in these
    lines, and all others wherever they are."""
    found: list[Entry] = []
    for line in lines:
        if _has_entries(line, number):
            found.extend(_in_file(line.ready.entries(), number))
            found.extend(_in_file(_copied(line), number))
    found.extend(_in_file(broker.dead_letters.entries(), number))
    for queue in broker.all_queues():
        found.extend(_in_file(queue.loading_dead_letters(), number))
        if queue.seen is not None:
            found.extend(_in_file(queue.seen.entries(), number))
    for holder in broker.holders():
        found.extend(_in_file(holder.held(), number))
    return list(dict.fromkeys(found))


def _copied(line: Line) -> list[Entry]:
    """The journal entries of a replicated line. On a mirror they are neither ready nor held."""
    copy = None if line.log is None else line.log.witness
    return list(copy.entries.values()) if isinstance(copy, Replica) else []


def _has_entries(line: Line, number: int) -> bool:
    """Whether entries of this line live in this file."""
    return line.log is not None and number in line.log.live


def _rests_in(line: Line, number: int) -> bool:
    """Whether all entries of this line that live in the journal live in this file."""
    return line.log is not None and number in line.log.live and len(line.log.live) == 1


def _in_file(entries: Sequence[Entry], number: int) -> list[Entry]:
    return [entry for entry in entries if entry.state == WRITTEN and entry.file == number]
