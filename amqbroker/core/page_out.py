"""Pages out unacknowledged messages under memory pressure.

Ready messages are paged out first (queues/memory.py). If that is not enough, unacknowledged
messages follow. A message that is still in a segment is evicted immediately. Others are first
written to dedicated segments, a few with each journal batch.

The entry stays in memory and on its channel, which is all that settling it requires. A requeued
message stays on disk until a consumer needs it. A rejected message that must be dead-lettered is
paged in first (queues/page_in.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, VOLATILE, Entry, index_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.memory import SPILL_WRITES_MAX, HeldIndexes, Memory
from amqbroker.queues.replica import Replica, sole_owner
from amqbroker.queues.unacked import Holder
from amqbroker.store.backlog import INDEX_MAX

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line

# The maximum number of bytes paged out per batch.
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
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
    is_unfinished = False
    if excess > 0:
        held = LazyHeldIndexes(broker, broker.holders())
        is_unfinished = memory.page_out_heads(lines, excess, held, can_write)
    memory.end_paging_round(is_unfinished)


def _page_out_replicas(memory: Memory, lines: list[Line], excess: i64) -> i64:
    """Page out the streams and mirrors that use the most memory. Return the bytes freed."""
    replicas: list[Replica] = []
    for line in lines:
        replica = sole_owner(line)
        if replica is not None:
            replicas.append(replica)
    # Avoid tiny segments, unless the replicas that stay could together fill half of the memory.
    bytes_min = min(memory.head_eviction_min_bytes, memory.bytes_max // (2 * len(replicas) + 1))
    replicas.sort(key=_journal_bytes_of, reverse=True)
    freed: i64 = 0
    for replica in replicas[:SPILL_WRITES_MAX]:
        if freed >= min(excess, memory.disk_budget) or replica.journal_bytes < bytes_min:
            break
        freed += replica.journal_bytes
        replica.move_to_segments(0)
        freed -= replica.journal_bytes
    return freed


def _journal_bytes_of(replica: Replica) -> int:
    return replica.journal_bytes


def _evict_stored_messages(broker: Broker, excess: i64, can_write: bool) -> i64:
    """Evict the unacknowledged messages that are already on disk.

    Return the bytes freed, plus the bytes that will be freed once the remaining unacknowledged
    messages have been written and evicted. The latter are counted only until they reach `excess`.
    """
    memory = broker.memory
    before = memory.bytes
    unwritten_bytes: i64 = 0
    # Limit the number of entries evicted now. `page_out_unacked` evicts the remaining ones.
    count_max: i64 = memory.unacked_scan_max if can_write else UNLIMITED
    for oldest in _oldest_by_line(broker, count_max, excess):
        if memory.excess_bytes() <= 0:
            break
        for entry in oldest.entries:
            if not oldest.line.unload(entry):
                unwritten_bytes += entry.message.cost + ENTRY_OVERHEAD_BYTES
        unwritten_bytes += oldest.omitted_bytes
    if unwritten_bytes > 0 and can_write:
        memory.is_evicting_unacked = True
        return before - memory.bytes + unwritten_bytes
    return before - memory.bytes


def page_out_unacked(broker: Broker) -> None:
    """Add unacknowledged messages to the next disk write, so that they can then be evicted."""
    memory = broker.memory
    before = memory.bytes
    held = LazyHeldIndexes(broker, list(broker.internal_channels))
    budget = min(BATCH_BYTES_MAX, memory.disk_budget)
    stored: i64 = 0
    for oldest in _oldest_by_line(broker, memory.unacked_scan_max, 0):
        if memory.excess_bytes() <= 0:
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
        if candidates and budget > stored and memory.excess_bytes() > 0:
            skipped.extend(held.of_line(line.id))
            stored += line.page_out_unacked(candidates, skipped, budget - stored)
    if (stored == 0 and memory.bytes >= before) or memory.excess_bytes() <= 0:
        memory.is_evicting_unacked = False
        memory.end_paging_round()


def _oldest_by_line(broker: Broker, count_max: i64, omitted_bytes_max: i64) -> list[OldestEntries]:
    """Return each line's `count_max` oldest held entries whose messages may be evicted.

    Internal channels are excluded, because administrative commands need the message bodies.
    """
    by_line: dict[int, OldestEntries] = {}
    cutoffs: dict[int, int] = {}
    oldest: OldestEntries | None = None
    for holder in broker.holders():
        if holder in broker.internal_channels:
            continue
        for entries in holder.paging_slices(cutoffs):
            for entry in entries:
                line = entry.line
                if oldest is None or oldest.line is not line:
                    if entry.message.is_evicted() or line.queue.deleted:
                        continue
                    oldest = by_line.get(line.id)
                    if oldest is None:
                        oldest = OldestEntries(line, count_max, omitted_bytes_max, cutoffs)
                        by_line[line.id] = oldest
                oldest.add(entry)
    for each in by_line.values():
        each.trim()
    return list(by_line.values())


@final
class OldestEntries:
    """Selects the in-memory entries with the lowest indexes from a line's entries, in any order.

    No omitted entry lies between the selected ones, so the messages of several consumers can share
    a segment. The size of the omitted ones is counted only until it reaches `omitted_bytes_max`,
    because a visit to a message costs several times as much as a visit to its entry. From then on,
    the line's item in `cutoffs` tells the holders which entries they need not offer.
    """

    def __init__(
        self, line: Line, count_max: i64, omitted_bytes_max: i64, cutoffs: dict[int, int]
    ) -> None:
        self.line = line
        self._cutoffs = cutoffs
        self._count_max: i64 = count_max
        self._omitted_bytes_max: i64 = omitted_bytes_max
        self.entries: list[QueueEntry] = []
        self.first_omitted_index: i64 = INDEX_MAX
        self.omitted_bytes: i64 = 0

    def add(self, entry: QueueEntry) -> None:
        """Consider an entry."""
        if entry.index >= self.first_omitted_index:
            self._omit(entry)
        elif not entry.message.is_evicted():
            self.entries.append(entry)
            if len(self.entries) // 2 > self._count_max:
                self.trim()

    def _omit(self, entry: QueueEntry) -> None:
        if self.omitted_bytes < self._omitted_bytes_max and not entry.message.is_evicted():
            self.omitted_bytes += entry.message.cost + ENTRY_OVERHEAD_BYTES
            self._update_cutoff()

    def _update_cutoff(self) -> None:
        if self.omitted_bytes >= self._omitted_bytes_max:
            self._cutoffs[self.line.id] = self.first_omitted_index

    def trim(self) -> None:
        """Sort `entries` by index, and omit all but the first `count_max`."""
        entries = self.entries
        entries.sort(key=index_of)
        if len(entries) > self._count_max:
            self.first_omitted_index = entries[self._count_max].index
            for entry in entries[self._count_max :]:
                self._omit(entry)
            del entries[self._count_max :]
            self._update_cutoff()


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
            if queue.dead_letters is not None and queue.dead_letters.loader is not None:
                _add_loaded_indexes(by_line, queue.dead_letters.loader.slices())
        for holder in self._holders:
            _add_loaded_indexes(by_line, holder.paging_slices({}))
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
