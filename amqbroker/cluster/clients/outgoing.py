"""Publishes of this node to mirrored queues, and to queues that another node leads.

A node keeps a message until the queue's leader has answered it: either it is wherever it must be,
or the queue did not take it. So nothing that is under way is lost with a leader: the next one gets
it from here. Each queue has the messages of one node in their order, each once: a node numbers what
it publishes, and a leader leaves out the numbers that it has had (replication/publish_numbers.py).
On a new link, and for a new leader, a node begins with the oldest message that it keeps for the
queue, and says so; a leader takes nothing of a node that did not begin. What is sent again goes out
as redelivered.

A leader that turns a message away takes no later one of that node before the node knows of it.
Otherwise the next leader would take the message for one that the queue has had.

Answers are positions, so a message that waits holds up the confirms of all that was published after
it. If its leader cannot be reached, does not answer for a second or has too few copies, the message
is answered by itself instead.

PUBLISH has a number, the queue, flags and the message. With SAME_MESSAGE it is the message of the
one before, and is not repeated.
"""

from __future__ import annotations

from collections import deque
from typing import Final, final

from librt.strings import read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import PacketError, read_message, write_message
from amqbroker.core.cluster_api import Publisher
from amqbroker.message import MOVED, Message
from amqbroker.queues.queue import Queue

PERSISTENT: Final = 1
AGAIN: Final = 2
SAME_MESSAGE: Final = 4
# A dead letter, or a message whose delay is over: the queue takes it whatever its limits.
MUST_COME_IN: Final = 8
# The oldest message that the sender keeps for this queue.
OLDEST: Final = 16
# An administrator moves it. Older nodes know no queue to which that makes a difference.
IS_MOVED: Final = 32
# The leader has told its transaction that there is room: the length limit does not refuse it.
HAS_ROOM: Final = 64

FIXED_BYTES: Final = 17
# With so much under way to one node, those who publish to its queues wait.
KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
# A leader that has answered nothing for so long is in trouble.
TROUBLE_S: Final = 1.0
# `sent_at` of a message that no leader has.
UNSENT: Final = 1 << 62


@final
class Unanswered:
    """A publish that was not answered yet."""

    __slots__ = (
        "flags",
        "has_few_copies",
        "is_apart",
        "is_refused",
        "message",
        "number",
        "position",
        "publisher",
        "queue",
        "sent_at",
        "sequence",
    )

    def __init__(
        self,
        number: i64,
        queue: Queue,
        message: Message,
        flags: i64,
        position: i64,
        publisher: Publisher | None,
        sequence: i64,
    ) -> None:
        self.number: i64 = number
        self.queue = queue
        self.message = message
        self.flags: i64 = flags
        # Of our turn in which it was published, which its publisher's confirm waits for, and of the
        # one that sent it last.
        self.position: i64 = position
        self.sent_at: i64 = UNSENT
        # Whose it is, and its number among the publishes of that channel; 0 if nobody waits.
        self.publisher = publisher
        self.sequence: i64 = sequence
        self.is_refused = False
        # Whether it is answered by itself; and whether its leader has it, and too few others.
        self.is_apart = False
        self.has_few_copies = False

    def set_apart(self) -> bool:
        """Answer it by itself from now on; False if that is so, or cannot be."""
        publisher = self.publisher
        if publisher is None or self.sequence == 0 or self.is_apart or self.is_refused:
            return False
        self.is_apart = True
        publisher.waits(self.sequence)
        return True


def number_of(kept: Unanswered) -> int:
    """The key by which publishes are sorted: numbers and positions grow alike."""
    return kept.number


