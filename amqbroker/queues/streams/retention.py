"""Removes the oldest messages of a stream that exceeds its size or age limit.

Messages in the journal are removed one by one. A segment is removed as a whole, if the rest of the
stream still reaches the size limit, or if the segment's newest message exceeds the age limit.
Uncommitted messages are never removed, and do not count towards the size.
"""

from typing import Final

from mypy_extensions import i64

from amqbroker.queues.clock import TOLERANCE_MS
from amqbroker.queues.rules.effective import NO_LIMIT, Rules
from amqbroker.queues.statistics import reasons
from amqbroker.queues.streams.checkpoint import Checkpoint
from amqbroker.queues.streams.sizes import Sizes
from amqbroker.queues.streams.stamps import offset_of, time_of
from amqbroker.queues.streams.storage import Storage, offset_in

# The work of removing a segment.
SEGMENT_COST: Final = 2
NEVER: Final = 1 << 62


def has_limits(rules: Rules) -> bool:
    """Return whether retention ever removes messages under these rules."""
    return rules.max_length_bytes != NO_LIMIT or rules.max_age_ms != NO_LIMIT


def remove_oldest(storage: Storage, checkpoint: Checkpoint, end: i64, sizes: Sizes) -> i64:
    """Remove the messages below offset `end` that exceed the stream's limits.

    Return the time, in Unix milliseconds, at which another pass is due even if nothing is
    published, or NEVER.
    """
    rules = storage.line.queue.rules
    index, _, due_ms = find_oldest(storage, checkpoint, end, sizes, rules, False)
    if index >= 0:
        storage.settle(0, index, reasons.RETENTION)
    return due_ms


def find_oldest(
    storage: Storage, checkpoint: Checkpoint, end: i64, sizes: Sizes, rules: Rules, is_trial: bool
) -> tuple[i64, i64, i64]:
    """Return the index and the offset of the last message to remove under these rules (or -1), and
    the time of the next pass. A trial changes nothing, and is not limited by the turn's budget.
    """
    queue = storage.line.queue
    budget = queue.context.budget
    now_ms = queue.context.wall_ms()
    lifetime_ms: i64 = NEVER // 2 if rules.max_age_ms == NO_LIMIT else rules.max_age_ms
    excess: i64 = 0
    if rules.max_length_bytes != NO_LIMIT:
        excess = sizes.total(storage) - rules.max_length_bytes
    entries, segments = storage.entries(), storage.segments()
    indexes = sorted(entries)
    entry_count: i64 = 0
    segment_count: i64 = 0
    removed_index: i64 = -1
    removed_offset: i64 = -1
    due_ms: i64 = NEVER
    # Merge the journal and the segments in index order, and stop at the first part that stays.
    while entry_count < len(indexes) or segment_count < len(segments):
        index: i64 = indexes[entry_count] if entry_count < len(indexes) else NEVER
        if segment_count < len(segments) and segments[segment_count].first < index:
            segment = segments[segment_count]
            index, size, time_ms = segment.last, sizes.of_segment(segment), segment.newest_ms
            offset = offset_in(segment, index)
            segment_count += 1
        else:
            message = entries[index].message
            offset, size, time_ms = offset_of(message), sizes.of_message(message), time_of(message)
            entry_count += 1
        time_ms = queue.context.wall_clock.history.arrival_ms(time_ms, now_ms, queue.context.now)
        follows_step = checkpoint.set_back_from_ms > 0 and offset >= checkpoint.set_back_offset
        if follows_step and checkpoint.set_back_from_ms <= now_ms + TOLERANCE_MS:
            # The clock is back where it was before the step, so the step was probably a mistake,
            # and the stamps since then are too old.
            time_ms = max(time_ms, checkpoint.set_back_from_ms)
        ends_ms = time_ms + lifetime_ms
        if ends_ms <= now_ms:
            ends_ms = queue.context.wall_clock.postponed_ms(ends_ms, lifetime_ms, queue.context.now)
        is_excess = excess > 0 and size <= excess
        if offset >= end or not (is_excess or ends_ms <= now_ms):
            due_ms = NEVER if rules.max_age_ms == NO_LIMIT else ends_ms
            break
        if follows_step and not is_excess and not is_trial:
            # The step is older than the age limit, so it no longer protects any message.
            checkpoint.set_back_from_ms = 0
        excess -= size
        removed_index = max(removed_index, index)
        removed_offset = max(removed_offset, offset)
        if segment_count == budget.share(SEGMENT_COST) and not is_trial:
            due_ms = now_ms
            break
    budget.charge(entry_count + SEGMENT_COST * segment_count)
    return removed_index, removed_offset, due_ms
