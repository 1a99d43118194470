"""Encoding of definitions, delivery counts and clean-shutdown records for a journal batch."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from amqbroker.message import WRITTEN, Entry
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.ranges import merged
from amqbroker.store.records import DELIVERIES, REDELIVERED_RANGES, BlockWriter

# One tuple per message of a large requeue, all alive at once, would trigger garbage collections.
COUNTS_PER_RECORD: Final = 1024


def encode_definitions(writer: BlockWriter, definitions: list[tuple[bytes, bytes | None]]) -> None:
    """Encode the definitions twice, in separate blocks, so that one copy can survive damage."""
    for _ in range(2):
        writer.end_block()
        for key, value in definitions:
            if value is None:
                writer.undefine(key)
            else:
                writer.define(key, value)


def encode_delivery_counts(writer: BlockWriter, queue_id: int, counts: dict[int, int]) -> None:
    """Encode the delivery counts of a line's messages, which are given by index."""
    remaining = iter(counts.items())
    for _ in range(0, len(counts), COUNTS_PER_RECORD):
        writer.ranges(DELIVERIES, queue_id, list(islice(remaining, COUNTS_PER_RECORD)))


def encode_stop(writer: BlockWriter, redelivered: list[Entry], logs: Iterable[QueueLog]) -> None:
    """Encode the redelivered flags and the STOPPED record that end a clean shutdown.

    Entries that are neither on disk nor in this batch are skipped.
    """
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
