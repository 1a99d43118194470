"""Frees old journal files by rewriting their live entries or moving them to segments."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from amqbroker.message import WRITTEN, Entry
from amqbroker.queues.memory import SEGMENT_MESSAGES_MIN, SPILL_WRITES_MAX
from amqbroker.queues.replica import Replica, sole_owner

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line


def compact_file(broker: Broker, number: int) -> None:
    """Free a journal file by rewriting its live entries or moving them to segments."""
    lines = broker.all_lines()
    _page_out_streams(lines, number)
    for line in lines:
        is_long = line.ready.tail_count() >= SEGMENT_MESSAGES_MIN
        if is_long and _has_entries(line, number):
            line.memory.spill(line, 0)
    broker.journal.rewrite(_entries_in_file(broker, number, lines))


def compact_sparse_file(broker: Broker, number: int) -> None:
    """Free a mostly dead journal file by rewriting its live entries, if their total size is small.

    The entries of a long, idle queue are moved to a segment instead, so that they need not be
    rewritten again.
    """
    _page_out_streams(broker.all_lines(), number)
    short_or_active: list[Line] = []
    for line in broker.all_lines():
        is_long = line.ready.tail_count() >= SEGMENT_MESSAGES_MIN
        if is_long and _has_entries_only_in(line, number):
            line.memory.spill(line, 0)
        else:
            short_or_active.append(line)
    entries = _entries_in_file(broker, number, short_or_active)
    journal = broker.journal
    cost = sum([entry.message.cost for entry in entries])
    if cost <= journal.compaction_policy.sparse_bytes(journal.file_bytes_max):
        journal.rewrite(entries)


def _page_out_streams(lines: list[Line], number: int) -> None:
    """Move the messages of long streams from journal file `number` to segments, because they are
    unlikely to be removed soon. The other entries in the file are rewritten.
    """
    writes = 0
    for line in lines:
        if line.queue.type.retains_messages and _has_entries(line, number):
            replica = sole_owner(line)
            if replica is not None and len(replica.entries) >= SEGMENT_MESSAGES_MIN:
                replica.move_to_segments(0)
                writes += 1
        if writes == SPILL_WRITES_MAX:
            break


def _entries_in_file(broker: Broker, number: int, lines: list[Line]) -> list[Entry]:
    """Return the in-memory entries that are stored in journal file `number`.

    Ready and replicated entries are collected only from `lines`. Unacknowledged entries, dead
    letters and deduplication ids are collected from the whole broker.
    """
    entries: list[Entry] = []
    for line in lines:
        if _has_entries(line, number):
            entries.extend(_filter_by_file(line.ready.entries(), number))
            entries.extend(_filter_by_file(_replica_entries(line), number))
    entries.extend(_filter_by_file(broker.dead_letters.entries(), number))
    for queue in broker.all_queues():
        entries.extend(_filter_by_file(queue.loading_dead_letters(), number))
        if queue.deduplication is not None:
            entries.extend(_filter_by_file(queue.deduplication.entries(), number))
    for holder in broker.holders():
        entries.extend(_filter_by_file(holder.held_entries(), number))
    return list(dict.fromkeys(entries))


def _replica_entries(line: Line) -> list[Entry]:
    """Return the entries tracked by the line's replica, or [] if the line is not replicated.

    On a mirror, these entries are in neither the ready list nor any channel.
    """
    observer = None if line.log is None else line.log.observer
    return list(observer.entries.values()) if isinstance(observer, Replica) else []


def _has_entries(line: Line, number: int) -> bool:
    """Return whether the line has live entries in journal file `number`."""
    return line.log is not None and number in line.log.live


def _has_entries_only_in(line: Line, number: int) -> bool:
    """Return whether the line has live entries in journal file `number` and in no other file."""
    return line.log is not None and number in line.log.live and len(line.log.live) == 1


def _filter_by_file(entries: Sequence[Entry], number: int) -> list[Entry]:
    return [entry for entry in entries if entry.state == WRITTEN and entry.file == number]
