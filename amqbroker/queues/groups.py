"""Message groups: the messages of one key, such as a customer, are processed in order, and those of
other keys at the same time.

`x-group-header` names the header with the key. Each key has `x-group-limit` slots. A message takes
a slot when it leaves the ready list, and keeps it until it is settled or ready again, so also while
it is delayed, or being dead-lettered unless its target refuses it. Ready messages have no slots.

The queue looks at its messages in order. The first ready message is delivered if its key has a free
slot and no earlier blocked message. Without a free slot it becomes blocked, and the queue looks at
the next one. When a slot is freed, the first blocked message of the key is released: it returns to
its place in the ready list. If it leaves that list unseen, because it expires or is purged, `sweep`
releases the next one.

Administrators get blocked messages too. Such a message takes a slot beyond the limit, so the others
of its key wait for it.
"""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.exchanges.terms import term
from amqbroker.log import WARNING
from amqbroker.message import LET_GO, Message
from amqbroker.queues.entry import NEVER_ENQUEUED
from amqbroker.queues.message_ids import find_value
from amqbroker.queues.sorted_entries import BY_EXPIRY, SortedEntries
from amqbroker.queues.waiting import Waiting
from amqbroker.wire.properties import headers_of
from amqbroker.wire.tables import LONG_STRING, checked_value_end

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The key of a message whose header is missing, null or empty. It has no limit.
NO_KEY: Final = b""
# So many messages are passed over at once for somebody who asks for one.
AT_ONCE: Final = 4096


def key_of(message: Message, name: str) -> bytes:
    """The key of a message: the value of this header. Numbers are equal whatever their width."""
    header = message.header
    place = find_value(header, name)
    if place < 0:
        return NO_KEY
    if header[place] == LONG_STRING:
        return header[place : checked_value_end(header, place)]
    headers = headers_of(header)
    assert headers is not None, name
    return term(headers[name]).encode("utf-8", "surrogateescape")


def key_text(key: bytes) -> str:
    """Format a key for operators."""
    # A string has its type and its length in front.
    return (key[5:] if key[0] == LONG_STRING else key).decode("utf-8", "replace")


def groups_for(queue: Queue, groups: Groups | None) -> Groups | None:
    """The groups of a queue, as its rules ask for them now; these are the ones that it had."""
    header = queue.rules.group_header
    if groups is not None and groups.header == header:
        groups.limit_changed()
        return groups
    if groups is not None:
        queue.line.put_back(groups.take_all())
    if header and queue.retries is not None:
        # Delayed messages have no slots for the new keys, and may be only on disk.
        queue.come_back(queue.retries.take_all())
    return Groups(queue, header) if header else None


def only_key(key: bytes) -> Message:
    """Make the message that stands for one that a client has from another node. It has only the
    key, as its address: the next leader of the queue wants to know it."""
    return LET_GO if key == NO_KEY else Message(0, key, 0, b"", b"", False)


@final
class Group:
    """One key. `out` of its messages have a slot, and `released` are ready and expected to take
    one; none of those has an index above `last_released`. `number` identifies the group in the
    entries that are `blocked`."""

    __slots__ = ("blocked", "key", "last_released", "number", "out", "released")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.out: i64 = 0
        self.released: i64 = 0
        self.last_released: i64 = 0
        self.number: i64 = 0
        self.blocked: SortedEntries | None = None

    def blocks_before(self, index: i64) -> bool:
        """Return whether a blocked message of this key precedes the given index."""
        first = None if self.blocked is None else self.blocked.first()
        return first is not None and first.index < index