@final
class Outgoing:
    """The unanswered publishes of this node to the queues that one node leads."""

    def __init__(self) -> None:
        self.kept: deque[Unanswered] = deque()
        self.bytes: i64 = 0
        # How many of them are answered by themselves, and the position of the first other one: 0 if
        # there is none, -1 if that must be looked up.
        self._apart: i64 = 0
        self._awaited: i64 = -1
        # What `answered_up_to` said last, and since when.
        self._stands_at: i64 = -1
        self._stands_since = 0.0
        # The queues whose publishes have begun with the oldest on the present link.
        self._begun: dict[int, bool] = {}
        # The queues of which older publishes are still to be sent.
        self._held_back: dict[int, bool] = {}
        # Queues that turned a message away: no more is sent before the leader has seen all up to
        # this position of ours.
        self._refused_at: dict[int, int] = {}
        # The message that the link had last.
        self._last: Message | None = None

    def add(self, link: Link | None, kept: Unanswered, position: i64) -> None:
        """Keep and send a message. Without a link it waits for one, and it never overtakes
        others."""
        # One answer is for all up to a position, so the order of both must be that of the queue.
        assert not self.kept or self.kept[-1].number < kept.number, kept.number
        assert not self.kept or self.kept[-1].position <= position, position
        self.kept.append(kept)
        self.bytes += kept.message.cost
        if link is not None and kept.queue.id not in self._held_back:
            self._send(link, kept, 0, position)
        elif kept.sent_at == UNSENT:
            self._held_back[kept.queue.id] = True
            self._set_apart(kept)
        if self._awaited == 0 and not kept.is_apart:
            self._awaited = kept.position

    def _set_apart(self, kept: Unanswered) -> None:
        if kept.set_apart():
            self._apart += 1
            self._awaited = -1

    def link_lost(self) -> None:
        """Keep all for the next link: nobody knows which of them arrived."""
        self._last = None
        self._begun = {}
        self._refused_at = {}
        for kept in self.kept:
            self._hold_back(kept)

    def _hold_back(self, kept: Unanswered) -> None:
        if kept.sent_at != UNSENT:
            kept.flags |= AGAIN
        kept.sent_at = UNSENT
        kept.has_few_copies = False
        self._held_back[kept.queue.id] = True
        self._set_apart(kept)

    def few_copies(self, queue_id: i64, has_few: bool) -> list[Unanswered]:
        """The leader has all that it was sent for this queue, and too few others have it, or enough
        do. Returns the publishes that are refused now, as they cannot wait without holding up
        others: those of transactions."""
        refused: list[Unanswered] = []
        for kept in self.kept:
            if kept.queue.id != queue_id or kept.sent_at == UNSENT or kept.is_refused:
                continue
            if has_few:
                self._set_apart(kept)
            kept.has_few_copies = has_few and kept.is_apart
            # Dead letters need no more copies than there are.
            if has_few and not kept.is_apart and kept.publisher is not None:
                kept.is_refused = True
                refused.append(kept)
        return refused

    def send_again(self, link: Link, position: i64) -> None:
        """Send all that no leader has, the oldest first."""
        self._held_back = dict.fromkeys(self._refused_at, True)
        for kept in self.kept:
            is_due = kept.sent_at == UNSENT and kept.queue.id not in self._refused_at
            if is_due and not kept.is_refused:
                self._send(link, kept, AGAIN, position)

    def has_unsent(self, queue_id: i64) -> bool:
        """Whether a publish to this queue is still to be sent."""
        return queue_id in self._held_back and any(
            kept.queue.id == queue_id and kept.sent_at == UNSENT and not kept.is_refused
            for kept in self.kept
        )

    def not_taken(self, queue_id: i64) -> None:
        """Keep what is for this queue: the other node does not lead it, or not yet."""
        self._begun.pop(queue_id, None)
        for kept in self.kept:
            if kept.queue.id == queue_id:
                self._hold_back(kept)

    def answered(self, position: i64) -> None:
        """Forget all that was sent with our turns up to this position: the leader has done it."""
        kept = self.kept
        if self._apart == 0:
            while kept and (kept[0].sent_at <= position or kept[0].is_refused):
                self.bytes -= kept.popleft().message.cost
            return
        left: deque[Unanswered] = deque()
        for each in kept:
            if each.is_refused or (each.sent_at <= position and not each.has_few_copies):
                self._done(each)
            else:
                left.append(each)
        self.kept = left

    def _done(self, kept: Unanswered) -> None:
        self.bytes -= kept.message.cost
        self._awaited = -1
        if kept.is_apart:
            self._apart -= 1
            if kept.publisher is not None and not kept.is_refused:
                kept.publisher.taken(kept.sequence)

    def turned_away(
        self, link: Link, number: i64, queue_id: i64, position: i64
    ) -> Unanswered | None:
        """Send again what is behind this publish, which the queue did not take. Returns it; None if
        nobody waits for it any more."""
        if queue_id not in self._refused_at:
            self._refused_at[queue_id] = int(position)
            self._held_back[queue_id] = True
            link.send(protocol.ASK_STORED, b"")
        found: Unanswered | None = None
        for kept in self.kept:
            if kept.number == number and not kept.is_refused:
                found = kept
                kept.is_refused = True
                break
        self.drop_refused()
        return found

    def drop_refused(self) -> None:
        """Forget the first ones if they were refused."""
        while self.kept and self.kept[0].is_refused:
            self._done(self.kept.popleft())

    def go_on(self, link: Link, position: i64) -> None:
        """Begin anew with the queues that turned a publish away, once the leader has seen all that
        was on the way."""
        for queue_id, refused_at in list(self._refused_at.items()):
            if refused_at > link.their_seen:
                continue
            del self._refused_at[queue_id]
            self._held_back.pop(queue_id, None)
            self._begun.pop(queue_id, None)
            for kept in self.kept:
                if kept.queue.id == queue_id and kept.sent_at == UNSENT and not kept.is_refused:
                    self._send(link, kept, 0, position)

    def look_at_progress(self, now: float) -> None:
        """Let nobody else wait for a leader that does not answer."""
        awaited = self.answered_up_to()
        if awaited != self._stands_at:
            self._stands_at = awaited
            self._stands_since = now
        elif awaited >= 0 and now - self._stands_since >= TROUBLE_S:
            for kept in self.kept:
                self._set_apart(kept)

    def answered_up_to(self) -> i64:
        """The position up to which all is answered; -1 for no limit."""
        if self._apart == 0:
            return self.kept[0].position - 1 if self.kept else -1
        if self._awaited < 0:
            self._awaited = 0
            for kept in self.kept:
                if not kept.is_apart and not kept.is_refused:
                    self._awaited = kept.position
                    break
        return self._awaited - 1

    def forget(self, queue_id: i64) -> None:
        """Forget a deleted queue: no more is published to it."""
        self._begun.pop(queue_id, None)

    def take(self, queues: dict[int, Queue]) -> list[Unanswered]:
        """Take all that is kept for these queues: they have another leader, or none."""
        taken: list[Unanswered] = []
        left: deque[Unanswered] = deque()
        for kept in self.kept:
            if kept.queue.id in queues:
                self._begun.pop(kept.queue.id, None)
                self._refused_at.pop(kept.queue.id, None)
                self.bytes -= kept.message.cost
                if kept.is_apart:
                    self._apart -= 1
                self._awaited = -1
                kept.sent_at = UNSENT
                kept.has_few_copies = False
                if not kept.is_refused:
                    taken.append(kept)
            else:
                left.append(kept)
        if len(left) < len(self.kept):
            self.kept = left
        return taken

    def put(self, taken: list[Unanswered]) -> None:
        """Keep these: this node leads their queues now."""
        for kept in taken:
            self.bytes += kept.message.cost
            self._held_back[kept.queue.id] = True
            if kept.is_apart:
                self._apart += 1
            self._awaited = -1
            self._set_apart(kept)
        everything = [*self.kept, *taken]
        everything.sort(key=number_of)
        self.kept = deque(everything)

    def _send(self, link: Link, kept: Unanswered, again: i64, position: i64) -> None:
        message = kept.message
        flags = kept.flags | again
        if message.bits & MOVED != 0:
            flags |= IS_MOVED
        if kept.queue.id not in self._begun:
            self._begun[kept.queue.id] = True
            flags |= OLDEST
        kept.sent_at = position
        is_same = message is self._last
        size: i64 = FIXED_BYTES
        if not is_same:
            size += 8 + len(message.address) + len(message.header) + len(message.body)
            flags |= PERSISTENT if message.persistent else 0
        out = link.writer.begin(protocol.PUBLISH, size)
        write_i64_be(out, kept.number)
        write_i64_be(out, kept.queue.id)
        out.append(int(flags | (SAME_MESSAGE if is_same else 0)))
        if not is_same:
            self._last = message
            write_message(out, message)


@final
class Arrived:
    """A publish of another node, as it came."""

    __slots__ = ("flags", "message", "number", "queue_id")

    def __init__(self, number: i64, queue_id: i64, flags: i64, message: Message) -> None:
        self.number: i64 = number
        self.queue_id: i64 = queue_id
        self.flags: i64 = flags
        self.message = message


def read_arrived(body: bytes, before: Message | None) -> Arrived:
    """Read PUBLISH, behind the message `before`. Raises PacketError."""
    if len(body) < FIXED_BYTES:
        raise PacketError("a publish without an address")
    flags = i64(body[16])
    if flags & SAME_MESSAGE == 0:
        message = read_message(body, FIXED_BYTES, flags & PERSISTENT != 0)
    elif before is None:
        raise PacketError("a publish of a message that did not come")
    else:
        message = before
    if flags & IS_MOVED != 0:
        message.bits = MOVED
    return Arrived(read_i64_be(body, 0), read_i64_be(body, 8), flags, message)
