"""Delivers a stream's messages to its consumers, each from its own position.

Each delivery gets a new queue entry, which has the offset as its index and holds no message.
Settling it removes nothing: it gives the consumer credit, and advances a named consumer's offset.

As in RabbitMQ, a requeued message is not delivered again, unless the consumer has a name. Of the
consumers with the same name, only one is active and receives messages. When it leaves, the next one
continues at the name's first unacknowledged offset. A consumer that its client cancels keeps the
name until it has settled its deliveries.
"""

from collections import Counter
from heapq import heappop, heappush
from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import IN_STREAM, RELEASED_MESSAGE, Message
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.progress import Progress
from amqbroker.queues.replication.consumer_records import save_record
from amqbroker.queues.streams.checkpoint import Bookmark, Checkpoint
from amqbroker.queues.streams.filter_index import FilterIndex
from amqbroker.queues.streams.reader import Reader
from amqbroker.queues.streams.stamps import time_of
from amqbroker.queues.streams.storage import NO_OFFSET, Storage
from amqbroker.queues.streams.subscription import Subscription, filter_value
from amqbroker.runtime import log
from amqbroker.runtime.throttles import LogThrottle

# The maximum number of messages that a stream's cursors examine in one turn, including the messages
# that filters skip.
MESSAGES_PER_TURN: Final = 4096
# The minimum interval between two warnings that retention has overtaken the same consumer.
WARNING_INTERVAL_S: Final = 60.0
# A cancelled consumer loses its name if it settles no delivery for this long.
FINISH_TIMEOUT_S: Final = 30.0