@final
class Groups(Waiting):
    """The groups of one queue that are in use. `entries` are all their blocked messages."""

    __slots__ = (
        "_by_key",
        "_by_number",
        "_has_warned",
        "_head_index",
        "_head_key",
        "_last_number",
        "_line",
        "_out",
        "_queue",
        "_released",
        "_released_indexes",
        "_since",
        "can_go",
        "expiring",
        "header",
    )

    def __init__(self, queue: Queue, header: str) -> None:
        super().__init__()
        self.header = header
        self._queue = queue
        self._line: Line = queue.line
        # Messages before this index may have been delivered before the queue had these groups.
        self._since: i64 = queue.line.next_index if queue.unacked_count > 0 else 0
        self._by_key: dict[bytes, Group] = {}
        # The groups with blocked messages.
        self._by_number: dict[int, Group] = {}
        self._last_number: i64 = 0
        # The blocked messages that have a time to live.
        self.expiring = SortedEntries(BY_EXPIRY)
        # The groups of the messages with a slot and of the released ones, by index; and the indexes
        # of the released ones as a heap.
        self._out: dict[int, Group] = {}
        self._released: dict[int, Group] = {}
        self._released_indexes: list[int] = []
        # The key that was parsed last, and the index of its message.
        self._head_key = NO_KEY
        self._head_index: i64 = -1
        # Whether the first ready message may be delivered; after `pass_over`.
        self.can_go = True
        self._has_warned = False

    @property
    def parked_count(self) -> i64:
        """The number of blocked messages."""
        return self.entries.count

    # The way of a message.

    def pass_over(self, count_max: i64) -> i64:
        """Block the first ready messages while their keys have no free slot, at most so many.
        Returns the amount of work. Unless that is 0, the ready list has another head, which may
        have expired."""
        queue = self._queue
        ready = self._line.ready
        self.can_go = True
        work = self.sweep()
        while True:
            if queue.restore_skipped():
                return work + 1
            if ready.count == 0 or not self._line.is_loaded() or self._line.is_head_uncommitted():
                return work
            entry = ready.head()
            group = self._released.get(entry.index) or self._by_key.get(self._key_of(entry))
            if group is None:
                return work
            if group.out < queue.rules.group_limit:
                earlier = None if group.blocked is None else group.blocked.first()
                if earlier is None or earlier.index > entry.index:
                    return work
                self._release([earlier])
                return work + 1
            if work >= count_max or not self._may_block():
                self.can_go = False
                return work
            self._block(group, ready.take())
            work += 1

    def find_next(self) -> bool:
        """Pass over all messages that must wait, for somebody who asks for one; False if there are
        too many for one turn."""
        left: i64 = AT_ONCE
        while left > 0 and self._queue.catch_up():
            work = self.pass_over(left)
            if work == 0:
                return True
            left -= work
        return False

    def release_oldest(self) -> None:
        """Make the oldest blocked message ready if it precedes all ready ones: an administrator
        wants the next message, whatever its group does."""
        oldest = self.entries.first()
        if oldest is not None and oldest.index < self._line.first_index():
            self._release([oldest])

    def goes_out(self, entry: QueueEntry) -> None:
        """Give a slot to a message that is taken from the ready list."""
        is_released = entry.index in self._released
        self.hold(entry, NO_KEY if is_released else self._key_of(entry))

    def hold(self, entry: QueueEntry, key: bytes) -> None:
        """Give a slot to a message with this key, unless it has one. A client may have it from an
        earlier leader of the queue."""
        if entry.index in self._out:
            return
        group = self._forget_released(entry.index)
        if group is None:
            if key == NO_KEY:
                return
            group = self._by_key.get(key)
            if group is None:
                group = Group(key)
                self._by_key[key] = group
        group.out += 1
        self._out[entry.index] = group

    def keeps(self, entry: QueueEntry) -> bool:
        """Make sure that a message has a slot while it is delayed. False if its key is not known: a
        client of an earlier leader had it, and it is only on disk here."""
        if entry.index in self._out:
            return True
        if entry.message.is_absent():
            # If it was delivered under these groups and got no slot, it has no key.
            return entry.index >= self._since and not entry.is_of_earlier_term()
        self.hold(entry, key_of(entry.message, self.header))
        return True

    def came_back(self, entries: list[QueueEntry]) -> None:
        """Free the slots of messages that are ready again. They count as released."""
        for entry in entries:
            group = self._out.pop(entry.index, None)
            if group is not None:
                group.out -= 1
                self._note_released(group, entry.index)
                if group.blocks_before(entry.index):
                    self._fill(group, 1)

    def free_slot(self, entry: QueueEntry) -> None:
        """Give the slot of a message that will not return to the next one of its key."""
        if entry.delivery_tag == NEVER_ENQUEUED:
            return
        group = self._out.pop(entry.index, None)
        if group is not None:
            group.out -= 1
            self._fill(group, 1)
        if not self.can_go or entry.index in self._released:
            self._queue.wake()

    def sweep(self) -> i64:
        """Replace the released messages that have left the ready list without taking a slot, and
        return their number."""
        gone: i64 = 0
        while self._released_indexes:
            index = self._released_indexes[0]
            if index in self._released and not self._is_gone(index):
                break
            heapq.heappop(self._released_indexes)
            group = self._forget_released(index)
            if group is not None:
                self._fill(group, 1)
                gone += 1
        return gone

    def limit_changed(self) -> None:
        """Release more messages of each key, if the limit is higher now."""
        for group in list(self._by_number.values()):
            self._fill(group, self._queue.rules.group_limit)

    def claim_slot(self, message: Message, claimed: dict[bytes, int]) -> bool:
        """Whether a new message would find a free slot, after the earlier ones that are counted in
        `claimed` by their keys. If so, it is counted too."""
        key = key_of(message, self.header)
        if key == NO_KEY:
            return True
        taken: i64 = claimed.get(key, 0)
        group = self._by_key.get(key)
        in_use = taken if group is None else taken + group.out + group.released
        if in_use >= self._queue.rules.group_limit:
            return False
        claimed[key] = taken + 1
        return True

    def key_at(self, index: i64) -> bytes:
        """The key of a message that has a slot."""
        group = self._out.get(index)
        return NO_KEY if group is None else group.key

    def largest(self, count_max: int) -> list[tuple[str, int]]:
        """List the keys with the most blocked messages, each with their number."""
        sizes = [
            (-int(group.blocked.count), group.key)
            for group in self._by_number.values()
            if group.blocked is not None
        ]
        return [(key_text(key), -size) for size, key in heapq.nsmallest(count_max, sizes)]

    def _key_of(self, entry: QueueEntry) -> bytes:
        if entry.index != self._head_index:
            self._head_key = key_of(entry.message, self.header)
            self._head_index = entry.index
        return self._head_key

    def _is_gone(self, index: i64) -> bool:
        """Whether the message with this index has left the ready list."""
        ready = self._line.ready
        if ready.count == 0:
            return True
        return self._line.is_loaded() and ready.head().index > index

    # Released messages.

    def _fill(self, group: Group, freed: i64) -> None:
        """Release a blocked message for each free slot of a group, after up to `freed` slots have
        become available."""
        if group.blocked is None:
            self._forget_if_idle(group)
            return
        unused = self._queue.rules.group_limit - group.out
        free = unused - group.released
        if group.released > 0 and group.blocks_before(group.last_released):
            # A released message cannot reserve a slot ahead of an older blocked one. Releasing too
            # many is harmless: `pass_over` blocks them again.
            free = max(free, min(freed, unused))
        if free > 0:
            self._release(group.blocked.some(free))

    def _release(self, entries: list[QueueEntry]) -> None:
        for entry in entries:
            self._note_released(self._unblock(entry), entry.index)
        self._line.put_back(entries)
        self._queue.wake()

    def _note_released(self, group: Group, index: i64) -> None:
        if group.released == 0 or index > group.last_released:
            group.last_released = index
        group.released += 1
        self._released[index] = group
        heapq.heappush(self._released_indexes, int(index))

    def _forget_released(self, index: i64) -> Group | None:
        """Stop counting a message as released. Returns its group if it was."""
        group = self._released.pop(index, None)
        if group is not None:
            group.released -= 1
            if not self._released:
                self._released_indexes = []
        return group

    def _forget_if_idle(self, group: Group) -> None:
        if group.out == 0 and group.released == 0 and group.blocked is None:
            del self._by_key[group.key]

    # Blocked messages.

    def _may_block(self) -> bool:
        queue = self._queue
        if queue.turn.blocked_quota.allows(queue, self.entries.count):
            return True
        if not self._has_warned:
            self._has_warned = True
            queue.turn.log(
                WARNING,
                f"queue '{queue.name}' has {self.entries.count} blocked messages and looks no "
                "further: later messages wait until these groups go on. Find the largest groups "
                "and process or move their messages, or raise memory.high_watermark",
                queue=queue.name,
            )
        return False

    def _block(self, group: Group, entry: QueueEntry) -> None:
        self._forget_released(entry.index)
        blocked = group.blocked
        if blocked is None:
            blocked = SortedEntries()
            group.blocked = blocked
            self._last_number += 1
            group.number = self._last_number
            self._by_number[group.number] = group
        turn = self._queue.turn
        if self.entries.count == 0:
            turn.parking[self._queue.id] = self
        turn.blocked_quota.count += 1
        entry.delivery_tag = group.number
        blocked.add(entry)
        self.enter(entry)
        if entry.expires_at != 0:
            self.expiring.add(entry)

    def _unblock(self, entry: QueueEntry) -> Group:
        """Remove a message from the blocked ones, and return its group."""
        group = self._by_number[entry.delivery_tag]
        blocked = group.blocked
        assert blocked is not None, group.key
        blocked.remove(entry)
        if blocked.count == 0:
            group.blocked = None
            del self._by_number[group.number]
        self.leave(entry)
        if entry.expires_at != 0:
            self.expiring.remove(entry)
        turn = self._queue.turn
        if self.entries.count == 0:
            del turn.parking[self._queue.id]
        turn.blocked_quota.release(1)
        return group

    def take(self, entry: QueueEntry) -> None:
        """Remove a blocked message for a move. It takes a slot."""
        self.hold(entry, self._unblock(entry).key)

    def drop(self, entry: QueueEntry) -> None:
        """Remove a blocked message that has expired."""
        self._forget_if_idle(self._unblock(entry))

    def take_all(self) -> list[QueueEntry]:
        """Remove and return all blocked messages."""
        for group in self._by_number.values():
            group.blocked = None
            self._forget_if_idle(group)
        self._by_number = {}
        self.expiring = SortedEntries(BY_EXPIRY)
        turn = self._queue.turn
        turn.parking.pop(self._queue.id, None)
        turn.blocked_quota.release(self.entries.count)
        return self.leave_all()

    def let_go(self) -> None:
        self.take_all()
        self._by_key = {}
        self._out = {}
        self._released = {}
        self._released_indexes = []
        self._head_index = -1
