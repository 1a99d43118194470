"""Consumer selection: round-robin, priorities, blocked consumers and single active consumer."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues import consumers
from amqbroker.queues.consumers import Consumer, Consumers
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.sessions.consumer import ChannelConsumer
from tests.support.factories import make_channel, make_queue
from tests.support.messages import Message
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel

NOBODY_ELSE_TWICE = 2


class Line:
    """The consumers of one queue, and who of them could take a message, told by the test.

    A consumer here has a prefetch of 1; `free` and `busy` set what it holds.
    """

    def __init__(self, single_active: bool = False) -> None:
        arguments: dict[str, object] = {"x-single-active-consumer": single_active}
        self.queue = make_queue(arguments=arguments)
        self.consumers: Consumers = self.queue.consumers
        self.channel = make_channel()
        self.there: list[Consumer] = []
        # How often each other consumer was served since this one could have been.
        self.passed: dict[str, dict[str, int]] = {}
        self.made = 0

    def add(self, priority: int) -> Consumer:
        """A new consumer, without messages."""
        tag = f"c{self.made}"
        self.made += 1
        consumer = ChannelConsumer(self.channel, self.queue, tag, False, False, priority, 1, {})
        self.consumers.add(consumer)
        self.there.append(consumer)
        self.passed[tag] = {}
        return consumer

    def remove(self, consumer: Consumer) -> None:
        """Cancel it; what it holds stays out."""
        self.consumers.remove(consumer)
        self.there.remove(consumer)
        del self.passed[consumer.tag]

    def busy(self, consumer: Consumer) -> None:
        """It holds all it may."""
        consumer.unacked = 1
        self.passed[consumer.tag] = {}

    def free(self, consumer: Consumer) -> None:
        """It settled what it held."""
        if consumer.unacked:
            consumer.unacked = 0
            consumer.unblock()
            self.passed[consumer.tag] = {}

    def serve(self) -> Consumer | None:
        """Ask whose turn it is, and check that nobody was passed over."""
        able = [consumer for consumer in self.there if consumer.unacked == 0]
        chosen = self.consumers.next_consumer()
        if chosen is None:
            assert able == [], [consumer.tag for consumer in able]
            return None
        self.consumers.rotate()
        assert chosen in able
        highest = max(consumer.priority for consumer in able)
        assert chosen.priority == highest
        self.passed[chosen.tag] = {}
        for consumer in able:
            if consumer.priority == highest and consumer is not chosen:
                passed = self.passed[consumer.tag]
                passed[chosen.tag] = passed.get(chosen.tag, 0) + 1
                assert passed[chosen.tag] <= NOBODY_ELSE_TWICE, (consumer.tag, chosen.tag)
        return chosen


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "remove", "busy", "free", "free", "serve", "serve", "use"]),
        st.integers(0, 5),
        st.integers(-1, 1),
    ),
    max_size=60,
)


@given(st.integers(1, 4), STEPS)
def test_the_highest_that_can_is_served_and_nobody_is_passed_over(
    count: int, steps: list[tuple[str, int, int]]
) -> None:
    """Whatever comes, goes, blocks and comes back in between."""
    line = Line()
    for _ in range(count):
        line.add(0)
    for action, number, priority in steps:
        chosen = line.there[number % len(line.there)] if line.there else None
        if action == "add":
            line.add(priority)
        elif action == "serve":
            line.serve()
        elif action == "use":
            served = line.serve()
            if served is not None:
                line.busy(served)
        elif chosen is not None:
            getattr(line, action)(chosen)
    for _ in range(2 * len(line.there)):
        line.serve()


@given(st.integers(1, 5), st.integers(0, 12))
def test_with_all_free_the_turn_goes_round(count: int, start: int) -> None:
    line = Line()
    for _ in range(count):
        line.add(0)
    for _ in range(start):
        line.serve()
    served = [line.serve() for _ in range(count)]
    assert sorted(c.tag for c in served if c) == sorted(c.tag for c in line.there)
    assert [line.serve() for _ in range(count)] == served


def test_a_lower_priority_is_served_only_while_every_higher_one_is_blocked() -> None:
    line = Line()
    low, high, middle = line.add(-5), line.add(7), line.add(1)
    assert line.serve() is high
    line.busy(high)
    assert line.serve() is middle
    line.busy(middle)
    assert line.serve() is low
    line.free(middle)
    assert line.serve() is middle
    line.free(high)
    assert line.serve() is high


def test_a_blocked_consumer_is_not_asked_again_until_it_is_free() -> None:
    line = Line()
    first, second = line.add(0), line.add(0)
    line.busy(first)
    assert [line.serve() for _ in range(3)] == [second] * 3
    assert first.blocked
    assert not second.blocked
    line.free(first)
    assert {line.serve(), line.serve()} == {first, second}


def test_a_blocked_consumer_that_was_cancelled_does_not_come_back() -> None:
    line = Line()
    consumer = line.add(0)
    line.busy(consumer)
    assert line.serve() is None
    line.consumers.remove(consumer)
    consumer.unacked = 0
    consumer.unblock()
    assert line.consumers.next_consumer() is None


SINGLE_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "remove", "busy", "free", "serve"]),
        st.integers(0, 4),
        st.integers(-1, 1),
    ),
    max_size=40,
)


@given(st.lists(st.integers(-1, 1), max_size=4), SINGLE_STEPS)
def test_single_active_one_consumer_stays_until_it_goes(
    priorities: list[int], steps: list[tuple[str, int, int]]
) -> None:
    """Then the highest priority follows, the longest waiting among equals."""
    line = Line(single_active=True)
    added = [line.add(priority) for priority in priorities]
    active: Consumer | None = added[0] if added else None
    for action, number, priority in steps:
        chosen = line.there[number % len(line.there)] if line.there else None
        if action == "add":
            newest = line.add(priority)
            active = active or newest
        elif action == "serve":
            wanted = active if active is not None and active.unacked == 0 else None
            assert line.consumers.next_consumer() is wanted
        elif chosen is not None:
            getattr(line, action)(chosen)
            if action == "remove" and chosen is active:
                # max gives the first of equals.
                active = max(line.there, key=lambda c: c.priority, default=None)
        assert line.consumers.active_consumer is active


def test_two_consumers_alternate_across_the_limit_of_a_turn(node: MemoryNode, ch: Channel) -> None:
    """Whose turn it is outlives the turn of the broker."""
    ch.declare_queue("q")
    tags = [ch.consume("q", tag, no_ack=True) for tag in ("a", "b")]
    node.paused = True
    for _ in range(9_000):
        ch.publish(b"", key="q")
    node.paused = False
    served = [item.method.consumer_tag for item in items(ch) if isinstance(item, Message)]  # type: ignore[attr-defined]
    assert served == tags * 4_500


class Guest(Consumer):
    """Takes messages without a channel, as a link to another node may."""

    def __init__(self, queue: Queue, prefetch: int) -> None:
        super().__init__(queue, "guest", False, False, 0, prefetch, {})
        self.taken: list[QueueEntry] = []
        self.told: list[str] = []

    def can_take(self) -> bool:
        return self.unacked < self.prefetch

    def must_defer_delivery(self, publisher: object) -> bool:
        return False

    def send(self, entry: QueueEntry) -> None:
        self.taken.append(entry)
        self.unacked += 1
        self.queue.unacked_count += 1

    def became_blocked(self) -> None:
        self.told.append("blocked")

    def rules_changed(self) -> None:
        self.told.append("other rules")

    def queue_deleted(self) -> None:
        self.told.append("no queue")
        self.queue.consumers.remove(self)

    def give_back(self) -> None:
        """Its oldest message returns to the queue."""
        self.unacked -= 1
        self.queue.unacked_count -= 1
        self.queue.requeue([self.taken.pop(0)], False)
        self.unblock()


@pytest.mark.skipif(
    not consumers.__file__.endswith(".py"), reason="a compiled class has no interpreted subclasses"
)
def test_a_queue_needs_no_channel_to_serve_somebody(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    node.is_unfinished = True
    queue = node.queue("q")
    guest = Guest(queue, 2)
    queue.consumers.add(guest)
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    assert [entry.message.body for entry in guest.taken] == [b"1", b"2"]
    assert guest.told == ["blocked"]
    assert (queue.ready_count(), queue.unacked_count) == (1, 2)
    guest.give_back()
    node.run()
    assert [entry.message.body for entry in guest.taken] == [b"2", b"1"]
    node.broker.change_rules(node.vhost(), queue, queue.rules)
    ch.delete_queue("q")
    assert guest.told == ["blocked", "blocked", "other rules", "no queue"]
