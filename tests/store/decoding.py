"""Decodes journal records into tuples that tests can compare."""

from amqbroker.store.format.blocks import BlockReader
from amqbroker.store.format.records import (
    JOURNAL_MAGIC,
    RecordVisitor,
    SegmentRecord,
    file_header,
    header_crc,
    read_entry,
    read_message,
    read_records,
)
from amqbroker.store.journal.journal import Batch


class Collector(RecordVisitor):
    """Collects each visited record as a tuple of its fields."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.seen: list[tuple[object, ...]] = []

    def on_message(self, queue_id: int, index: int, record_at: int, message_at: int) -> None:
        message = read_message(self.data, message_at)
        entry = read_entry(self.data, record_at, message)
        assert (entry.queue_id, entry.index) == (queue_id, index)
        fields = (message.address, message.header, message.body)
        self.seen.append(("message", queue_id, index, *fields))
        if entry.expires_at or entry.deliveries:
            self.seen.append(("entry", entry.expires_at, entry.deliveries))

    def on_segment(self, part: SegmentRecord) -> None:
        numbers = (part.first, part.last, part.added_from, part.count, part.size)
        sums = (part.body_bytes, part.expires_from, part.expires_until)
        self.seen.append(("segment", part.queue_id, part.number, part.seed, *numbers, *sums))

    def on_settled(self, queue_id: int, first: int, last: int) -> None:
        self.seen.append(("settled", queue_id, first, last))

    def on_deliveries(self, queue_id: int, index: int, deliveries: int) -> None:
        self.seen.append(("deliveries", queue_id, index, deliveries))

    def on_redelivered(self, queue_id: int, first: int, last: int) -> None:
        self.seen.append(("redelivered", queue_id, first, last))

    def on_define(self, key: bytes, value: bytes) -> None:
        self.seen.append(("define", key, value))

    def on_undefine(self, key: bytes) -> None:
        self.seen.append(("undefine", key))

    def on_stopped(self) -> None:
        self.seen.append(("stopped",))

    def on_next_index(self, queue_id: int, index: int) -> None:
        self.seen.append(("next index", queue_id, index))

    def on_next_queue(self, queue_id: int) -> None:
        self.seen.append(("next queue", queue_id))

    def on_end(self) -> None:
        self.seen.append(("end",))


def records_of(batch: Batch, seed: bytes = bytes(8)) -> list[tuple[object, ...]]:
    """Decode the records in a batch."""
    header = file_header(JOURNAL_MAGIC, batch.file_number, seed)
    data = b"".join(batch.chunks if batch.starts_file else [header, *batch.chunks])
    collector = Collector(data)
    reader = BlockReader(data, header_crc(header))
    while reader.next():
        read_records(data, reader.start, reader.end, collector)
    return collector.seen