@final
class Cursor:
    """The delivery state of one consumer."""

    def __init__(self, storage: Storage, consumer: Consumer, progress: Progress) -> None:
        self._storage = storage
        self.consumer = consumer
        self.progress = progress
        self.subscription = Subscription(consumer.arguments)
        self.reader = Reader(storage, progress.next_offset)
        self.reader.since_ms = progress.since_ms
        # False while a named consumer waits to become active, and after the consumer has left.
        self.is_active = not progress.is_named
        # The state of the consumer's name, once the consumer is active.
        self._bookmark: Bookmark | None = None
        # A heap of the offsets to deliver again, and the reader that fetches their messages.
        self._requeued: list[int] = []
        self._requeued_reader = Reader(storage, 0)
        # The requeued offset for which that reader is waiting for the disk.
        self._awaited_offset: i64 = NO_OFFSET
        self._log_throttle = LogThrottle(WARNING_INTERVAL_S)

    def activate(self, bookmark: Bookmark) -> None:
        """Become the active consumer of a name, and continue at the name's offset.

        After a failover, the consumer's own progress is usually ahead of the stored one.
        """
        progress, stored = self.progress, bookmark.progress
        bookmark.repeats_until = bookmark.delivered_until()
        if progress.is_active:
            bookmark.repeats_until = max(bookmark.repeats_until, progress.next_offset)
        self._bookmark = bookmark
        progress.restart(max(progress.resume_offset(), stored.resume_offset()))
        progress.since_ms = self.reader.since_ms = stored.since_ms
        progress.is_active = self.is_active = True
        bookmark.progress = progress
        self.reader.seek(progress.next_offset)

    def resume(self, bookmark: Bookmark, held: list[int]) -> None:
        """Stay the active consumer after a handover. The client has the deliveries in `held`, so
        the other unsettled ones were requeued.
        """
        progress = self.progress
        unsettled, next_offset = progress.unsettled(), progress.next_offset
        self.activate(bookmark)
        start, kept = progress.next_offset, set(held)
        for offset in unsettled:
            if offset >= start:
                progress.delivered(offset)
                if offset in kept:
                    progress.inherited.add(offset)
                else:
                    self.requeue(offset)
        progress.next_offset = max(start, next_offset)
        self.reader.seek(progress.next_offset)

    def deliver(self, end: i64, count_max: i64, index: FilterIndex | None) -> i64:
        """Deliver messages with offsets below `end`. Return the number of messages examined."""
        consumer, reader = self.consumer, self.reader
        repeats_until: i64 = 0 if self._bookmark is None else self._bookmark.repeats_until
        count: i64 = 0
        while count < count_max and self.is_active and self.has_messages(end):
            if not consumer.can_take():
                consumer.queue.consumers.block(consumer)
                self.next_reader().cancel_large_read()
                break
            if self.progress.inherited and 0 < consumer.prefetch <= _held_count(consumer):
                break
            if self._requeued:
                if not self._redeliver():
                    break
            elif index is None or not self._skip(index, end):
                message = reader.next_message(end)
                if message is None:
                    break
                if self._wants(message, index):
                    offset = reader.offset - 1
                    self._send(message, offset, offset < repeats_until)
            count += 1
        self.progress.next_offset = reader.offset
        return count

    def next_reader(self) -> Reader:
        """Return the reader from which the next message comes."""
        return self._requeued_reader if self._requeued else self.reader

    def has_messages(self, end: i64) -> bool:
        """Return whether any message below offset `end` remains to be examined."""
        return self.reader.offset < end or len(self._requeued) > 0

    def requeue(self, offset: i64) -> None:
        """Deliver a message again, if the consumer has a name."""
        if self.progress.is_named:
            heappush(self._requeued, int(offset))

    def awaits_write(self) -> bool:
        """Return whether the next message is in a segment that has not been written yet."""
        return self.reader.awaits_write or self._requeued_reader.awaits_write

    def take_overtaken_count(self) -> i64:
        """Return the number of messages that the consumer has missed because of retention since the
        last call, and log a warning if there are any.
        """
        count, self.reader.overtaken_count = self.reader.overtaken_count, 0
        queue = self.consumer.queue
        if count > 0:
            queue.context.ledger.overtaken.add(queue, count)
        if count > 0 and self._log_throttle.admit(queue.context.now):
            queue.context.log(
                log.WARNING,
                f"stream '{queue.name}': consumer '{self.subscription.name or self.consumer.tag}' "
                f"missed {count} messages that retention had removed, and continues with the "
                "oldest message. Raise the stream's limits, or speed up the consumer",
                queue=queue.name,
            )
        return count

    def close(self) -> None:
        """Stop delivering, and release the buffered data."""
        self.is_active = False
        self.close_readers()

    def close_readers(self) -> None:
        """Release the buffered data, so that the next message is looked up again."""
        self.reader.close()
        self._requeued_reader.close()

    def _skip(self, index: FilterIndex, end: i64) -> bool:
        """Move past the messages that the index rules out, and return whether there were any."""
        if not self.subscription.has_filter or self.progress.since_ms != 0:
            return False
        offset = min(index.skip(self.subscription, self.reader.offset), end)
        if offset == self.reader.offset:
            return False
        self.reader.seek(offset)
        return True

    def _wants(self, message: Message, index: FilterIndex | None) -> bool:
        progress = self.progress
        if progress.since_ms != 0:
            if time_of(message) < progress.since_ms:
                return False
            # All later messages arrived later, so the offset is now a sufficient position.
            progress.since_ms = self.reader.since_ms = 0
        if not self.subscription.has_filter:
            return True
        value = filter_value(message)
        if index is not None:
            index.add(self.reader.offset - 1, value)
        return self.subscription.matches(value)

    def _redeliver(self) -> bool:
        """Deliver the oldest requeued message. Return False if it must first be read from disk."""
        reader = self._requeued_reader
        offset: i64 = self._requeued[0]
        # A reader that has skipped an unreadable file is past the offset, and must not be rewound.
        if offset != self._awaited_offset:
            reader.seek(offset)
        message = reader.next_message(offset + 1)
        if reader.offset <= offset:
            self._awaited_offset = offset
            return False
        self._awaited_offset = NO_OFFSET
        if message is None:
            self._settle_missing()
        else:
            heappop(self._requeued)
            self._send(message, offset, True)
        if not self._requeued:
            reader.close()
        return True

    def _settle_missing(self) -> None:
        """Settle the requeued messages that their reader has found to be removed or unreadable."""
        reader = self._requeued_reader
        while self._requeued and self._requeued[0] < reader.offset:
            self.progress.settled(heappop(self._requeued))
            if reader.overtaken_count > 0:
                self.reader.overtaken_count += 1
        reader.overtaken_count = 0

    def _send(self, message: Message, offset: i64, redelivered: bool) -> None:
        entry = QueueEntry(message, self._storage.line, offset)
        entry.file = IN_STREAM
        entry.redelivered = redelivered
        entry.consumer = self.consumer
        self.progress.delivered(offset)
        self.consumer.send(entry)
        entry.message = RELEASED_MESSAGE


