"""The model of channels: consumers, prefetch limits, unacknowledged messages and transactions."""

from dataclasses import dataclass, field
from itertools import groupby

from tests.model.queue import Message, Queue
from tests.model.rules import UNLIMITED

# The outcomes of a delivery: the two that end it, and the two kinds of return.
ACK, REJECT, FAILED, RETURNED = "ack", "reject", "failed", "returned"


@dataclass(eq=False)
class Consumer:
    """A consumer."""

    channel: "Channel" = field(repr=False)
    queue: Queue = field(repr=False)
    tag: str
    no_ack: bool
    priority: int
    prefetch: int

    def room(self):
        """How many more messages its own limit and that of its channel allow."""
        held = self.channel.held()
        own = shared = UNLIMITED
        if self.prefetch and not self.no_ack:
            own = self.prefetch - sum(delivery.consumer is self for delivery in held)
        if self.channel.limit:
            shared = self.channel.limit - sum(delivery.is_limited for delivery in held)
        return max(0, min(own, shared))


@dataclass(eq=False)
class Delivery:
    """A delivery that is not settled for good. `consumer` is None after basic.get."""

    tag: int
    queue: Queue
    message: Message
    consumer: Consumer | None
    is_limited: bool  # it counts for the limit of its channel
    at: float
    timeout: float  # the consumer timeout, if the same one has applied all the time


@dataclass
class Transaction:
    """The publishes, with the names of their queues, and the outcomes that wait for a commit."""

    publishes: list = field(default_factory=list)
    settles: list = field(default_factory=list)
    has_lost_input: bool = False

    def settle(self, deliveries, outcome):
        """Deliveries with the same outcome in a row are settled together, the oldest first."""
        if self.settles and self.settles[-1][1] == outcome:
            deliveries = sorted(self.settles.pop()[0] + deliveries, key=lambda each: each.tag)
        self.settles.append((deliveries, outcome))

    def stays_predictable(self, deliveries, outcome):
        """Whether this can be added. An ack makes room that consumers may use in the middle of a
        commit: before a later return, or before the ack for another consumer."""
        if outcome == ACK:
            earlier = self.settles[-1][0] if self.settles and self.settles[-1][1] == ACK else []
            return len({each.consumer for each in earlier + deliveries}) <= 1
        return outcome == REJECT or all(each in (REJECT, outcome) for _, each in self.settles)

    def returns_limited(self, queue):
        """Whether the commit returns a message to this queue that counts for the channel limit."""
        returned = [d for each, how in self.settles if how in (FAILED, RETURNED) for d in each]
        return any(each.queue is queue and each.is_limited for each in returned)

    def deliveries(self):
        """All deliveries that the commit will settle."""
        return [delivery for deliveries, _ in self.settles for delivery in deliveries]


@dataclass(eq=False, repr=False)
class Channel:
    """A channel."""

    broker: object = field(repr=False)
    connection: int
    number: int
    last_tag: int = 0
    unacked: dict[int, Delivery] = field(default_factory=dict)
    timed_out: list[int] = field(default_factory=list)  # tags that may still be settled
    consumers: dict[str, Consumer] = field(default_factory=dict)
    prefetch: int = 0  # of future consumers
    limit: int = 0  # of all consumers together
    transaction: Transaction | None = None
    confirms: list[bool] | None = None  # whether each publish was taken, in confirm mode

    def __repr__(self):
        return f"channel {self.connection}.{self.number}"

    def held(self):
        """All deliveries that are not settled for good."""
        return [
            *self.unacked.values(),
            *(self.transaction.deliveries() if self.transaction else []),
        ]

    def deliver(self, queue, message, consumer, no_ack):
        """A message goes out; its delivery tag."""
        queue.departed.append(message.content)
        self.last_tag += 1
        if no_ack:
            queue.remove(message)
        else:
            queue.hand_out(message)
            is_limited = bool(consumer and self.limit)
            times = self.broker.now, queue.rules.consumer_timeout
            delivery = Delivery(self.last_tag, queue, message, consumer, is_limited, *times)
            self.unacked[delivery.tag] = delivery
        return self.last_tag

    def set_limit(self, limit):
        """Limit all consumers together. A first limit counts everything that is out."""
        if not limit or not self.limit:
            for delivery in self.held():
                delivery.is_limited = bool(limit)
        self.limit = limit

    def _tags(self, tag, multiple):
        return range(1, (tag or self.last_tag) + 1) if multiple else [tag]

    def named(self, tag, multiple):
        """The unacknowledged deliveries that an ack names, the oldest first."""
        return [self.unacked[each] for each in self._tags(tag, multiple) if each in self.unacked]

    def settle(self, tag, multiple, outcome):
        """Settle deliveries now, or at the commit. It is too late for those that timed out."""
        deliveries = self.named(tag, multiple)
        for delivery in deliveries:
            del self.unacked[delivery.tag]
        late = [each for each in self.timed_out if each in self._tags(tag, multiple)]
        if self.transaction:
            self.transaction.has_lost_input |= bool(late) and outcome in (ACK, REJECT)
            self.transaction.settle(deliveries, outcome)
        else:
            self.timed_out = [each for each in self.timed_out if each not in late]
            self.finish(deliveries, outcome)

    def finish(self, deliveries, outcome):
        """Settle deliveries for good. One ack for several consumers of a queue takes effect in the
        order of their tags, and the queue delivers in between."""
        consumers = {delivery.consumer for delivery in deliveries}
        if len(consumers) > 1 or any(delivery.is_limited for delivery in deliveries):
            self.broker.room_comes_in_turns = True
        by_queue = sorted(deliveries, key=lambda each: id(each.queue))
        for queue, own in groupby(by_queue, key=lambda each: each.queue):
            tags = {each.message: each.consumer.tag if each.consumer else "" for each in own}
            if outcome in (FAILED, RETURNED):
                queue.take_back(list(tags), outcome)
                continue
            for message, tag in tags.items():
                if outcome == REJECT:
                    queue.die(message, "rejected")
                else:
                    queue.remove(message, is_late=tag != min(tags.values()))

    def give_back(self, deliveries, how):
        """Deliveries return at once, also in a transaction."""
        for delivery in deliveries:
            del self.unacked[delivery.tag]
        self.finish(deliveries, how)

    def commit(self):
        """Publish first, then settle."""
        transaction, self.transaction = self.transaction, Transaction()
        self.broker.room_comes_in_turns = bool(transaction.publishes and transaction.settles)
        for queue, contents in self.broker.arrivals_of(transaction).items():
            for content in contents:
                queue.append(content)
        for deliveries, outcome in transaction.settles:
            self.finish(deliveries, outcome)

    def roll_back(self):
        """Forget the publishes. Settled deliveries are unacknowledged again."""
        self.unacked = {each.tag: each for each in sorted(self.held(), key=lambda each: each.tag)}
        self.transaction = Transaction()
