"""Messages that are out for delivery leave memory, too, when it is short.

What waits goes to disk first (memory.py). If that is not enough, what clients have and did not
settle yet follows: a message that its segment still has is let go of at once, others are written
to segments of their own before, some with each batch of the journal. The entry stays, with its
place on its channel: to settle it takes nothing else. One that comes back is ready and on disk,
and is read when somebody wants it; one that is rejected and has a dead-letter exchange to go to is
read first (queues/page_in.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, VOLATILE, Entry, index_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line

# So much is written with one batch.
STORE_BYTES: Final = 8 * 1024 * 1024


def relieve(broker: Broker) -> None:
    """All messages together take too much. The disk can be full: then only what it has goes."""
    memory = broker.memory
    can_write = not broker.alarms.disk_is_short()
    lines = broker.all_lines()
    excess = memory.relieve(lines)
    if excess > 0:
        excess -= _unload(broker, can_write)
    if excess > 0:
        memory.give_back(lines, excess, _bounds(broker, broker.holders()), can_write)
    memory.relieved()


def _unload(broker: Broker, can_write: bool) -> i64:
    """Let go of what is out for delivery and on disk; how much that gains, and will when the rest
    is there too."""
    memory = broker.memory
    before = memory.bytes
    to_be_stored: i64 = 0
    for entries in _loaded(_unwatched(broker)).values():
        line = entries[0].line
        # What is on disk of those behind, `store_some` finds out.
        left: i64 = memory.looked_at_max if can_write else len(entries)
        for entry in entries:
            if left <= 0 or not line.unload(entry):
                to_be_stored += entry.message.cost + ENTRY_OVERHEAD_BYTES
            left -= 1
    if to_be_stored > 0 and can_write:
        memory.unloading = True
        return before - memory.bytes + to_be_stored
    return before - memory.bytes


def store_some(broker: Broker) -> None:
    """Put some of what is out for delivery into the next batch."""
    memory = broker.memory
    before = memory.bytes
    bounds = _bounds(broker, list(broker.own_channels))
    left = min(STORE_BYTES, memory.disk_room)
    stored: i64 = 0
    for line_id, entries in _loaded(_unwatched(broker)).items():
        line = entries[0].line
        candidates: list[Entry] = []
        others = bounds.get(line_id, [])
        for entry in entries[: memory.looked_at_max]:
            # What a transaction has settled is not outstanding when its batch ends. If it is
            # transient, nothing would keep its segment, and it would be written again and again.
            if not line.unload(entry) and (entry.outstanding or entry.state != VOLATILE):
                candidates.append(entry)
            else:
                others.append(int(entry.index))
        if candidates and left > stored and memory.excess() > 0:
            candidates.sort(key=index_of)
            last = candidates[-1].index
            behind = entries[memory.looked_at_max :]
            others.extend([int(entry.index) for entry in behind if entry.index < last])
            stored += line.store_out(candidates, others, left - stored)
    if (stored == 0 and memory.bytes >= before) or memory.excess() <= 0:
        memory.unloading = False
        memory.relieved()


def _unwatched(broker: Broker) -> list[Holder]:
    """All but administrators, who look at what they have."""
    return [holder for holder in broker.holders() if holder not in broker.own_channels]


def _loaded(holders: list[Holder]) -> dict[int, list[QueueEntry]]:
    """The messages of these holders that are in memory, by the line's id, in no order."""
    found: dict[int, list[QueueEntry]] = {}
    line: Line | None = None
    entries: list[QueueEntry] = []
    for holder in holders:
        for entry in holder.loaded():
            if entry.line is not line:
                line = entry.line
                entries = [] if line.queue.deleted else found.setdefault(int(line.id), [])
            entries.append(entry)
    return found


def _bounds(broker: Broker, holders: list[Holder]) -> dict[int, list[int]]:
    """The indexes of what is in memory and not ready, with these holders or on its way as dead
    letters, by the line's id."""
    found: dict[int, list[int]] = {}
    entries = broker.dead_letters.entries()
    for queue in broker.all_queues():
        entries.extend(queue.loading_dead_letters())
    for loaded in _loaded(holders).values():
        entries.extend(loaded)
    for entry in entries:
        found.setdefault(int(entry.line.id), []).append(int(entry.index))
    return found