@final
class CancelledConsumer:
    """A named consumer that its client has cancelled, and that is finishing its deliveries."""

    def __init__(self, consumer: Consumer) -> None:
        self._consumer = consumer
        self._unacked: i64 = _held_count(consumer)
        self._deadline = consumer.queue.context.now + FINISH_TIMEOUT_S

    def keeps(self, bookmark: Bookmark | None) -> bool:
        """Return whether the consumer still keeps its name. Each settlement extends its time."""
        consumer = self._consumer
        now = consumer.queue.context.now
        if _held_count(consumer) < self._unacked:
            self._unacked = _held_count(consumer)
            self._deadline = now + FINISH_TIMEOUT_S
        # An operator may have deleted the name or set its offset.
        is_owner = bookmark is not None and bookmark.progress is consumer.progress
        return is_owner and self._unacked > 0 and now < self._deadline


@final
class Cursors:
    """The cursors of all consumers of one stream."""

    def __init__(self, storage: Storage, checkpoint: Checkpoint) -> None:
        self._storage = storage
        self._checkpoint = checkpoint
        # In the order in which the consumers joined.
        self._by_consumer: dict[Consumer, Cursor] = {}
        # The position in that order at which the next delivery pass starts.
        self._rotation: i64 = 0
        self._index = FilterIndex()
        # Whether a name may have consumers of which none is active.
        self._must_activate = False
        # The cancelled consumers that still keep their names, by name.
        self.finishing: dict[str, CancelledConsumer] = {}
        # The number of messages that retention has removed before a consumer received them.
        self.overtaken_count: i64 = 0

    def add(self, consumer: Consumer, progress: Progress) -> None:
        """Add a consumer. A named one becomes active in the next delivery pass at the earliest."""
        self._by_consumer[consumer] = Cursor(self._storage, consumer, progress)
        self._must_activate = self._must_activate or progress.is_named

    def resume(self, held: dict[Progress, list[int]]) -> None:
        """Let the active named consumers keep the offsets that they held during a handover."""
        names = {each.subscription.name for each in self._by_consumer.values() if each.is_active}
        for cursor in self._by_consumer.values():
            progress, name = cursor.progress, cursor.subscription.name
            if progress in held and progress.is_named and progress.is_active and name not in names:
                names.add(name)
                cursor.resume(self._checkpoint.bookmarks[name], held[progress])

    def requeue_offset(self, progress: Progress, offset: i64) -> None:
        """Deliver a message again to the consumer with this progress, unless it has left."""
        for cursor in self._by_consumer.values():
            if cursor.progress is progress:
                cursor.requeue(offset)

    def let_finish(self, consumer: Consumer) -> None:
        """Let a consumer that is about to be removed keep its name until it has settled its
        deliveries.
        """
        cursor = self._by_consumer.get(consumer)
        if cursor is not None and cursor.is_active and cursor.progress.is_named:
            self.finishing[cursor.subscription.name] = CancelledConsumer(consumer)

    def remove(self, consumer: Consumer) -> None:
        """Remove a consumer, if it has a cursor."""
        cursor = self._by_consumer.pop(consumer, None)
        if cursor is not None:
            cursor.close()
            self._must_activate = self._must_activate or cursor.progress.is_named

    def clear(self) -> None:
        """Remove all consumers."""
        for cursor in self._by_consumer.values():
            cursor.close()
        self._by_consumer = {}
        self._index.clear()
        self.finishing = {}

    def close_readers(self) -> None:
        """Make every cursor look up its next message again."""
        self._index.clear()
        for cursor in self._by_consumer.values():
            cursor.close_readers()

    def count(self) -> i64:
        """Return the number of the stream's consumers on this node."""
        return len(self._by_consumer)

    def next_bytes(self, consumer: Consumer) -> i64:
        """Return the size of a consumer's next message, as far as it is known."""
        cursor = self._by_consumer.get(consumer)
        return 0 if cursor is None else cursor.next_reader().next_bytes()

    def has_reached(self, consumer: Consumer, end: i64) -> bool:
        """Return whether a consumer is active, and has received all its messages below `end`."""
        cursor = self._by_consumer.get(consumer)
        return cursor is not None and cursor.is_active and not cursor.has_messages(end)

    def lowest_offset(self, start: i64, end: i64) -> i64:
        """Return the lowest position of an active cursor between two offsets, or else `end`."""
        for cursor in self._by_consumer.values():
            if cursor.is_active and start <= cursor.reader.offset < end:
                end = cursor.reader.offset
        return end

    def count_by_name(self) -> Counter[str]:
        """Return the number of consumers with each name."""
        return Counter([cursor.subscription.name for cursor in self._by_consumer.values()])

    def is_active(self, consumer: Consumer) -> bool:
        """Return whether a consumer receives messages, as opposed to waiting to become active."""
        cursor = self._by_consumer.get(consumer)
        return cursor is not None and cursor.is_active

    def requeue(self, entry: QueueEntry) -> None:
        """Handle a requeued delivery."""
        cursor = None if entry.consumer is None else self._by_consumer.get(entry.consumer)
        if cursor is not None:
            cursor.requeue(entry.index)

    def any_awaits_write(self) -> bool:
        """Return whether any cursor is waiting for a segment to be written."""
        return any(cursor.awaits_write() for cursor in self._by_consumer.values())

    def deliver(self, end: i64) -> i64:
        """Serve the consumers round-robin, with messages below offset `end`. Return the number of
        messages examined, which reaches MESSAGES_PER_TURN if work remains.
        """
        if self._must_activate:
            self._activate_named_consumers()
        cursors = list(self._by_consumer.values())
        index = self._index if len(cursors) > 1 else None
        count: i64 = 0
        remaining: i64 = len(cursors)
        while remaining > 0 and count < MESSAGES_PER_TURN:
            remaining -= 1
            self._rotation %= len(cursors)
            cursor = cursors[self._rotation]
            self._rotation += 1
            if cursor.is_active and not cursor.consumer.blocked:
                count += cursor.deliver(end, MESSAGES_PER_TURN - count, index)
                self.overtaken_count += cursor.take_overtaken_count()
        if count < MESSAGES_PER_TURN:
            self._index.clear()
        return count

    def _activate_named_consumers(self) -> None:
        """Give every name an active consumer: the one that was active before a failover, or else
        the oldest. A name whose previous consumer has not finished is tried again in the next pass.
        """
        bookmarks = self._checkpoint.bookmarks
        self.finishing = {
            name: each for name, each in self.finishing.items() if each.keeps(bookmarks.get(name))
        }
        self._must_activate = bool(self.finishing)
        self._checkpoint.apply_transactional_acks()
        chosen: dict[str, Cursor] = {}
        for cursor in self._by_consumer.values():
            if cursor.progress.is_named:
                rival = chosen.get(cursor.subscription.name)
                if rival is None or _precedence(cursor) > _precedence(rival):
                    chosen[cursor.subscription.name] = cursor
        for name, cursor in chosen.items():
            if cursor.is_active or name in self.finishing:
                continue
            if self._checkpoint.awaits_transaction(bookmarks[name].progress):
                self._must_activate = True
            else:
                cursor.activate(bookmarks[name])
                save_record(cursor.consumer)


def _held_count(consumer: Consumer) -> i64:
    progress = consumer.progress
    return consumer.unacked + (0 if progress is None else len(progress.inherited))


def _precedence(cursor: Cursor) -> int:
    """Rank a claim to a name: active on this leader, active on the previous one, or waiting."""
    return 2 if cursor.is_active else 1 if cursor.progress.is_active else 0
