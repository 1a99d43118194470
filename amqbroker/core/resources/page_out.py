"""Pages out unacknowledged messages under memory pressure.

Ready messages are paged out first (queues/paging/memory.py). If that is not enough, unacknowledged
messages follow. A message that is still in a segment is evicted immediately. Others are first
written to dedicated segments, a few with each journal batch. The lines that have many of them take
turns, so that a batch need not examine the messages of all queues. Requeued and read-ahead messages
come last.

The entry stays in memory and on its channel, which is all that settling it requires. A requeued
message stays on disk until a consumer needs it. A rejected message that must be dead-lettered is
paged in first (queues/dead_letters/loader.py).
"""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import ENTRY_OVERHEAD_BYTES, VOLATILE, Entry, index_of
from amqbroker.queues.dead_letters.public import DeadLetterBacklog, loading_dead_letters
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.memory import SEGMENT_BYTES_MIN, SPILL_WRITES_MAX, HeldIndexes, Memory
from amqbroker.queues.replication.replica import Replica, sole_owner
from amqbroker.queues.unacked import Holder
from amqbroker.store.segments.backlog import INDEX_MAX

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The maximum number of bytes paged out per batch.
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
# A batch evicts this many times as many messages if they are already on disk. That keeps up with a
# turn's deliveries from disk, which backpressure on publishers does not slow down.
EVICTION_FACTOR: Final = 2
# A search for messages to page out stops once it has found this many batches of them.
SEARCH_FACTOR: Final = 6
# A smaller segment is not worth its own file and bookkeeping, even to end a memory alarm.
ALARM_SEGMENT_BYTES_MIN: Final = 4096
UNLIMITED: Final = 1 << 60


def reduce_memory(broker: Broker) -> None:
    """Page out messages to reduce memory use.

    If disk space is low, only messages that are already on disk are evicted.
    """
    memory = broker.memory
    can_write = not broker.alarms.is_disk_low_or_full()
    lines = broker.all_lines()
    excess = memory.spill_longest_tails(lines)
    if excess > 0 and can_write:
        excess -= _page_out_replicas(memory, lines, excess)
    if excess > 0:
        excess -= _evict_stored_messages(broker, excess, can_write)
    if memory.is_evicting_unacked:
        # Heads follow when that has ended, because paging one out visits the remaining messages.
        excess = 0
    _end_round(broker, excess, can_write)


def _end_round(broker: Broker, excess: i64, can_write: bool) -> None:
    """End a round of paging, after freeing up to `excess` bytes at the heads of the lines."""
    is_unfinished = False
    if excess > 0:
        held = LazyHeldIndexes(broker, broker.holders())
        is_unfinished = broker.memory.page_out_heads(broker.all_lines(), excess, held, can_write)
    queue_count = sum([len(vhost.queues) for vhost in broker.vhosts.values()])
    broker.memory.end_paging_round(is_unfinished, queue_count)


