"""The stored form of a message that is not ready, such as a leased one or a dead letter."""

from struct import Struct
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import evicted_message
from amqbroker.queues.paging.lookup import take_unread
from amqbroker.queues.waiting.groups import NO_KEY, MessageGroups

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# A held message: line id, index, delivery count, deadline, body size, value, and the size of the
# group key that follows.
HELD: Final = Struct(">qqqqqqI")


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
            groups = entry.line.queue.find(MessageGroups)
            if groups is not None:
                groups.assign_slot(entry, self.group_key)
        return entry


def encode_held(entry: QueueEntry, value: int) -> bytes:
    """Encode a delayed or unacknowledged message as a `HeldMessage`."""
    groups = entry.line.queue.find(MessageGroups)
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
