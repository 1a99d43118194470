"""The `Stream` component of a queue: appends messages, and decides which ones consumers may see.

Consumers see a message only once it is committed (queues/replication/watermark.py). An uncommitted
message can be lost in a crash or a failover, and the next message then gets its offset. Because no
client has seen that offset, offsets can be consecutive without ever identifying two different
messages.

A forced recovery can lose committed messages. For that case, a leader delivers only offsets that
the cluster has reserved in the stream's placement, and a forced leader continues after them.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import Entry, Message
from amqbroker.queues.clock import TOLERANCE_MS
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import StreamBase
from amqbroker.queues.progress import Progress
from amqbroker.queues.replication.placement import (
    OFFSETS_PER_RESERVATION,
    offset_of_time,
)
from amqbroker.queues.replication.watermark import Watermark
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.streams import retention
from amqbroker.queues.streams.checkpoint import NAMES_MAX, UNKNOWN_POSITION, Bookmark, Checkpoint
from amqbroker.queues.streams.cursors import MESSAGES_PER_TURN, Cursors
from amqbroker.queues.streams.peek import Peek
from amqbroker.queues.streams.reader import Reader
from amqbroker.queues.streams.reissue import Reissue
from amqbroker.queues.streams.sizes import Sizes
from amqbroker.queues.streams.stamps import consecutive_prefix, stamp, time_of
from amqbroker.queues.streams.storage import NO_OFFSET, Storage
from amqbroker.queues.streams.subscription import (
    FIRST,
    LAST,
    NAME_BYTES_MAX,
    OFFSET_MAX,
    Subscription,
    is_valid_name,
)
from amqbroker.queues.taps import offer_arrival
from amqbroker.runtime import log
from amqbroker.runtime.scheduler import (
    Budget,
)
from amqbroker.store.format.features import STREAMS
from amqbroker.store.journal.queue_log import QueueLog

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The maximum timer delay for a stream whose messages can expire, in case the wall clock is set
# forward.
SLEEP_MAX_S: Final = 60.0
# How far beyond the end a new name may start. A larger offset is a mistake, such as a Unix time
# sent as a number, and storing it would silence the name.
NAME_LEAD_MAX: Final = 1000
# A delivery pass visits every cursor. This many visits cost about as much as one delivery.
CURSORS_PER_WORK_UNIT: Final = 16


class StreamError(Exception):
    """Raised when a change to a stream's named offsets is refused."""


def stream_of(queue: Queue) -> Stream | None:
    """Return the messages and the consumer positions of a queue that is a stream."""
    return queue.stream if isinstance(queue.stream, Stream) else None


@final
class NamedOffset:
    """A consumer name with its first unacknowledged offset.

    `lag` is the number of committed messages from that offset onward, regardless of any filter.
    `consumers` includes those that are waiting to become active.
    """

    def __init__(self, name: str, offset: int, lag: int, consumers: int) -> None:
        self.name = name
        self.offset = offset
        self.lag = lag
        self.consumers = consumers


