"""Message groups: the messages of one key, such as a customer, are processed in order, and those of
other keys at the same time.

`x-group-header` names the header with the key. Of each key at most `x-group-limit` messages have a
slot, and only a message with a slot is delivered. It keeps the slot until it is settled, also while
it waits for its next attempt. The queue looks at its messages in order. One whose key has no slot
left is parked until another message of its key is settled, and gets that slot.

A slot whose message left the queue unseen, as it has expired or was purged, is found when the queue
comes to a later message (`_sweep`).

Administrators who look at messages or move them get all, parked ones first. A message that they
have takes a slot, too, so the others of its key wait for them.
"""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.exchanges.terms import term
from amqbroker.message import LET_GO, Message
from amqbroker.queues.expiry import drop_expired
from amqbroker.queues.unacked import Holder
from amqbroker.wire.properties import find_header, headers_of
from amqbroker.wire.tables import LONG_STRING, checked_value_end

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The key of a message without the header, which has no limit.
NO_KEY: Final = b""
# The indexes of no messages. Most groups share it, and nobody changes it.
NOTHING: Final[list[int]] = []
# So many messages are passed over at once for somebody who asks for one.
AT_ONCE: Final = 4096


def key_of(message: Message, name: str) -> bytes:
    """The key of a message: the value of this header. Numbers are equal whatever their width."""
    header = message.header
    place = find_header(header, name)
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
        queue.line.put_back(groups.take_parked())
    return Groups(queue, header) if header else None


def only_key(key: bytes) -> Message:
    """Make the message that stands for one that a client has from another node. It has only the
    key, as its address: the next leader of the queue wants to know it."""
    return LET_GO if key == NO_KEY else Message(0, key, 0, b"", b"", False)


@final
class Group:
    """One key: how many slots are taken, and the messages that wait for one, in order. `ready` has
    the indexes of the ready messages with a slot."""

    __slots__ = ("key", "parked", "ready", "taken")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.taken: i64 = 0
        self.parked: deque[QueueEntry] | None = None
        self.ready: list[int] = NOTHING


