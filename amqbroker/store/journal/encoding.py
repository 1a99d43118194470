"""Encoding of definitions, delivery counts and clean-shutdown records for a journal batch.

The same records make up the `definitions` snapshot, which preserves the state of deleted journal
files.
"""

from collections.abc import Iterable
from itertools import islice
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import WRITTEN, Entry
from amqbroker.store.encryption.keyring import file_cipher
from amqbroker.store.format.records import (
    DELIVERIES,
    REDELIVERED_RANGES,
    SETTLED_RANGES,
    SNAPSHOT_MAGIC,
    BlockWriter,
    header_crc,
    snapshot_label,
)
from amqbroker.store.journal.in_flight import InFlightBatch
from amqbroker.store.journal.local_records import LOCAL_KIND
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.journal.replacing import encode, in_segments
from amqbroker.store.ranges import merged
from amqbroker.store.segments.segment import Segment

if TYPE_CHECKING:
    from amqbroker.store.journal.journal import Journal

# Limits the tuples that a large requeue allocates at once, to avoid garbage collection pauses.
COUNTS_PER_RECORD: Final = 1024


def encode_definitions(
    writer: BlockWriter, definitions: list[tuple[bytes, bytes | None]], gap_bytes: i64
) -> None:
    """Encode the definitions twice, in separate blocks, so that one copy can survive damage.

    A filler block of `gap_bytes` keeps the copies in different sectors. Node-local records get
    none, because messages cause them.
    """
    writer.end_block()
    for key, value in definitions:
        writer.change(key, value)
    writer.end_block()
    if gap_bytes > 0 and any(key[:1] not in (LOCAL_KIND, b"") for key, _ in definitions):
        writer.undefine(bytes(gap_bytes))  # no definition has this key
        writer.end_block()
        # Omit superseded changes, which would take effect if a later block of this copy were lost.
        definitions = list(dict(definitions).items())
    for key, value in definitions:
        writer.change(key, value)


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
