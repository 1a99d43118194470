"""Pages out unacknowledged messages under memory pressure.

Ready messages are paged out first (queues/memory.py). If that is not enough, unacknowledged
messages follow. A message that is still in a segment is evicted immediately. Others are first
written to dedicated segments, a few with each journal batch.

The entry stays in memory and on its channel, which is all that settling it requires. A requeued
message stays on disk until a consumer needs it. A rejected message that must be dead-lettered is
paged in first (queues/page_in.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, VOLATILE, Entry, index_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.memory import SPILL_WRITES_MAX, Memory
from amqbroker.queues.replica import Replica, sole_owner
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line

# The maximum number of bytes paged out per batch.
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024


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
        excess -= _evict_stored_messages(broker, can_write)
    if excess > 0:
        memory.page_out_heads(lines, excess, _held_indexes(broker, broker.holders()), can_write)
    memory.end_paging_round()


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


def _evict_stored_messages(broker: Broker, can_write: bool) -> i64:
    """Evict the unacknowledged messages that are already on disk.

    Return the bytes freed, plus the bytes that will be freed once the remaining unacknowledged
    messages have been written and evicted.
    """
    memory = broker.memory
    before = memory.bytes
    unwritten_bytes: i64 = 0
    for entries in _loaded_entries_by_line(_evictable_holders(broker)).values():
        line = entries[0].line
        # Limit the number of entries scanned now. `page_out_unacked` scans the remaining ones.
        budget: i64 = memory.unacked_scan_max if can_write else len(entries)
        for entry in entries:
            if budget <= 0 or not line.unload(entry):
                unwritten_bytes += entry.message.cost + ENTRY_OVERHEAD_BYTES
            budget -= 1
    if unwritten_bytes > 0 and can_write:
        memory.is_evicting_unacked = True
        return before - memory.bytes + unwritten_bytes
    return before - memory.bytes


def page_out_unacked(broker: Broker) -> None:
    """Add unacknowledged messages to the next disk write, so that they can then be evicted."""
    memory = broker.memory
    before = memory.bytes
    held_indexes = _held_indexes(broker, list(broker.internal_channels))
    budget = min(BATCH_BYTES_MAX, memory.disk_budget)
    stored: i64 = 0
    for line_id, entries in _loaded_entries_by_line(_evictable_holders(broker)).items():
        line = entries[0].line
        candidates: list[Entry] = []
        skipped = held_indexes.get(line_id, [])
        for entry in entries[: memory.unacked_scan_max]:
            # Skip transient entries that an uncommitted transaction has settled. Their segment
            # would be deleted right after it was written, so they would be paged out again and
            # again.
            if not line.unload(entry) and (entry.outstanding or entry.state != VOLATILE):
                candidates.append(entry)
            else:
                skipped.append(int(entry.index))
        if candidates and budget > stored and memory.excess_bytes() > 0:
            candidates.sort(key=index_of)
            last = candidates[-1].index
            unchecked = entries[memory.unacked_scan_max :]
            skipped.extend([int(entry.index) for entry in unchecked if entry.index < last])
            stored += line.page_out_unacked(candidates, skipped, budget - stored)
    if (stored == 0 and memory.bytes >= before) or memory.excess_bytes() <= 0:
        memory.is_evicting_unacked = False
        memory.end_paging_round()


def _evictable_holders(broker: Broker) -> list[Holder]:
    """Return the message holders whose messages may be evicted.

    Internal channels are excluded, because administrative commands need the message bodies.
    """
    return [holder for holder in broker.holders() if holder not in broker.internal_channels]


def _loaded_entries_by_line(holders: list[Holder]) -> dict[int, list[QueueEntry]]:
    """Return the holders' entries whose messages are in memory, grouped by line id."""
    by_line: dict[int, list[QueueEntry]] = {}
    line: Line | None = None
    entries: list[QueueEntry] = []
    for holder in holders:
        for entry in holder.loaded_entries():
            if entry.line is not line:
                line = entry.line
                entries = [] if line.queue.deleted else by_line.setdefault(int(line.id), [])
            entries.append(entry)
    return by_line


def _held_indexes(broker: Broker, holders: list[Holder]) -> dict[int, list[int]]:
    """Return the indexes of in-memory entries that `holders` or dead-lettering hold, by line id."""
    by_line: dict[int, list[int]] = {}
    entries = broker.dead_letters.entries()
    for queue in broker.all_queues():
        entries.extend(queue.loading_dead_letters())
    for loaded in _loaded_entries_by_line(holders).values():
        entries.extend(loaded)
    for entry in entries:
        by_line.setdefault(int(entry.line.id), []).append(int(entry.index))
    return by_line
