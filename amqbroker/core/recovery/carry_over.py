"""The record in which release 0.5 carries over retry delays and used tokens.

That release stores neither (queues/stored_state.py). It writes this record at a clean shutdown, and
the current release reads it when it first opens that data directory. Times are
relative to the record's wall-clock time, so the interval without service counts as waiting.
"""

from struct import Struct
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.held_messages import HeldMessage
from amqbroker.queues.rates.public import WHOLE_QUEUE, rate_limit_of
from amqbroker.queues.record import QueueRecord
from amqbroker.queues.waiting.public import MessageGroups, ensure_retries

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

# The start of a record: its wall-clock time, the number of delays, and the size of the name of the
# group header. That name, the delays and the buckets follow.
START: Final = Struct(">qqI")
# A bucket: the number of tokens that it lacks, and the size of the key that follows.
BUCKET: Final = Struct(">dI")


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
        group_limit = None if (groups := queue.find(MessageGroups)) is None else groups.rate_limit
        for key, missing in self._buckets:
            limit = rate_limit_of(queue) if key == WHOLE_QUEUE else group_limit
            if limit is not None:
                limit.restore(key, missing, float(self._elapsed_ms) / 1000)
        if not self.delays:
            return
        retries = ensure_retries(queue)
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
