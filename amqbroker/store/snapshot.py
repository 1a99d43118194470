"""The `definitions` snapshot, which preserves the state of deleted journal files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mypy_extensions import i64

from amqbroker.store.in_flight import InFlightBatch
from amqbroker.store.keyring import file_cipher
from amqbroker.store.records import (
    DELIVERIES,
    SETTLED_RANGES,
    SNAPSHOT_MAGIC,
    BlockWriter,
    header_crc,
    snapshot_label,
)
from amqbroker.store.replacing import encode, in_segments
from amqbroker.store.segment import Segment

if TYPE_CHECKING:
    from amqbroker.store.journal import Journal


def encode_snapshot(journal: Journal, sequence: i64, in_flight: InFlightBatch) -> list[bytes]:
    """Encode a snapshot that covers all journal blocks up to `sequence`, the end of `in_flight`.

    Return it as a list of chunks, which the writer joins.
    """
    header = journal.format.header(SNAPSHOT_MAGIC, sequence)
    writer = BlockWriter(0)
    writer.begin(header_crc(header), file_cipher(journal.format.keyring, snapshot_label(sequence)))
    writer.next_queue(journal.next_queue_id)
    for queue_id, state in journal.queue_states.items():
        writer.next_index(queue_id, state.next_index)
        _encode_segments(writer, state.segments)
        counts = sorted(state.deliveries.items())
        writer.ranges(DELIVERIES, queue_id, counts)
    for log in journal.logs.values():
        writer.next_index(log.queue_id, log.next_index)
        _encode_segments(writer, log.backlog.segments)
        if log.counts.pages:
            for page in log.counts.for_snapshot(log.backlog):
                writer.encoded_pairs(DELIVERIES, log.queue_id, page)
    encode(writer, in_segments(in_flight.replaced_entries), journal.logs)
    newer = {each.key: value for each, value in in_flight.dependent_definitions.items()}
    for key, value in journal.definitions.items():
        writer.define(key, newer.get(key, value))
    writer.end()
    return [header, *writer.take()]


def _encode_segments(writer: BlockWriter, segments: list[Segment]) -> None:
    for segment in segments:
        if segment.live() > 0:
            writer.segment(segment.to_record(segment.last + 1))
            if segment.settled.total:
                writer.ranges(SETTLED_RANGES, segment.queue_id, segment.settled.items())
