"""Settlement of entries that are superseded by new ones.

Examples are the message that a transaction acknowledges while it publishes a result, and the oldest
message of a full queue, which a new message displaces.

The settlement is recorded by the batch that contains the new entries, never earlier. Until that
batch is durable, the old entries stay live in their files, so a crash cannot lose both.

A stream records acknowledgements in a definition instead, which follows the same rule.
"""

from collections.abc import Callable
from typing import final

from amqbroker.message import IN_SEGMENT, Entry
from amqbroker.store.format.records import SETTLED_RANGES, BlockWriter
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.ranges import merged

type RangesByQueue = dict[int, list[tuple[int, int]]]


@final
class DependentDefinition:
    """A node-local definition whose new value is valid only together with new entries.

    `encode` returns the value that is valid once the journal is durable up to a given position.
    `on_durable` is called when a batch with such a value is on disk.
    """

    def __init__(
        self, key: bytes, encode: Callable[[int], bytes], on_durable: Callable[[], None]
    ) -> None:
        self.key = key
        self.encode = encode
        self.on_durable = on_durable


def ranges_of(entries: list[Entry]) -> RangesByQueue:
    """Return the entries' indexes as merged ranges, by queue id."""
    found: RangesByQueue = {}
    start = 0
    for end in range(1, len(entries) + 1):
        last = entries[end - 1]
        # Most entries follow their predecessor, so the lists to sort stay short.
        if end == len(entries) or not _is_successor(entries[end], last):
            found.setdefault(last.queue_id, []).append((entries[start].index, last.index))
            start = end
    return {queue_id: merged(ranges) for queue_id, ranges in found.items()}


def _is_successor(entry: Entry, previous: Entry) -> bool:
    return entry.queue_id == previous.queue_id and entry.index == previous.index + 1


def encode(writer: BlockWriter, entries: list[Entry], logs: dict[int, QueueLog]) -> None:
    """Encode the entries as settled ranges, skipping entries whose queue was deleted."""
    for queue_id, ranges in ranges_of(entries).items():
        if queue_id in logs:
            writer.ranges(SETTLED_RANGES, queue_id, ranges)


def release_replaced(entries: list[Entry], logs: dict[int, QueueLog]) -> None:
    """Stop counting superseded entries as live, once their settlement is durable."""
    for entry in entries:
        log = logs.get(entry.queue_id)
        if log is not None and entry.file != IN_SEGMENT:
            log.subtract_live(entry.file, 1)
    for queue_id, ranges in ranges_of(in_segments(entries)).items():
        if queue_id in logs:
            logs[queue_id].backlog.settle(ranges)


def in_segments(entries: list[Entry]) -> list[Entry]:
    """Return the entries that are stored in segments."""
    return [entry for entry in entries if entry.file == IN_SEGMENT]
