"""The consumers of a queue, and the order in which the queue serves them.

`Consumer` is all that a queue knows of a taker. A channel's is in consumer.py; whoever else wants
messages of a queue, such as a link to another node, is a `Consumer` of its own.

Consumers of the highest priority are served in turn; a lower priority gets messages only while
every higher one is blocked by its prefetch or by a full output buffer. A consumer that cannot take
a message leaves its group until it can (`Consumer.blocked`), so that a queue with a thousand busy
consumers asks none of them.

Source: RabbitMQ's `rabbit_queue_consumers`; consumer priorities and single active consumer are its
extensions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.message import Message

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.turn import Turn

# Room of a consumer without a limit.
UNLIMITED: Final = 1 << 40


class Consumer:
    """Takes messages of one queue. `prefetch` 0 means no limit of its own.

    The queue calls the methods that raise here, and no others. In return a consumer joins and
    leaves by `queue.consumers`, and what it was sent and has to settle is in `queue.unacked_count`
    until it goes to `entry.line.settle`, `queue.requeue` or `queue.discard`.
    """

    __slots__ = (
        "arguments",
        "blocked",
        "exclusive",
        "no_ack",
        "prefetch",
        "priority",
        "queue",
        "tag",
        "unacked",
    )

    def __init__(
        self,
        queue: Queue,
        tag: str,
        no_ack: bool,
        exclusive: bool,
        priority: int,
        prefetch: i64,
        arguments: Table,
    ) -> None:
        self.queue = queue
        self.tag = tag
        self.no_ack = no_ack
        self.exclusive = exclusive
        self.priority = priority
        self.prefetch: i64 = prefetch
        self.arguments = arguments
        self.unacked: i64 = 0
        # Not asked for its turn until it calls `unblock`.
        self.blocked = False

    def can_take(self) -> bool:
        """Whether one more message may be sent now."""
        raise NotImplementedError

    def must_wait(self, publisher: int) -> bool:
        """Whether a message of this connection may only come at the end of the turn."""
        raise NotImplementedError

    def send(self, entry: QueueEntry) -> None:
        """Take a message. With `no_ack` it is settled at once, otherwise it is outstanding."""
        raise NotImplementedError

    def pass_on(self, message: Message) -> None:
        """Take a message that never was in the queue, and that nobody settles."""
        raise NotImplementedError

    def became_blocked(self) -> None:
        """Note that the consumer cannot take a message. The queue does not ask it again until it
        calls `unblock`."""
        raise NotImplementedError

    def rules_changed(self) -> None:
        """Other rules hold for the queue."""
        raise NotImplementedError

    def queue_deleted(self) -> None:
        """The queue is gone: leave it."""
        raise NotImplementedError

    def room(self) -> i64:
        """How many messages may be sent now."""
        if not self.can_take():
            return 0
        return UNLIMITED if self.no_ack or self.prefetch == 0 else self.prefetch - self.unacked

    def unblock(self) -> None:
        """Let the consumer wait for its turn again, as it may have room now."""
        if self.blocked:
            self.blocked = False
            self.queue.consumers.enter(self)
            self.queue.wake()


class WaitingGet:
    """Wants one message of a queue, which is on its way from disk."""

    def is_wanted(self) -> bool:
        """Whether somebody still waits for it."""
        raise NotImplementedError

    def takes_all(self) -> bool:
        """Whether an administrator wants it, who does not wait for others of its group."""
        return False

    def can_be_answered(self, queue: Queue) -> bool:
        """Whether the wait is over."""
        return queue.is_head_known(self.takes_all())

    def answer(self) -> None:
        """The message is there, or the queue is empty: `queue.take()` tells."""
        raise NotImplementedError

    def give_up(self) -> None:
        """Another node leads the queue now."""
        raise NotImplementedError


@final
class Group:
    """The consumers of one priority that wait for a message, in a circle; `turn` is the next."""

    __slots__ = ("priority", "turn", "waiting")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        self.turn: i64 = 0
        self.waiting: list[Consumer] = []


@final
class Capacity:
    """The share of time in which the next message could go out at once, between two samples. In the
    rest of the time a message waited, and all consumers were busy."""

    __slots__ = ("_busy_s", "_busy_since", "_sampled_at", "share")

    def __init__(self, turn: Turn) -> None:
        self.share = 1.0
        self._busy_s = 0.0
        # -1 while a consumer has room, or no message waits.
        self._busy_since = turn.now
        self._sampled_at = turn.sampled_at

    def end(self, now: float) -> None:
        """A consumer has room again."""
        if self._busy_since >= 0.0:
            self._busy_s += now - self._busy_since
            self._busy_since = -1.0

    def begin(self, now: float) -> None:
        """A message waits, and no consumer has room."""
        if self._busy_since < 0.0:
            self._busy_since = now

    def sample(self, now: float) -> None:
        """Tell the share of the time since the last sample from now on."""
        is_busy = self._busy_since >= 0.0
        self.end(now)
        if now > self._sampled_at:
            self.share = 1.0 - self._busy_s / (now - self._sampled_at)
            self._busy_s = 0.0
            self._sampled_at = now
        if is_busy:
            self.begin(now)


@final
class Consumers:
    """All consumers of one queue. With `single_active`, only the first of them is served. While the
    queue is paused, none is."""

    __slots__ = (
        "_capacity",
        "_groups",
        "_sole",
        "_waiting",
        "active",
        "all",
        "had_consumer",
        "had_direct_delivery",
        "is_paused",
        "single_active",
        "waiting_gets",
    )

    def __init__(self, single_active: bool, is_paused: bool = False) -> None:
        self.all: list[Consumer] = []
        self.single_active = single_active
        self.is_paused = is_paused
        self.active: Consumer | None = None
        # Those that wait for a message, and of these the ones that are served: all or none.
        self._waiting: list[Group] = []
        self._groups: list[Group] = [] if is_paused else self._waiting
        # The only one that waits, if there is but one: it need not be chosen for each message.
        self._sole: Consumer | None = None
        # None until all consumers are busy for the first time.
        self._capacity: Capacity | None = None
        # An auto-delete queue is deleted only after it has had a consumer.
        self.had_consumer = False
        # A published message went straight to a consumer since the queue was last served.
        self.had_direct_delivery = False
        # Requests for a single message that wait for the head of the queue to become available.
        self.waiting_gets: list[WaitingGet] = []

    def pause(self, is_paused: bool) -> None:
        """Serve nobody, or go on with the consumer whose turn it was."""
        self.is_paused = is_paused
        self._groups = [] if is_paused else self._waiting
        self._find_sole()

    def add(self, consumer: Consumer) -> None:
        """A new consumer; the first of a single-active queue becomes the active one."""
        self.all.append(consumer)
        if self.active is None:
            self.active = consumer
        self.enter(consumer)

    def remove(self, consumer: Consumer) -> None:
        """The consumer was cancelled; the next active one has the highest priority, then has waited
        longest."""
        self.all.remove(consumer)
        self._leave(consumer)
        # Its outstanding messages may still be settled: that must not bring it back.
        consumer.blocked = False
        if self.active is consumer:
            self.active = None
            for candidate in self.all:
                if self.active is None or candidate.priority > self.active.priority:
                    self.active = candidate

    def can_any_take(self) -> bool:
        """Whether a consumer may be waiting: none is that was found to be blocked."""
        if self.single_active:
            return self.active is not None and not self.active.blocked and not self.is_paused
        return bool(self._groups)

    def room(self, wanted: i64) -> i64:
        """How many of so many messages consumers can take now."""
        if self.single_active:
            active = self.active
            if active is None or active.blocked or self.is_paused:
                return 0
            return min(wanted, active.room())
        room: i64 = 0
        for group in self._groups:
            for consumer in group.waiting:
                room += consumer.room()
                if room >= wanted:
                    return wanted
        return room

    def are_busy(self, turn: Turn) -> None:
        """A message waits, and `first` found nobody for it."""
        if self._capacity is not None:
            self._capacity.begin(turn.now)
        elif self.all:
            self._capacity = Capacity(turn)

    def sample(self, now: float) -> None:
        """Begin the next period of `capacity`."""
        if self._capacity is not None:
            self._capacity.sample(now)

    def capacity(self) -> float:
        """The share of time, of late, in which the next message could go out at once."""
        if not self.all or self.is_paused:
            return 0.0
        return 1.0 if self._capacity is None else self._capacity.share

    def has_exclusive(self) -> bool:
        """Whether the queue's only consumer asked for exclusive use."""
        return bool(self.all) and self.all[0].exclusive

    def first(self) -> Consumer | None:
        """Whose turn it is; None if nobody can take a message. Who cannot leaves the group."""
        sole = self._sole
        if sole is not None and sole.can_take():
            return sole
        if self.single_active:
            active = self.active
            if active is None or active.blocked or self.is_paused:
                return None
            if active.can_take():
                return active
            self._block(active)
            return None
        while self._groups:
            group = self._groups[0]
            if group.turn >= len(group.waiting):
                group.turn = 0
            consumer = group.waiting[group.turn]
            if consumer.can_take():
                return consumer
            # A group in which all are blocked leaves, and the next one stands in its place.
            self._block(consumer)
        return None

    def pass_turn(self) -> None:
        """The `first` one gets a message: it is another's turn."""
        if self._sole is None and not self.single_active:
            self._groups[0].turn += 1

    def enter(self, consumer: Consumer) -> None:
        """Join the group of this consumer's priority, behind all who are in it."""
        if self._capacity is not None:
            self._capacity.end(consumer.queue.turn.now)
        self._join(consumer)
        self._find_sole()

    def _join(self, consumer: Consumer) -> None:
        position = 0
        for group in self._waiting:
            if group.priority == consumer.priority:
                # Behind all, in a circle, is before whose turn it is.
                group.waiting.insert(group.turn, consumer)
                group.turn += 1
                return
            if group.priority < consumer.priority:
                break
            position += 1
        group = Group(consumer.priority)
        group.waiting.append(consumer)
        self._waiting.insert(position, group)

    def _block(self, consumer: Consumer) -> None:
        consumer.blocked = True
        consumer.became_blocked()
        self._leave(consumer)

    def _leave(self, consumer: Consumer) -> None:
        for group in self._waiting:
            if group.priority != consumer.priority:
                continue
            if consumer in group.waiting:
                place = group.waiting.index(consumer)
                del group.waiting[place]
                if place < group.turn:
                    group.turn -= 1
                if not group.waiting:
                    self._waiting.remove(group)
            self._find_sole()
            return

    def _find_sole(self) -> None:
        self._sole = None
        if len(self._groups) == 1 and len(self._groups[0].waiting) == 1 and not self.single_active:
            self._sole = self._groups[0].waiting[0]


def consumer_tag_of(consumer: Consumer) -> str:
    """The sort key of consumers that are told of something one after the other."""
    return consumer.tag
