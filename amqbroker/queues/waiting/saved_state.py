"""The record in which release 0.5 carries over retry delays and used tokens.

That release stores neither (queues/stored_state.py). It writes this record at a clean shutdown, and
the current release reads it when it first opens that data directory. Times are
relative to the record's wall-clock time, so the interval without service counts as waiting.

Leases and waiting dead letters share the encoding of a held message.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import evicted_message
from amqbroker.queues.limits.delivery_rate import WHOLE_QUEUE
from amqbroker.queues.paging.lookup import take_unread
from amqbroker.queues.record import QueueRecord
from amqbroker.queues.waiting.groups import NO_KEY

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# The start of a record: its wall-clock time, the number of delays, and the size of the name of the
# group header. That name, the delays and the buckets follow.
START: Final = Struct(">qqI")
# A held message: line id, index, delivery count, deadline, body size, value, and the size of the
# group key that follows.
HELD: Final = Struct(">qqqqqqI")
# A bucket: the number of tokens that it lacks, and the size of the key that follows.
BUCKET: Final = Struct(">dI")


@final
class HeldMessage:
    """A message that is not ready, with the facts that are unknown while it is paged out.

    `value` is the remaining delay in milliseconds, the message's number in a lease, or the reason
    for a dead letter.
    """

    __slots__ = ("deliveries", "end", "expires_at", "group_key", "key", "size", "value")

    def __init__(self, data: bytes, offset: int) -> None:
        """Decode the result of `encode_held` at `offset`. `end` is the offset that follows it."""
        line_id, index, deliveries, expires_at, size, value, length = HELD.unpack_from(data, offset)
        self.key: tuple[int, int] = (line_id, index)
        self.deliveries: i64 = deliveries
        self.expires_at: i64 = expires_at
        self.size: i64 = size
        self.value: int = value
        self.end: int = offset + HELD.size + length
        self.group_key = data[offset + HELD.size : self.end]

    def take_from(self, entries: dict[tuple[int, int], QueueEntry]) -> QueueEntry | None:
        """Remove the message's entry from `entries`, and give it its slot in its group."""
        entry = entries.pop(self.key, None)
        if entry is not None:
            entry.deliveries = max(entry.deliveries, self.deliveries)
            entry.expires_at = self.expires_at
            if entry.message.is_evicted():
                entry.message = evicted_message(self.size)
            groups = entry.line.queue.groups
            if groups is not None:
                groups.assign_slot(entry, self.group_key)
        return entry


def encode_held(entry: QueueEntry, value: int) -> bytes:
    """Encode a delayed or unacknowledged message as a `HeldMessage`."""
    groups = entry.line.queue.groups
    key = NO_KEY if groups is None else groups.key_at(entry.index)
    counts = (entry.deliveries, entry.expires_at, entry.message.body_bytes(), value, len(key))
    return HELD.pack(entry.queue_id, entry.index, *counts) + key


def decode_held(rows: bytes) -> list[HeldMessage]:
    """Decode consecutive results of `encode_held`."""
    messages: list[HeldMessage] = []
    offset = 0
    while offset < len(rows):
        messages.append(HeldMessage(rows, offset))
        offset = messages[-1].end
    return messages


def take_ready(queue: Queue, messages: list[HeldMessage]) -> dict[tuple[int, int], QueueEntry]:
    """Take those of the messages that are ready out of the queue, and return them by key."""
    entries: dict[tuple[int, int], QueueEntry] = {}
    for line in queue.lines():
        sizes = sorted(
            [(held.key[1], int(held.size)) for held in messages if held.key[0] == line.id]
        )
        if sizes:
            line.ready.requeue_through(sizes[-1][0])
        for index, size in sizes:
            entry = line.ready.take_by_index(index) or take_unread(line, index, size)
            if entry is not None:
                entries[(int(line.id), index)] = entry
    queue.touch()
    return entries


@final
class CarryOver:
    """A decoded record, without the parts to which the queue's rules no longer apply."""

    def __init__(self, queue: Queue, record: bytes) -> None:
        self._queue = queue
        self._elapsed_ms: i64 = 0
        self.delays: list[HeldMessage] = []
        self._buckets: list[tuple[bytes, float]] = []
        if record:
            self._decode(record)

    def _decode(self, record: bytes) -> None:
        queue = self._queue
        saved_at_ms, delay_count, length = START.unpack_from(record)
        self._elapsed_ms = max(queue.context.wall_ms() - saved_at_ms, 0)
        offset: int = START.size + length
        has_same_groups = record[START.size : offset] == _group_header(queue)
        for _ in range(delay_count):
            held = HeldMessage(record, offset)
            offset = held.end
            if has_same_groups and self._remaining_ms(held) > 0:
                self.delays.append(held)
        while offset < len(record):
            missing, length = BUCKET.unpack_from(record, offset)
            offset += BUCKET.size + length
            if has_same_groups or length == 0:
                self._buckets.append((record[offset - length : offset], missing))

    def _remaining_ms(self, held: HeldMessage) -> i64:
        backoff = self._queue.rules.backoff
        if backoff is None:
            return 0
        return min(held.value - self._elapsed_ms, backoff.longest_after_ms(held.deliveries))

    def restore(self, entries: dict[tuple[int, int], QueueEntry]) -> None:
        """Take the tokens again, and delay those of the record's messages that are in `entries`."""
        queue = self._queue
        group_limit = None if queue.groups is None else queue.groups.rate_limit
        for key, missing in self._buckets:
            limit = queue.rate_limit if key == WHOLE_QUEUE else group_limit
            if limit is not None:
                limit.restore(key, missing, float(self._elapsed_ms) / 1000)
        if not self.delays:
            return
        retries = queue.ensure_retries()
        for held in self.delays:
            entry = held.take_from(entries)
            if entry is not None:
                entry.redelivered = True
                retries.add(entry, queue.context.now + float(self._remaining_ms(held)) / 1000)
        retries.update_timer()


def take_stored_record(queue: Queue) -> bytes:
    """Load and delete the stored record, which would be out of date after a later crash."""
    return _record(queue).take()


def _group_header(queue: Queue) -> bytes:
    return queue.rules.group_header.encode("utf-8", "surrogateescape")


def _record(queue: Queue) -> QueueRecord:
    return QueueRecord(queue, "carry-over", is_replicated=False)
