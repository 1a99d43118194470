"""Messages on their way from one queue to another, or back to the queues where they died.

A move walks over the ready, blocked and delayed messages of a queue (queues/walk.py), and publishes
each selected one directly to its target.
A message leaves its queue when the target has it on disk, on all nodes that must have it: a crash
may double some messages, and loses none. If the target refuses a message, it returns to its place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.auth.permissions import QUEUE, WRITE
from amqbroker.core.cluster_api import Publisher
from amqbroker.core.vhost import VirtualHost
from amqbroker.message import MOVED, Message
from amqbroker.queues.consumers import WaitingGet
from amqbroker.queues.dead_letters import Origin, as_address, has_bcc, origin_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.limits import REFUSED
from amqbroker.queues.placement import ALONE, ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules import DROP_HEAD, NO_LIMIT
from amqbroker.queues.unacked import Lender
from amqbroker.queues.walk import AGAIN, END, FOUND, HEAD, Found, Walk
from amqbroker.transfer.selection import Selection
from amqbroker.wire.properties import EXPIRATION, flags_of

if TYPE_CHECKING:
    from amqbroker.auth.users import User
    from amqbroker.core.broker import Broker

# The ready messages that one move may skip. Each takes an entry in memory until the move ends.
HELD_MAX: Final = 1_000_000


@final
class Sent:
    """A message that its target has when the journal has reached `position`, unless it
    `is_refused`. If it `is_apart`, it waits for an answer of its own."""

    __slots__ = ("found", "is_apart", "is_refused", "position", "target")

    def __init__(self, found: Found, target: Queue) -> None:
        self.found = found
        self.target = target
        self.position: i64 = 0
        self.is_refused = False
        self.is_apart = False


@final
class MovePublisher(Publisher):
    """Hears which messages of a move the leaders of their targets did not take. A sequence is a
    place in the list of those that were sent, from 1 on."""

    __slots__ = ("full", "sent")

    def __init__(self) -> None:
        super().__init__(0)
        self.sent: list[Sent] = []
        # The ids of the queues that have refused one. Smaller messages must not overtake it.
        self.full: list[int] = []

    def waits(self, sequence: i64) -> None:
        """Let this message wait for an answer of its own."""
        self.sent[sequence - 1].is_apart = True

    def taken(self, sequence: i64) -> None:
        """Note that a message that waited is wherever it must be."""
        self.sent[sequence - 1].is_apart = False
        self.sent[sequence - 1].position = 0

    def refused(self, sequence: i64) -> None:
        """Note that a queue does not take this message after all."""
        self.sent[sequence - 1].is_refused = True


@final
class HeadWanted(WaitingGet):
    """Gives a move the next message, which is on its way from disk."""

    def __init__(self, move: Move) -> None:
        self._move = move

    def is_wanted(self) -> bool:
        """Whether the move still waits."""
        return self._move.awaits_head

    def can_be_answered(self, queue: Queue) -> bool:
        """Whether the first ready message is in memory, whatever its group does."""
        return self._move.walk.is_head_known()

    def answer(self) -> None:
        """Take the message now: later it may be on disk again."""
        self._move.head_came()

    def give_up(self) -> None:
        """Let the move go on, and find that it is over."""
        self._move.awaits_head = False


@final
class Targets:
    """The queues that a move has published to, and the messages that they have dropped since."""

    def __init__(self) -> None:
        # By id: the queue, and the number of messages that it had pushed out before.
        self._known: dict[int, tuple[Queue, int]] = {}
        self._dropped: dict[int, int] = {}

    def add(self, target: Queue) -> None:
        """Note a queue before a message is published to it."""
        if target.id not in self._known:
            self._known[target.id] = (target, target.pushed_out_count())

    def look(self) -> None:
        """Count again. A head that is on disk is dropped only after it was read."""
        for target, before in self._known.values():
            self._dropped[target.id] = target.pushed_out_count() - before + _excess(target)

    def dropped(self) -> int:
        """The number of messages that length limits have dropped in the queues of this node."""
        return sum(self._dropped.values())

    def warnings(self) -> list[str]:
        """Name the queues that have dropped messages, or may have."""
        found: list[str] = []
        for target, _ in self._known.values():
            rules = target.rules
            count = self._dropped.get(target.id, 0)
            has_limit = rules.max_length != NO_LIMIT or rules.max_length_bytes != NO_LIMIT
            verb = "dropped" if rules.dead_letter_exchange is None else "dead-lettered"
            if count > 0:
                found.append(f"queue '{target.name}' is full and {verb} {count} of its messages")
            elif target.role == ELSEWHERE and has_limit and rules.overflow == DROP_HEAD:
                found.append(
                    f"queue '{target.name}' on another node has a length limit, and may have "
                    f"{verb} its oldest messages"
                )
            if rules.message_ttl_ms == 0:
                found.append(
                    f"queue '{target.name}' has a time to live of 0, and {verb} the messages that "
                    "no consumer took at once"
                )
        return found


def _excess(queue: Queue) -> int:
    """The number of messages that a queue has yet to drop. For a limit on bytes it is an estimate
    from their average size."""
    rules, count, size = queue.rules, int(queue.ready_count()), int(queue.ready_bytes())
    if rules.overflow != DROP_HEAD:
        return 0
    kept = count if rules.max_length == NO_LIMIT else min(count, int(rules.max_length))
    if rules.max_length_bytes != NO_LIMIT and size > rules.max_length_bytes:
        kept = min(kept, count * int(rules.max_length_bytes) // size)
    return count - kept


@final
class Move(Lender):
    """Takes messages out of `queue`, and publishes them to `target`, or if that is None, to the
    queue where each one died last."""

    def __init__(
        self,
        broker: Broker,
        vhost: VirtualHost,
        queue: Queue,
        target: Queue | None,
        selection: Selection,
        user: User | None = None,
    ) -> None:
        """Messages that go back need the permission of `user`, if there is one, to write to their
        queues."""
        self.vhost = vhost
        self.queue = queue
        self.target = target
        self.moved = 0
        # Messages that were selected, and have no queue to return to.
        self.skipped = 0
        # The messages that it has yet to move or to leave; consumers may take some of them.
        self.left = int(queue.waiting_count())
        self.walk = Walk(queue)
        self.targets = Targets()
        # Whether it waits for the first ready message, and whether it has looked at the last one.
        self.awaits_head = False
        self.is_done = False
        # Whether another node leads the queue now.
        self.has_left = False
        self._broker = broker
        self._selection = selection
        self._user = user
        self._publisher = MovePublisher()
        broker.lenders.append(self)

    @property
    def is_waiting(self) -> bool:
        """Whether the next message is on its way from disk."""
        return self.awaits_head or self.walk.is_reading()

    def take(self, count: int, looks_max: int) -> int:
        """Look at up to `looks_max` messages, and send on the selected ones until `count` are in
        flight. Returns the number of looks."""
        looks = 0
        if not self.is_over():
            self.queue.catch_up()
        while looks < looks_max and len(self._publisher.sent) < count and self._look():
            looks += 1
        self._broker.turn.work += looks
        return looks

    def _look(self) -> bool:
        """Look at the next message; False if the move is waiting, done or over."""
        if self.is_waiting or self.is_over():
            return False
        outcome = self.walk.look()
        self.is_done = outcome == END
        if outcome == HEAD:
            self.awaits_head = True
            self.queue.consumers.waiting_gets.append(HeadWanted(self))
            self.queue.wake()
        elif outcome == FOUND:
            found = self.walk.found
            assert found is not None, self.queue.name
            if not self._send(found):
                self.walk.leave(found)
                if found.is_new:
                    self.left -= 1
        return outcome in (FOUND, AGAIN)

    def head_came(self) -> None:
        """Look at the message that was on its way from disk."""
        self.awaits_head = False
        self._look()

    def is_over(self) -> bool:
        """Whether the move takes no more: another node leads the queue, it is deleted, or the move
        has skipped as many messages as it may."""
        skipped = self.queue.skipped
        has_too_many = skipped is not None and skipped.entries.count >= HELD_MAX
        return self.has_left or self.queue.deleted or has_too_many

    def warning(self) -> str:
        """Tell the operator about messages that were dropped, or could not be moved."""
        found = self.targets.warnings()
        if self.walk.unreadable > 0:
            found.append(f"{self.walk.unreadable} messages stayed, as they cannot be read on disk")
        return "; ".join(found)

    def _send(self, found: Found) -> bool:
        """Take a message and publish it to its target; False if it is not to move."""
        origin = origin_of(found.message.header)
        if not self._selection.has(found.message, origin):
            return False
        if self.target is not None:
            self._publish(found, self.target, as_address("", self.target.name))
            return True
        home = None if origin is None else self._home_of(origin)
        if origin is None or home is None:
            if found.is_new:
                self.skipped += 1
            return False
        self._publish(found, home, as_address(origin.exchange, origin.routing_key))
        return True

    def _home_of(self, origin: Origin) -> Queue | None:
        """The queue where a message died, if it is still there and the user may write to it."""
        queue = self.vhost.queues.get(origin.queue)
        if queue is None or queue is self.queue:
            return None
        if self._user is not None and not self._user.may(WRITE, QUEUE, queue.name, self.vhost.name):
            return None
        return queue

    def _publish(self, found: Found, target: Queue, address: bytes) -> None:
        self.walk.take(found)
        self.targets.add(target)
        known = found.message
        message = Message(0, address, MOVED, known.header, known.body, known.persistent)
        sent = Sent(found, target)
        self._publisher.sent.append(sent)
        if target.deleted or target.id in self._publisher.full:
            sent.is_refused = True
            return
        if flags_of(message.header) & EXPIRATION != 0:
            target.expect_expiry()
        if has_bcc(message.header):
            target.expect_bcc()
        if target.role == ALONE:
            sent.position = target.publish(message, 0)
        else:
            others = self._broker.others
            assert others is not None, target.name
            number = len(self._publisher.sent)
            sent.position = others.publish(target, message, self._publisher, number)
        if sent.position == REFUSED:
            sent.is_refused = True
            self._publisher.full.append(target.id)

    def is_answered(self) -> bool:
        """Whether it is known of all messages that were sent if their targets have them."""
        for sent in self._publisher.sent:
            if not sent.is_refused and (
                sent.is_apart or not self._broker.is_durable(sent.position)
            ):
                return False
        return True

    def settle(self) -> list[Sent]:
        """Let go of the messages that their targets have. The others return to their places, and
        are the result."""
        refused: list[Sent] = []
        done: list[QueueEntry] = []
        for sent in self._publisher.sent:
            if sent.is_refused or sent.is_apart or not self._broker.is_durable(sent.position):
                refused.append(sent)
            else:
                done.append(sent.found.entry)
        self._publisher = MovePublisher()
        self._let_go(done)
        for entry in done:
            entry.line.settle(entry)
        for traffic in (self.queue.traffic, self.vhost.traffic):
            traffic.got += len(done)
            traffic.acknowledged += len(done)
        self.moved += len(done)
        self.left -= len(done)
        self._return([sent.found for sent in refused])
        self.targets.look()
        return refused

    def end(self) -> None:
        """Return all messages that did not move."""
        self.settle()
        self.awaits_head = False
        if not self.has_left:
            self.walk.end()
        self._broker.lenders.remove(self)

    def _return(self, taken: list[Found]) -> None:
        entries = [each.entry for each in taken]
        self._let_go(entries)
        if self.queue.deleted:
            for entry in entries:
                entry.line.settle(entry)
        elif entries:
            self.walk.give_back(taken)
            self.is_done = False

    def _let_go(self, entries: list[QueueEntry]) -> None:
        for entry in entries:
            self.queue.hand_in(entry)
            entry.outstanding = False

    # As a lender.

    def held(self) -> list[QueueEntry]:
        return [sent.found.entry for sent in self._publisher.sent]

    def loaded(self) -> list[QueueEntry]:
        return [entry for entry in self.held() if not entry.message.is_absent()]

    def let_go(self) -> None:
        self._publisher = MovePublisher()

    def leave(self, queue: Queue) -> list[QueueEntry]:
        """End, if this is the queue that another node leads now; the messages that were out."""
        if queue is not self.queue:
            return []
        found = self.held()
        for entry in found:
            entry.outstanding = False
        self.let_go()
        self.has_left = True
        return found