@final
class Stream(StreamBase):
    """The messages and consumer positions of one stream."""

    def __init__(self, queue: Queue) -> None:
        super().__init__(queue.context.scheduler.background)
        self._queue = queue
        self.storage = Storage(queue.line)
        self.checkpoint = Checkpoint(self.storage)
        self.cursors = Cursors(self.storage, self.checkpoint)
        # The offset of the next message, and the earliest arrival time that it may have. Both are
        # maintained only on the leader.
        self._next_offset: i64 = 0
        # Messages below this offset are passed to `_observe_arrival`.
        self._observed_below: i64 = OFFSET_MAX
        self._newest_ms: i64 = 0
        self._reissue: Reissue | None = None
        self._peeks: list[Peek] = []
        self._has_warned_of_no_limits = False
        # Whether this replica was recovered from a copy or a snapshot.
        self.is_restored = False

    def watermark(self) -> Watermark:
        """Return the queue's watermark, which a stream always has once its log is open."""
        watermark = self._queue.watermark
        assert watermark is not None, self._queue.name
        return watermark

    # Life cycle.

    def log_opened(self) -> None:
        """Load the checkpoint. The queue has opened its log, but not yet stored its definition."""
        self.storage.journal().require_feature(STREAMS)
        self.checkpoint.load()
        self._continue_numbering()

    def recover(
        self, entries: list[QueueEntry], may_have_lost_messages: bool, *, was_clean: bool
    ) -> None:
        """Adopt the entries recovered from the journal. `was_clean` describes the last shutdown."""
        replica = self.storage.replica()
        replica.entries = {int(entry.index): entry for entry in entries}
        replica.step_down([])
        self._continue_numbering()
        if not (was_clean and self.checkpoint.has_delivery_marks):
            self.checkpoint.assume_delivered(self._next_offset)
        if may_have_lost_messages:
            self._continue_at(self._next_offset + OFFSETS_PER_RESERVATION, "in the damaged journal")

    def skip_used_offsets(self) -> None:
        """Continue beyond the offsets that were used after this copy of the stream was made."""
        offset = offset_of_time(self._queue.context.system_ms())
        if offset <= self._next_offset:
            offset = self._next_offset + OFFSETS_PER_RESERVATION
        self._continue_at(offset, "because its data is a copy or a snapshot")

    def _continue_at(self, offset: i64, cause: str) -> None:
        self._next_offset = self.checkpoint.committed_offset = offset
        self.checkpoint.save()
        self._log(
            f"may have lost its newest messages {cause}. To avoid reusing their offsets, this "
            f"node continues at offset {offset}"
        )

    def truncate_at_gap(self) -> None:
        """Drop the messages that follow a missing one, before this in-sync replica starts to lead.

        A mirror stores new messages while it catches up. Release 0.4 does not record that older
        ones are missing, so the gap is also searched for by offset. Nothing after it was
        committed. Other gaps lie below the checkpoint, before a forced recovery, or where a
        catch-up has skipped unreadable messages.
        """
        storage = self.storage
        replica = storage.replica()
        replica.truncate_at_gap()
        start = max(self.checkpoint.committed_offset, storage.first_new_offset())
        start = max(start, self.checkpoint.unreadable_until)
        replica.missing_until = storage.index_after_gap(start)
        replica.truncate_at_gap()
        # New messages reuse the dropped offsets (see `remove`).
        storage.journal().make_atomic()

    def record_unreadable(self, until: i64) -> None:
        """Record that a mirror's catch-up has skipped unreadable messages below offset `until`.

        Call this before the mirror counts as complete. It then stores the checkpoint before any
        later message is confirmed, and does not mistake the gap for an interrupted catch-up.
        """
        self.checkpoint.unreadable_until = max(self.checkpoint.unreadable_until, until)
        self.checkpoint.save()
        self._log(
            f"has unreadable messages before offset {until}, which a mirror therefore does not "
            "receive. Check the disk"
        )

    def begin_term(self) -> None:
        """Start leading the stream, before the first message of the term is appended."""
        # An earlier takeover may have been abandoned.
        self._stop()
        self._continue_numbering()
        self.checkpoint.assume_delivered(self._next_offset)
        first_new = self.storage.first_new_offset()
        doubtful = self.storage.locate(self.checkpoint.committed_offset)
        if doubtful is not None and doubtful.offset < first_new:
            self._reissue = Reissue(self, doubtful, first_new)

    def must_defer_publishes(self) -> bool:
        return self._reissue is not None and self._reissue.is_copying()

    def step_down(self) -> None:
        """Stop serving, because another node leads the stream or is about to."""
        self._save_checkpoint()
        self._stop()
        # Detach the bookmarks from the consumers, which continue on the next leader.
        self.checkpoint.load()

    def close(self) -> None:
        """Release the messages and the checkpoint, because the stream is deleted."""
        self._stop()
        line = self.storage.line
        if line.log is not None:
            if self._queue.is_served():
                record(self._queue, reasons.QUEUE_DELETED, self.storage.count())
            self.checkpoint.delete()
            for entry in self.storage.entries().values():
                line.memory.release(entry.message)

    def flush(self) -> None:
        """Save the checkpoint now, before a shutdown or before the last mirror leaves."""
        if self._queue.is_served():
            self._save_checkpoint()

    def _stop(self) -> None:
        self.cursors.clear()
        self.storage.recent.clear()
        if self._reissue is not None:
            self._reissue.reader.close()
            self._reissue = None
        peeks, self._peeks = self._peeks, []
        for peek in peeks:
            peek.finish()
        self.cancel()

    def _continue_numbering(self) -> None:
        self._next_offset = max(
            self.storage.last_offset() + 1,
            max(self.checkpoint.committed_offset, self.storage.first_new_offset()),
        )
        self._newest_ms = self.storage.newest_ms()
        self.observe_arrivals()

    # Messages.

    @override
    def count(self) -> i64:
        return self.storage.count()

    @override
    def body_bytes(self) -> i64:
        return self.storage.body_bytes()

    @override
    def figures(self) -> tuple[int, int]:
        return len(self.storage.segments()), int(self.cursors.overtaken_count)

    @override
    def arrival_ms(self, message: Message) -> i64:
        return time_of(message)

    @override
    def append(self, message: Message) -> i64:
        """Store a message under the next offset. Return the journal position at which it is
        durable.
        """
        queue = self._queue
        line = queue.line
        index = line.next_index
        arrival_ms = queue.context.wall_clock.arrival_ms(queue.context.now)
        if arrival_ms >= self._newest_ms:
            self._newest_ms = arrival_ms
        elif arrival_ms + TOLERANCE_MS < self._newest_ms:
            self._follow_clock_back(arrival_ms)
        buffer = line.memory.stamp_buffer
        stamped = stamp(
            buffer, message, self._next_offset, self._newest_ms, queue.rules.has_link_ids
        )
        if self._next_offset < self._observed_below:
            self._observe_arrival(stamped)
        self._next_offset += 1
        position = self.storage.replica().put(stamped, index, 0, 0)
        self.watermark().withhold(line, index, 1, len(message.body), position)
        queue.traffic.published += 1
        if self.storage.journal().broken:
            # The message was not stored, and its position never becomes durable.
            record(queue, reasons.REFUSED, 1)
        else:
            queue.ledger.entered += 1
        return position

    @override
    def observe_arrivals(self) -> None:
        """Observe the next message, and later ones for as long as the stream has taps."""
        self._observed_below = OFFSET_MAX

    def _observe_arrival(self, message: Message) -> None:
        if self._next_offset < self.checkpoint.full_size_from:
            self.checkpoint.full_size_from = self._next_offset
            self.checkpoint.save()
        if not offer_arrival(self._queue, message):
            self._observed_below = self.checkpoint.full_size_from

    @override
    def write_segment(
        self, queue_log: QueueLog, entries: list[Entry], is_direct: bool
    ) -> list[Entry]:
        entries = consecutive_prefix(entries)
        self.storage.write_segment(queue_log, entries, is_direct)
        if is_direct and self.cursors.count() > 0:
            self.storage.recent.add(entries)
        return entries

    def _follow_clock_back(self, arrival_ms: i64) -> None:
        """Let the stamps decrease, because the clock is far behind the previous one."""
        checkpoint, context = self.checkpoint, self._queue.context
        if checkpoint.set_back_from_ms == 0:
            checkpoint.set_back_offset = self._next_offset
        checkpoint.set_back_from_ms = self._newest_ms
        checkpoint.save()
        context.wall_clock.history.arrival_ms(self._newest_ms, arrival_ms, context.now)
        self._log(
            f"has a message that is stamped {(self._newest_ms - arrival_ms) // 1000} s in the "
            f"future, so arrival times go back at offset {self._next_offset}. Check the clock"
        )
        self._newest_ms = arrival_ms

    def remove(self, first_index: i64, last_index: i64) -> None:
        """Remove a range of messages, whose offsets may now belong to other messages.

        The removal is atomic with the writes around it, so that no crash leaves two messages with
        one offset.
        """
        self.storage.remove(first_index, last_index)
        self.storage.journal().make_atomic()

    def end_offset(self) -> i64:
        """Return the offset that follows the committed messages. Only the leader knows it."""
        if self._reissue is not None:
            return self.checkpoint.committed_offset
        return self._next_offset - self.watermark().count

    def _visible_end(self) -> i64:
        """Return the offset below which messages may be shown to clients."""
        queue = self._queue
        end = self.end_offset()
        if queue.line.first_uncommitted_index == 0 or self._is_only_in_sync():
            # A replica that may lead next lacks the newest messages: a mirror of this new leader,
            # or an eligible replica, which takes over if this disk fails.
            end = min(end, self.checkpoint.committed_offset)
        return end if queue.placement is None else min(end, queue.placement.offsets.limit)

    def _is_only_in_sync(self) -> bool:
        """Return whether a replica that gets no changes now takes over if this disk fails."""
        placement = self._queue.placement
        return placement is not None and len(placement.eligible) > 0

    # Consumers.

    def reserve_name(self, subscription: Subscription) -> i64:
        """Store the starting point of a consumer whose name is new.

        Return the journal position that must be durable before the consumer starts, so that a crash
        cannot make it start later. Raise StreamError if the stream has too many names, if the
        name would start far beyond the end, or if it would be on one disk only.
        """
        if not subscription.name:
            return 0
        bookmark = self.checkpoint.bookmarks.get(subscription.name)
        if bookmark is None:
            progress = self.starting_point(subscription)
            if progress.next_offset > self._next_offset + NAME_LEAD_MAX:
                raise StreamError(
                    f"a new name cannot start at offset {progress.next_offset}, because the "
                    f"stream ends at offset {self._next_offset}"
                )
            return self._set_bookmark(subscription.name, progress)
        if bookmark.is_unused:
            self._require_mirror()
        if bookmark.created_position == UNKNOWN_POSITION:
            bookmark.created_position = self.checkpoint.commit()
        return bookmark.created_position

    def starting_point(self, subscription: Subscription) -> Progress:
        """Return the position of a new consumer. A known name overrides `x-stream-offset`."""
        self.checkpoint.apply_transactional_acks()
        bookmark = self.checkpoint.bookmarks.get(subscription.name)
        if bookmark is not None:
            return bookmark.progress.snapshot()
        start, end = subscription.start, self.end_offset()
        if self._is_only_in_sync():
            # Later offsets are not replicated, so a failover could reuse them.
            end = min(end, self.checkpoint.committed_offset)
        since_ms = subscription.start_time_ms(self._queue.context.wall_ms())
        # NO_OFFSET selects the next message, as for `next` or a time in the future.
        offset: i64 = NO_OFFSET
        if since_ms > 0:
            offset = self.storage.offset_before(since_ms)
        elif start == LAST:
            offset = min(self.storage.last_offset(), end - 1)
        elif start == FIRST or isinstance(start, int):
            offset = 0
        first = self.storage.first_offset()
        offset = end if NO_OFFSET in (offset, first) else min(max(offset, first), end)
        if isinstance(start, int):
            offset = max(offset, i64(min(max(start, 0), OFFSET_MAX)))
        return Progress(offset, since_ms, subscription.name != "")

    @override
    def add_consumer(self, consumer: Consumer) -> None:
        """Start serving a consumer from its `progress`, or else as its arguments specify."""
        subscription = Subscription(consumer.arguments)
        progress = consumer.progress or self.starting_point(subscription)
        consumer.progress = progress
        bookmark = self.checkpoint.bookmarks.get(subscription.name)
        if bookmark is None and subscription.name:
            self.checkpoint.bookmarks[subscription.name] = Bookmark(progress.snapshot())
        elif bookmark is not None and bookmark.is_unused:
            bookmark.is_unused = False
            self._schedule_upkeep()
        self.cursors.add(consumer, progress)

    @override
    def remove_consumer(self, consumer: Consumer) -> None:
        self.cursors.remove(consumer)

    def prepare_cancel(self, consumer: Consumer) -> None:
        """Flush a consumer's pending deliveries. It keeps its name until it has settled them."""
        if not (consumer.blocked or self.cursors.has_reached(consumer, self._visible_end())):
            self._queue.catch_up()
        self.cursors.let_finish(consumer)

    @override
    def settle(self, entry: QueueEntry) -> None:
        """Handle an acknowledged or rejected delivery."""
        progress = None if entry.consumer is None else entry.consumer.progress
        if progress is not None and progress.is_named and not self._queue.deleted:
            self.checkpoint.settle(progress, entry.index)
            self._schedule_upkeep()
            if self.cursors.finishing or progress.inherited:
                self._queue.wake()

    def settle_inherited(self, name: str, offset: i64, *, is_requeue: bool) -> None:
        """Settle or requeue a delivery that a named consumer has kept through a handover."""
        bookmark = self.checkpoint.bookmarks.get(name)
        if bookmark is None or offset not in bookmark.progress.inherited:
            return
        bookmark.progress.inherited.remove(offset)
        if is_requeue:
            self.cursors.requeue_offset(bookmark.progress, offset)
        else:
            self.checkpoint.settle(bookmark.progress, offset)
            self._schedule_upkeep()
        self._queue.wake()

    @override
    def requeue(self, entries: list[QueueEntry]) -> None:
        """Handle requeued deliveries."""
        for entry in entries:
            self.cursors.requeue(entry)
        self._queue.wake()

    @override
    def deliver(self) -> bool:
        """Run a delivery pass, and return whether work remains for the next turn."""
        queue = self._queue
        if queue.deleted or not queue.is_served():
            return False
        queue.is_delivering = True
        if self._reissue is not None and self._reissue.advance():
            self._reissue = None
            # The reissued messages may already have been delivered under their old offsets.
            self.checkpoint.assume_delivered(self._next_offset)
            # A reader that is inside a segment would continue into the removed originals.
            self.cursors.close_readers()
            for peek in self._peeks:
                peek.reader.close()
        end = self._visible_end()
        if self._peeks:
            peeks, self._peeks = self._peeks, []
            self._peeks.extend([peek for peek in peeks if not peek.advance(end)])
        count: i64 = 0 if queue.consumers.is_paused else self.cursors.deliver(end)
        if count > 0:
            queue.context.delivery_sequence += 1
            queue.last_served_sequence = queue.context.delivery_sequence
        recent = self.storage.recent
        if recent.messages:
            recent.drop_before(self.cursors.lowest_offset(recent.first_offset, end))
        self._share_buffers(count < MESSAGES_PER_TURN)
        queue.context.budget.charge(1 + count + self.cursors.count() // CURSORS_PER_WORK_UNIT)
        queue.is_delivering = False
        self._schedule_upkeep()
        return count >= MESSAGES_PER_TURN

    def _share_buffers(self, has_served_all: bool) -> None:
        """Let waiting readers of any stream have the memory that this one's readers do not need."""
        line = self._queue.line
        if has_served_all:
            line.memory.stream_buffers.mark_idle(line)
        line.memory.stream_buffers.balance()

    # Operators. These methods must be called on the leader. A journal position that they return is
    # the one at which the change is durable on all in-sync replicas.

    def first_offset(self) -> int | None:
        """Return the offset of the oldest committed message, or None if there is none."""
        offset = self.storage.first_offset()
        return int(offset) if 0 <= offset < self.end_offset() else None

    def last_offset(self) -> int | None:
        """Return the offset of the newest committed message, or None if there is none."""
        if self.first_offset() is None:
            return None
        return int(min(self.storage.last_offset(), self.end_offset() - 1))

    def named_offsets(self) -> list[NamedOffset]:
        """Return all consumer names, sorted."""
        self.checkpoint.apply_transactional_acks()
        marks = self.checkpoint.bookmarks
        if not marks:
            return []
        offsets = {name: int(marks[name].progress.resume_offset()) for name in sorted(marks)}
        counts = self.storage.counts_from(list(offsets.values()))
        uncommitted = int(self.watermark().count)
        consumers = self.cursors.count_by_name()
        return [
            NamedOffset(name, offset, max(counts[offset] - uncommitted, 0), consumers[name])
            for name, offset in offsets.items()
        ]

    def name_beyond_end(self) -> tuple[str, int] | None:
        """Return the name with the highest offset, and that offset, if a new name could not start
        there. Release 0.4 stores such names.
        """
        marks = self.checkpoint.bookmarks
        offset, name = max(
            ((int(mark.progress.next_offset), name) for name, mark in marks.items()),
            default=(0, ""),
        )
        return (name, offset) if offset > self._next_offset + NAME_LEAD_MAX else None

    def set_named_offset(self, name: str, offset: int) -> int:
        """Make a name continue at `offset`, and return the journal position to wait for.

        Raise StreamError if the name is invalid or in use, if it would exceed the limit on names,
        if the stream has not reached the offset, or if only one replica is in sync.
        """
        if not is_valid_name(name):
            raise StreamError(f"a consumer name must have 1 to {NAME_BYTES_MAX} bytes")
        end = int(self.end_offset())
        if not 0 <= offset <= end:
            raise StreamError(f"the offset must be between 0 and {end}, not {offset}")
        self._require_unused(name)
        return int(self._set_bookmark(name, Progress(offset, 0, True)))

    def delete_named_offset(self, name: str) -> int:
        """Delete a name, and return the journal position to wait for.

        Raise KeyError if the name is unknown, and StreamError if it is in use.
        """
        self._require_unused(name)
        del self.checkpoint.bookmarks[name]
        return int(self.checkpoint.commit())

    def peek(
        self, offset: int, count_max: int, bytes_max: int, on_done: Callable[[list[Message]], None]
    ) -> None:
        """Read committed messages from `offset` onward, and pass them to `on_done` in this turn or
        a later one. The list ends early if this node stops leading the stream.
        """
        reader = Reader(self.storage, min(max(offset, 0), OFFSET_MAX))
        self._peeks.append(Peek(reader, count_max, bytes_max, on_done))
        self._queue.wake()

    def _require_unused(self, name: str) -> None:
        if name in self.cursors.count_by_name():
            raise StreamError(f"the name '{name}' is in use: stop its consumers first")

    def _require_mirror(self) -> None:
        if self._is_only_in_sync():
            raise StreamError(
                "only one replica of the stream is in sync, so a name's starting offset cannot be "
                "stored safely: try again when another replica has returned"
            )

    def _set_bookmark(self, name: str, progress: Progress) -> i64:
        self._require_mirror()
        bookmarks = self.checkpoint.bookmarks
        if name not in bookmarks and len(bookmarks) >= NAMES_MAX:
            raise StreamError(
                f"the stream has {NAMES_MAX} consumer names already: delete one that is unused"
            )
        repeats_until = bookmarks[name].delivered_until() if name in bookmarks else 0
        bookmark = bookmarks[name] = Bookmark(progress)
        bookmark.is_unused = True
        # The previous offset may have been beyond the end.
        bookmark.repeats_until = min(repeats_until, self._next_offset)
        bookmark.created_position = self.checkpoint.commit()
        return bookmark.created_position

    # Upkeep: retention, the checkpoint and reservations. An idle stream needs no upkeep.

    def _schedule_upkeep(self, delay_s: float = 0.0) -> None:
        """Schedule upkeep for the first whole second after a delay, unless it is due earlier.

        Using whole seconds lets the checkpoints of all streams share one disk write.
        """
        self.schedule_at(float(int(self._queue.context.now + delay_s) + 1))

    @override
    def step(self, budget: Budget) -> bool:
        """Perform the upkeep: save the checkpoint, apply the retention limits and free buffers."""
        queue = self._queue
        if not queue.is_served():
            return False
        # The checkpoint comes first, because the numbering continues from it if retention removes
        # all messages.
        self._save_checkpoint()
        self._apply_retention()
        # A consumer that has stopped must not keep the cache in memory.
        self.storage.recent.drop_before(self.end_offset())
        # A stream that is too busy to serve all its consumers in one pass must share too.
        self._share_buffers(True)
        if self._renew_reservation() or self.checkpoint.apply_transactional_acks():
            self._schedule_upkeep()
        if self._peeks or self._reissue is not None or self.cursors.any_awaits_write():
            # When the disk is full, a segment becomes readable from memory without any event.
            queue.wake()
        if self.cursors.finishing:
            # The delivery pass checks the time limit of the cancelled consumers.
            queue.wake()
        return False

    def _save_checkpoint(self) -> None:
        checkpoint = self.checkpoint
        checkpoint.committed_offset = max(checkpoint.committed_offset, self._visible_end())
        checkpoint.save()

    def count_beyond_limits(self, rules: Rules) -> int:
        """Return the number of messages that retention would now remove under other rules."""
        sizes = Sizes(self.checkpoint.full_size_from, self.end_offset())
        end, first = self._visible_end(), self.first_offset()
        _, last, _ = retention.find_oldest(self.storage, self.checkpoint, end, sizes, rules, True)
        return 0 if first is None or last < 0 else int(last) + 1 - first

    def _apply_retention(self) -> None:
        queue = self._queue
        if retention.has_limits(queue.rules):
            sizes = Sizes(self.checkpoint.full_size_from, self.end_offset())
            due_ms = retention.remove_oldest(
                self.storage, self.checkpoint, self._visible_end(), sizes
            )
            if due_ms != retention.NEVER:
                delay_s = max(due_ms - queue.context.wall_ms(), 0) / 1000
                self._schedule_upkeep(min(delay_s, SLEEP_MAX_S))
        elif self.storage.segments() and not self._has_warned_of_no_limits:
            self._has_warned_of_no_limits = True
            self._log(
                "has no retention limit, and will grow until the disk is full. Set max-age or "
                "max-length-bytes in a policy"
            )

    def _renew_reservation(self) -> bool:
        """Request more offsets if half of the reserved ones are used. Return whether it did."""
        placement, replicator = self._queue.placement, self._queue.replicator
        if placement is None or replicator is None:
            return False
        if self._next_offset + OFFSETS_PER_RESERVATION // 2 < placement.offsets.limit:
            return False
        replicator.reserve_offsets(self._next_offset + OFFSETS_PER_RESERVATION)
        return True

    def _log(self, text: str) -> None:
        queue = self._queue
        queue.context.log(log.WARNING, f"stream '{queue.name}' {text}", queue=queue.name)