def _page_out_replicas(memory: Memory, lines: list[Line], excess: i64) -> i64:
    """Page out the streams and mirrors that use the most memory, or schedule them for the following
    batches. Return the bytes that this frees.
    """
    replicas: list[Replica] = []
    for line in lines:
        replica = sole_owner(line)
        if replica is not None:
            replicas.append(replica)
    # Avoid tiny segments, unless the replicas that stay could together fill half of the memory.
    bytes_min = min(memory.head_eviction_min_bytes, memory.bytes_max // (2 * len(replicas) + 1))
    if memory.sustains_alarm:
        bytes_min = min(bytes_min, ALARM_SEGMENT_BYTES_MIN)
    replicas.sort(key=lambda each: each.journal_bytes, reverse=True)
    freed: i64 = 0
    for number, replica in enumerate(replicas):
        if freed >= min(excess, memory.disk_budget) or replica.journal_bytes < bytes_min:
            break
        if number < SPILL_WRITES_MAX:
            freed += replica.page_out()
        elif freed > 0:
            # If nothing could be paged out so far, this would only start the next round at once.
            memory.spill(replica.line, 0)
            freed += replica.journal_bytes
    return freed


def _evict_stored_messages(broker: Broker, excess: i64, can_write: bool) -> i64:
    """Evict the unacknowledged messages that are already on disk.

    Return the bytes freed, plus the bytes that will be freed once the remaining unacknowledged
    messages have been written and evicted. The latter are counted only until they reach `excess`,
    and are assumed to reach it if the search stops early.
    """
    memory = broker.memory
    before = memory.bytes
    # Limit the number of entries evicted now. `page_out_unacked` evicts the remaining ones.
    attempts_left: i64 = memory.unacked_scan_max if can_write else UNLIMITED
    remaining = RemainingEntries()
    for entries in _all_slices(_evictable_holders(broker)):
        loaded = [e for e in entries if not (e.message.is_evicted() or e.line.queue.deleted)]
        if attempts_left > 0:
            attempts_left -= len(loaded)
            loaded = [e for e in loaded if memory.excess_bytes() > 0 and not e.line.unload(e)]
        remaining.add(loaded)
        if can_write and remaining.count >= SEARCH_FACTOR * memory.unacked_scan_max:
            # These keep several batches busy, and the next search finds the others.
            remaining.bytes = max(remaining.bytes, excess)
        if memory.excess_bytes() <= 0 or (can_write and remaining.bytes >= excess):
            break
    if remaining.bytes > 0 and can_write:
        memory.lines_to_evict = remaining.estimates(memory.segment_messages_min)
        if memory.lines_to_evict or next(_candidates(broker), None) is not None:
            memory.is_evicting_unacked = True
            return before - memory.bytes + remaining.bytes
    return before - memory.bytes


@final
@mypyc_attr(acyclic=True)
class LineTotals:
    """The number and the size of some entries of a line."""

    __slots__ = ("bytes", "count", "unacked_count")

    def __init__(self, unacked_count: i64) -> None:
        self.count: i64 = 0
        self.bytes: i64 = 0
        # The number of all unacknowledged messages of the line's queue.
        self.unacked_count: i64 = unacked_count


@final
class RemainingEntries:
    """Counts in-memory entries by line, and their total size."""

    def __init__(self) -> None:
        self.bytes: i64 = 0
        self.count = 0
        self._by_line: dict[int, LineTotals] = {}

    def add(self, entries: list[QueueEntry]) -> None:
        self.count += len(entries)
        line_id: i64 = -1
        totals: LineTotals | None = None
        for entry in entries:
            if entry.queue_id != line_id:
                line_id = entry.queue_id
                totals = self._by_line.get(line_id)
            if totals is None:
                totals = self._by_line[line_id] = LineTotals(entry.line.queue.unacked_count)
            totals.count += 1
            totals.bytes += entry.message.cost
            self.bytes += entry.message.cost + ENTRY_OVERHEAD_BYTES

    def estimates(self, count_min: int) -> dict[int, int]:
        """Estimate the number of held entries by line id, omitting lines that have too little for
        a segment. The scan may have ended early, so its count is only a lower bound.
        """
        return {
            line_id: max(totals.count, totals.unacked_count)
            for line_id, totals in self._by_line.items()
            if totals.count >= count_min or totals.bytes >= SEGMENT_BYTES_MIN
        }


def page_out_unacked(broker: Broker) -> None:
    """Add unacknowledged messages to the next disk write, so that they can then be evicted."""
    memory = broker.memory
    before = memory.bytes
    has_progressed = _page_out_next_lines(broker)
    is_exhausted = False
    if not has_progressed and (excess := memory.excess_bytes()) > 0:
        writing_bytes = memory.unacked_writing_bytes
        is_too_little = _evict_stored_messages(broker, excess, True) < excess
        # That scan ends early, so it may have found only messages that cannot be paged out.
        has_progressed = _page_out_next_lines(broker) or _page_out_oldest(
            broker, dict(_candidates(broker))
        )
        is_batch_full = memory.unacked_writing_bytes - writing_bytes >= _batch_bytes(memory)
        # New deliveries must not prolong the round if other messages take the rest of the memory.
        is_exhausted = is_too_little and not (memory.lines_to_evict or is_batch_full)
    if is_exhausted or not (has_progressed or memory.bytes < before) or memory.excess_bytes() <= 0:
        memory.is_evicting_unacked = False
        _end_round(broker, memory.excess_bytes(), True)


def page_out_long_waits(broker: Broker) -> None:
    """Add the held messages of a line with many scheduled or blocked ones to the next write."""
    lines = broker.memory.lines_with_long_waits
    line_id = next(iter(lines))
    _page_out_oldest(broker, {line_id: lines.pop(line_id)}, is_forced=True)


def _candidates(broker: Broker) -> Iterator[tuple[int, int]]:
    """Yield the lines that may have held messages to page out, as items of `lines_to_evict`.

    This uses the queues' counters, which avoids scanning queues too small for a segment.
    """
    memory = broker.memory
    for queue in broker.all_queues():
        has_waiting = _may_have_waiting_messages(queue)
        if queue.unacked_count == 0 and not has_waiting:
            continue
        is_long = has_waiting or queue.unacked_count >= memory.segment_messages_min
        for line in queue.lines():
            has_segments = line.backlog is not None and bool(line.backlog.segments)
            if is_long or has_segments or line.unacked_bytes >= SEGMENT_BYTES_MIN:
                yield line.id, queue.unacked_count


def _may_have_waiting_messages(queue: Queue) -> bool:
    return len(queue.waiting_lists()) > 0 or queue.find(DeadLetterBacklog) is not None


def _batch_bytes(memory: Memory) -> i64:
    return min(BATCH_BYTES_MAX, memory.disk_budget)


def _page_out_next_lines(broker: Broker) -> bool:
    """Page out one batch from the first `lines_to_evict`. Return whether there was progress."""
    memory = broker.memory
    writing_bytes = memory.unacked_writing_bytes
    evicted_max = memory.evicted_unacked_count + EVICTION_FACTOR * memory.unacked_scan_max
    has_progressed = False
    while memory.lines_to_evict:
        chosen: dict[int, int] = {}
        total = 0
        for line_id, count in memory.lines_to_evict.items():
            total += count
            if chosen and total > memory.unacked_scan_max:
                break
            chosen[line_id] = count
        for line_id in chosen:
            del memory.lines_to_evict[line_id]
        has_progressed = _page_out_oldest(broker, chosen) or has_progressed
        is_writing = memory.unacked_writing_bytes > writing_bytes
        if is_writing or memory.evicted_unacked_count >= evicted_max or memory.excess_bytes() <= 0:
            break
    return has_progressed


def _page_out_oldest(broker: Broker, chosen: dict[int, int], *, is_forced: bool = False) -> bool:
    """Page out the oldest held messages of the `chosen` lines. Return whether any were written or
    evicted. Unless `is_forced`, stop when memory is no longer short.
    """
    memory = broker.memory
    if not chosen or not (is_forced or memory.excess_bytes() > 0):
        return False
    before = memory.bytes
    held = LazyHeldIndexes(broker, broker.connections.internal_holders())
    budget = _batch_bytes(memory)
    stored: i64 = 0
    unfinished: dict[int, int] = {}
    for oldest in _oldest_by_line(broker, memory.unacked_scan_max, chosen):
        if not is_forced and memory.excess_bytes() <= 0:
            break
        line = oldest.line
        candidates: list[Entry] = []
        skipped = [int(oldest.first_omitted_index)]
        for entry in oldest.entries:
            # Skip transient entries that an uncommitted transaction has settled. Their segment
            # would be deleted right after it was written, so they would be paged out again and
            # again.
            if not line.unload(entry) and (entry.outstanding or entry.state != VOLATILE):
                candidates.append(entry)
            else:
                skipped.append(int(entry.index))
        if candidates and budget > stored and (is_forced or memory.excess_bytes() > 0):
            skipped.extend(held.of_line(line.id))
            stored += line.page_out_unacked(candidates, skipped, budget - stored)
        if oldest.first_omitted_index < INDEX_MAX:
            unfinished[line.id] = chosen[line.id]
    if stored == 0 and memory.bytes >= before:
        return False
    (memory.lines_with_long_waits if is_forced else memory.lines_to_evict).update(unfinished)
    return True


def _evictable_holders(broker: Broker) -> list[Holder]:
    """Return all holders but the internal channels, whose commands need the message bodies."""
    internal = broker.connections.internal_holders()
    return [holder for holder in broker.holders() if holder not in internal]


def _oldest_by_line(broker: Broker, count_max: i64, chosen: Collection[int]) -> list[OldestEntries]:
    """Return the `count_max` oldest held entries whose messages may be evicted, for each line with
    an id in `chosen`.
    """
    by_line: dict[int, OldestEntries] = {}
    cutoffs: dict[int, int] = {}
    oldest: OldestEntries | None = None
    for entries in _interleaved_slices(_evictable_holders(broker), cutoffs):
        for entry in entries:
            line = entry.line
            if oldest is None or oldest.line is not line:
                if line.id not in chosen:
                    cutoffs[line.id] = 0
                    continue
                if entry.message.is_evicted() or line.queue.deleted:
                    continue
                oldest = by_line.get(line.id)
                if oldest is None:
                    oldest = by_line[line.id] = OldestEntries(line, count_max, cutoffs)
            oldest.add(entry)
    for each in by_line.values():
        each.trim()
    return list(by_line.values())


def _all_slices(holders: list[Holder]) -> Iterator[list[QueueEntry]]:
    for holder in holders:
        yield from holder.paging_slices({})


def _interleaved_slices(
    holders: list[Holder], cutoffs: dict[int, int]
) -> Iterator[list[QueueEntry]]:
    """Yield the first slice of each holder, then the second of each, and so on. The oldest entries
    thus come early, and set the cutoffs that spare visits to the others.
    """
    sources = [holder.paging_slices(cutoffs) for holder in holders]
    while sources:
        unfinished: list[Iterator[list[QueueEntry]]] = []
        for source in sources:
            entries = next(source, None)
            if entries is not None:
                unfinished.append(source)
                yield entries
        sources = unfinished


@final
class OldestEntries:
    """Selects the in-memory entries with the lowest indexes from a line's entries, in any order.

    No omitted entry lies between the selected ones, so the messages of several consumers can share
    a segment. The line's item in `cutoffs` tells the holders which entries they need not offer.
    """

    def __init__(self, line: Line, count_max: i64, cutoffs: dict[int, int]) -> None:
        self.line = line
        self._cutoffs = cutoffs
        self._count_max: i64 = count_max
        self.entries: list[QueueEntry] = []
        self.first_omitted_index: i64 = INDEX_MAX

    def add(self, entry: QueueEntry) -> None:
        """Consider an entry."""
        if entry.index < self.first_omitted_index and not entry.message.is_evicted():
            self.entries.append(entry)
            if len(self.entries) // 2 > self._count_max:
                self.trim()

    def trim(self) -> None:
        """Sort `entries` by index, and omit all but the first `count_max`."""
        entries = self.entries
        entries.sort(key=index_of)
        if len(entries) > self._count_max:
            self.first_omitted_index = entries[self._count_max].index
            self._cutoffs[self.line.id] = self.first_omitted_index
            del entries[self._count_max :]


@final
class LazyHeldIndexes(HeldIndexes):
    """The in-memory entries that `holders` or dead-lettering hold, for one paging pass.

    They are collected only if the pass is about to write a segment. Paged-out entries need not be
    listed, because a new segment never spans an existing one.
    """

    def __init__(self, broker: Broker, holders: list[Holder]) -> None:
        self._broker = broker
        self._holders = holders
        self._by_line: dict[int, list[int]] | None = None

    @override
    def of_line(self, line_id: i64) -> list[int]:
        by_line = self._by_line
        if by_line is None:
            by_line = self._by_line = self._collect()
        return by_line.get(line_id, [])

    def _collect(self) -> dict[int, list[int]]:
        by_line: dict[int, list[int]] = {}
        for entry in self._broker.dead_letters.entries():
            by_line.setdefault(int(entry.line.id), []).append(int(entry.index))
        for queue in self._broker.all_queues():
            _add_loaded_indexes(by_line, iter(loading_dead_letters(queue)))
        _add_loaded_indexes(by_line, _all_slices(self._holders))
        return by_line


def _add_loaded_indexes(by_line: dict[int, list[int]], slices: Iterator[list[QueueEntry]]) -> None:
    line: Line | None = None
    indexes: list[int] = []
    for entries in slices:
        for entry in entries:
            if not entry.message.is_evicted():
                if entry.line is not line:
                    line = entry.line
                    indexes = by_line.setdefault(int(line.id), [])
                indexes.append(int(entry.index))