@final
class Groups(Holder):
    """All keys of one queue that have a message with a slot."""

    __slots__ = (
        "_back",
        "_back_indexes",
        "_brought",
        "_by_key",
        "_line",
        "_next",
        "_next_index",
        "_out",
        "_queue",
        "_waiting",
        "can_go",
        "header",
        "parked_bytes",
        "parked_count",
    )

    def __init__(self, queue: Queue, header: str) -> None:
        self.header = header
        self._queue = queue
        self._line: Line = queue.line
        self._by_key: dict[bytes, Group] = {}
        # Those with parked messages.
        self._waiting: dict[bytes, Group] = {}
        # The slots by the indexes of their messages: of those that were taken from the queue, and
        # of those that are ready.
        self._out: dict[int, Group] = {}
        self._back: dict[int, Group] = {}
        self._back_indexes: list[int] = []
        # The group of the first ready message, as `pass_over` has found it.
        self._next: Group | None = None
        self._next_index: i64 = -1
        # A message that is no longer parked only because an administrator wants to have it.
        self._brought: i64 = -1
        # Whether the first ready message may be delivered; after `pass_over`.
        self.can_go = True
        self.parked_count: i64 = 0
        self.parked_bytes: i64 = 0

    # The way of a message.

    def pass_over(self, count_max: i64) -> i64:
        """Park the first ready messages while their keys have no slot, at most so many. The answer
        is 0 if the first ready message is the one that it was; another one may have expired."""
        line = self._line
        ready = line.ready
        limit = self._queue.rules.group_limit
        self.can_go = True
        parked = self._sweep() if self._back_indexes else 0
        while True:
            if ready.count == 0 or not line.is_loaded():
                return parked
            entry = ready.head()
            if entry.index in self._back:
                return parked
            group = self._group_of(entry)
            if group is None or group.taken < limit:
                return parked
            if group.ready:
                # A later one has a slot, and this one has returned since.
                self._take_back(max(group.ready))
                group.taken -= 1
                return parked
            if parked >= count_max or self.parked_count >= self._queue.turn.held_back_max:
                self.can_go = False
                return parked
            self._park(group, ready.take())
            parked += 1

    def find_next(self, takes_all: bool) -> bool:
        """Pass over all messages that must wait, for somebody who asks for one; False if there are
        too many for one turn. Who `takes_all` gets parked messages first."""
        queue = self._queue
        left = AT_ONCE
        if takes_all:
            is_served = queue.catch_up()
            self._bring()
            while left > 0 and drop_expired(queue, left, True) > 0:
                left -= 1
                self._bring()
            return is_served and left > 0
        while queue.catch_up():
            # The first message may have expired, and so may the one behind it.
            parked = self.pass_over(left)
            if parked == 0:
                return True
            left -= parked
            if left == 0:
                break
        return False

    def let_next_go(self, takes_all: bool) -> bool:
        """Give a slot to the first ready message, for somebody who asks for one; False if there is
        none that may go."""
        ready = self._line.ready
        if not self.find_next(takes_all) or not (self.can_go or takes_all):
            return False
        if ready.count == 0 or not self._line.is_loaded():
            return False
        self.goes_out(ready.head())
        return True

    def goes_out(self, entry: QueueEntry) -> None:
        """Give a slot to a message that was taken from the queue."""
        group = self._take_back(entry.index)
        if group is None:
            group = self._group_of(entry)
            if group is None:
                return
            # Administrators may take more than the limit.
            if group.taken == 0:
                self._by_key[group.key] = group
            group.taken += 1
        self._out[entry.index] = group
        if entry.index == self._brought:
            self._brought = -1

    def came_back(self, entries: list[QueueEntry]) -> None:
        """Note that messages are ready again. Each keeps its slot, unless too many are taken or an
        earlier message is parked."""
        limit = self._queue.rules.group_limit
        for entry in entries:
            group = self._out.pop(entry.index, None)
            if group is None:
                continue
            if group.taken > limit:
                group.taken -= 1
                continue
            if group.parked and group.parked[0].index < entry.index:
                self._unpark(group)
                continue
            index = int(entry.index)
            self._back[index] = group
            heapq.heappush(self._back_indexes, index)
            group.ready = [*group.ready, index]

    def _take_back(self, index: i64) -> Group | None:
        """Take the slot of a ready message off it; its group, if it had one."""
        group = self._back.pop(index, None)
        if group is not None:
            group.ready = [each for each in group.ready if each != index] or NOTHING
        return group

    def settled(self, entry: QueueEntry) -> None:
        """Give the slot of a message that is settled to the next one of its key."""
        group = self._out.pop(entry.index, None)
        if group is not None:
            self._free(group)
        elif entry.index in self._back:
            # It was ready. `pass_over` finds that.
            self._queue.wake()

    def hold(self, entry: QueueEntry, key: bytes) -> None:
        """Give a slot to a message that a client has from an earlier leader of the queue, unless it
        has one."""
        if entry.index in self._out:
            return
        group = self._take_back(entry.index)
        if group is None:
            if key == NO_KEY:
                return
            group = self._by_key.setdefault(key, Group(key))
            group.taken += 1
            self._next_index = -1
        self._out[entry.index] = group

    def keeps(self, entry: QueueEntry) -> bool:
        """See to it that a message has a slot while it waits for its next attempt. False if its key
        is not known: a client of an earlier leader had it, and it is only on disk here."""
        if entry.index in self._out:
            return True
        if entry.message.is_absent():
            return False
        self.hold(entry, key_of(entry.message, self.header))
        return True

    def key_at(self, index: i64) -> bytes:
        """The key of a message that was taken from the queue."""
        group = self._out.get(index)
        return NO_KEY if group is None else group.key

    def largest(self, count_max: int) -> list[tuple[str, int]]:
        """List the keys with the most parked messages, each with their number."""
        sizes = [(-len(group.parked or ()), key) for key, group in self._waiting.items()]
        return [(key_text(key), -size) for size, key in heapq.nsmallest(count_max, sizes)]

    def limit_changed(self) -> None:
        """Let more messages of each key go, if the limit is higher now."""
        limit = self._queue.rules.group_limit
        for group in list(self._waiting.values()):
            while group.parked and group.taken < limit:
                group.taken += 1
                self._unpark(group)

    def _group_of(self, entry: QueueEntry) -> Group | None:
        """The group of a ready message; None if it has no key. One without slots is a new one."""
        if entry.index != self._next_index:
            key = key_of(entry.message, self.header)
            self._next = None
            if key != NO_KEY:
                self._next = self._by_key.get(key) or Group(key)
            self._next_index = entry.index
        return self._next

    def _free(self, group: Group) -> None:
        if group.parked and group.taken <= self._queue.rules.group_limit:
            self._unpark(group)
            return
        group.taken -= 1
        if group.taken == 0:
            del self._by_key[group.key]
            self._next_index = -1

    def _sweep(self) -> i64:
        """Free the slots of messages that are not ready any more, though nobody took them: those
        before the first ready one. How many that were."""
        freed: i64 = 0
        while self._back_indexes:
            index = self._back_indexes[0]
            if index in self._back and not self._is_gone(index):
                break
            heapq.heappop(self._back_indexes)
            group = self._take_back(index)
            if group is not None:
                self._free(group)
                freed += 1
        return freed

    def _is_gone(self, index: i64) -> bool:
        """Whether the message with this index is not ready any more."""
        ready = self._line.ready
        if ready.count == 0:
            return True
        return self._line.is_loaded() and ready.head().index > index

    # Parked messages.

    def _park(self, group: Group, entry: QueueEntry) -> None:
        parked = group.parked
        if parked is None:
            parked = deque()
            group.parked = parked
            self._waiting[group.key] = group
        place: i64 = len(parked)
        # Nearly always it is the last one.
        while place > 0 and parked[place - 1].index > entry.index:
            place -= 1
        parked.insert(place, entry)
        entry.outstanding = True
        if self.parked_count == 0:
            self._queue.turn.parking[self._queue.id] = self
        if entry.index == self._brought:
            self._brought = -1
        self.parked_count += 1
        self.parked_bytes += entry.message.body_bytes()

    def _unpark(self, group: Group) -> None:
        """Let the first parked message have a slot, and return to its place."""
        entry = self._take_parked(group)
        self._out[entry.index] = group
        self._line.put_back([entry])
        self._queue.wake()

    def _take_parked(self, group: Group) -> QueueEntry:
        parked = group.parked
        assert parked is not None, group.key
        entry = parked.popleft()
        if not parked:
            group.parked = None
            del self._waiting[group.key]
        self._count_off(entry)
        return entry

    def _bring(self) -> None:
        """Make a parked message ready without a slot, if none is."""
        if self._waiting and (self._brought < 0 or self._is_gone(self._brought)):
            key, group = self._waiting.popitem()
            self._waiting[key] = group
            entry = self._take_parked(group)
            self._brought = entry.index
            self._line.put_back([entry])

    def _count_off(self, entry: QueueEntry) -> None:
        entry.outstanding = False
        self.parked_count -= 1
        self.parked_bytes -= entry.message.body_bytes()
        if self.parked_count == 0:
            del self._queue.turn.parking[self._queue.id]

    def take_parked(self) -> list[QueueEntry]:
        """Take all parked messages."""
        entries = self.held()
        for entry in entries:
            self._count_off(entry)
        for group in self._waiting.values():
            group.parked = None
        self._waiting = {}
        return entries

    def held(self) -> list[QueueEntry]:
        found: list[QueueEntry] = []
        for group in self._waiting.values():
            if group.parked is not None:
                found.extend(group.parked)
        return found

    def loaded(self) -> list[QueueEntry]:
        return [entry for entry in self.held() if not entry.message.is_absent()]

    def let_go(self) -> None:
        """Forget everything. Parked messages are taken before, unless the broker ends."""
        self._by_key = {}
        self._waiting = {}
        self._out = {}
        self._back = {}
        self._back_indexes = []
        self._next = None
        self._next_index = -1
