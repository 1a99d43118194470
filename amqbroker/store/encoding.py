"""Parts of a batch that the journal (journal.py) only passes on: definitions, and the records of a
clean stop."""

from __future__ import annotations

from collections.abc import Iterable

from amqbroker.message import WRITTEN, Entry
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.ranges import merged
from amqbroker.store.records import REDELIVERED_RANGES, BlockWriter


def encode_definitions(writer: BlockWriter, defined: list[tuple[bytes, bytes | None]]) -> None:
    """Twice, in two blocks: if one is damaged no queue is lost by it."""
    for _ in range(2):
        writer.end_block()
        for key, value in defined:
            if value is None:
                writer.undefine(key)
            else:
                writer.define(key, value)


def encode_stop(writer: BlockWriter, redelivered: list[Entry], logs: Iterable[QueueLog]) -> None:
    """Only entries that are on disk or in this batch are named."""
    indexes: dict[int, list[tuple[int, int]]] = {}
    for entry in redelivered:
        if entry.state == WRITTEN:
            indexes.setdefault(entry.queue_id, []).append((entry.index, entry.index))
    for queue_id, ranges in indexes.items():
        writer.ranges(REDELIVERED_RANGES, queue_id, merged(ranges))
    for log in logs:
        ranges = log.backlog.redelivered_unread()
        if ranges:
            writer.ranges(REDELIVERED_RANGES, log.queue_id, ranges)
    writer.stopped()
