"""The records in which a queue stores and replicates its deduplication ids (cache.py).

    deadline    i64       when the id expires, in Unix milliseconds, or UNTIL_FINISHED
    index       i64       the index of the message in its line
    priority    byte      the priority or the slot of that line (store/line_ids.py)
    digest      15 bytes  the BLAKE2b hash of the id

Release 0.4 reads UNTIL_FINISHED as a deadline that has passed.
"""

from typing import Final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.store.line_ids import slot_of
from amqbroker.store.ranges import Ranges

INDEX_OFFSET: Final = 8
PRIORITY_OFFSET: Final = 16
DIGEST_OFFSET: Final = 17
RECORD_BYTES: Final = 32
# The deadline of an id that is held for as long as its message is in the queue (until_finished.py).
UNTIL_FINISHED: Final = 0
# Replaces the deadline in a record that tells a mirror to guard a message (late_acks.py). Such
# records are never stored.
GUARDED: Final = -1
# A message key holds an index and a line's slot. Its lowest bit is free for a flag.
INDEX_SHIFT: Final = 9
SLOT_SHIFT: Final = 1
# The ids are sharded across this many dictionaries, because resizing a large one stalls the broker.
SHARD_COUNT: Final = 16
# The memory for one digest and one integer on CPython 3.11, including allocator overhead.
ID_OBJECTS_BYTES: Final = 88
# Dictionaries never shrink, so a shard that uses more than this many bytes per id is rebuilt.
SHARD_BYTES_PER_ID_MAX: Final = 256


def write_record(out: BytesWriter, deadline: i64, index: i64, priority: i64, digest: bytes) -> None:
    """Append one record to `out`."""
    write_i64_be(out, deadline)
    write_i64_be(out, index)
    out.append(int(slot_of(priority)))
    out.write(digest)


def split_records(records: bytes) -> list[bytes]:
    """Return the individual records."""
    return [records[at : at + RECORD_BYTES] for at in range(0, len(records), RECORD_BYTES)]


def record_offsets(records: bytes, priority: i64, indexes: Ranges) -> list[int]:
    """Return the offsets of the records with this priority and these indexes."""
    offsets: list[int] = []
    if indexes.total == 0:
        return offsets
    lowest = indexes.first()
    offset: i64 = 0
    while offset < len(records):
        index = read_i64_be(records, offset + INDEX_OFFSET)
        is_wanted = index >= lowest and i64(records[offset + PRIORITY_OFFSET]) == slot_of(priority)
        if is_wanted and indexes.contains(index):
            offsets.append(offset)
        offset += RECORD_BYTES
    return offsets


def with_deadline(record: bytes, deadline: i64) -> bytes:
    """Return a record with another deadline."""
    return int(deadline).to_bytes(INDEX_OFFSET, "big", signed=True) + record[INDEX_OFFSET:]


def message_key(priority: i64, index: i64) -> int:
    """Return the integer that identifies a message within its queue."""
    return int(index) << INDEX_SHIFT | int(slot_of(priority)) << SLOT_SHIFT


def message_key_of(record: bytes) -> int:
    """Return the key of a record's message."""
    return message_key(record[PRIORITY_OFFSET], read_i64_be(record, INDEX_OFFSET))


def new_shards() -> list[dict[bytes, int]]:
    """Create an empty table of digests, which is sharded by their first byte."""
    return [{} for _ in range(SHARD_COUNT)]


def memory_of(shards: list[dict[bytes, int]]) -> i64:
    """Return the memory that a table of digests uses, in bytes."""
    size: i64 = 0
    for shard in shards:
        if shard:
            size += shard.__sizeof__() + len(shard) * ID_OBJECTS_BYTES
    return size


def shrink(shards: list[dict[bytes, int]]) -> None:
    """Rebuild the shards that are mostly empty."""
    for number, shard in enumerate(shards):
        if shard.__sizeof__() > (len(shard) + 1) * SHARD_BYTES_PER_ID_MAX:
            shards[number] = dict(shard.items())
