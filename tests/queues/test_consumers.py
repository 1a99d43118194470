"""Consumer selection: round-robin, priorities, blocked consumers and single active consumer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp import commands
from pamqp.commands import Basic

from amqbroker.queues import consumers
from amqbroker.queues.consumers import Consumer, Consumers
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.unacked import Holder
from amqbroker.sessions.consume.consumer import ChannelConsumer
from tests.support.factories import make_channel, make_queue
from tests.support.messages import Message
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel

OVERTAKES_MAX = 2


class ConsumerModel:
    """A queue's consumers, with a model of which ones can take a message.

    Each consumer has a prefetch of 1. `busy` and `free` set its unacked count.
    """

    def __init__(self, single_active: bool = False) -> None:
        arguments: dict[str, object] = {"x-single-active-consumer": single_active}
        self.queue = make_queue(arguments=arguments)
        self.consumers: Consumers = self.queue.consumers
        self.channel = make_channel()
        self.registered: list[Consumer] = []
        # For each ready consumer, how often every other consumer was served ahead of it.
        self.overtakes: dict[str, dict[str, int]] = {}
        self.created_count = 0

    def add(self, priority: int) -> Consumer:
        """Add a consumer with no unacked messages."""
        tag = f"c{self.created_count}"
        self.created_count += 1
        consumer = ChannelConsumer(self.channel, self.queue, tag, False, False, priority, 1, {})
        self.consumers.add(consumer)
        self.registered.append(consumer)
        self.overtakes[tag] = {}
        return consumer

    def remove(self, consumer: Consumer) -> None:
        """Cancel a consumer without requeuing its messages."""
        self.consumers.remove(consumer)
        self.registered.remove(consumer)
        del self.overtakes[consumer.tag]

    def busy(self, consumer: Consumer) -> None:
        """Put a consumer at its prefetch limit."""
        consumer.unacked = 1
        self.overtakes[consumer.tag] = {}

    def free(self, consumer: Consumer) -> None:
        """Acknowledge a consumer's message."""
        if consumer.unacked:
            consumer.unacked = 0
            consumer.unblock()
            self.overtakes[consumer.tag] = {}

    def serve(self) -> Consumer | None:
        """Select the next consumer, and check that no consumer is starved."""
        able = [consumer for consumer in self.registered if consumer.unacked == 0]
        chosen = self.consumers.next_consumer()
        if chosen is None:
            assert able == [], [consumer.tag for consumer in able]
            return None
        self.consumers.rotate()
        assert chosen in able
        highest = max(consumer.priority for consumer in able)
        assert chosen.priority == highest
        self.overtakes[chosen.tag] = {}
        for consumer in able:
            if consumer.priority == highest and consumer is not chosen:
                passed = self.overtakes[consumer.tag]
                passed[chosen.tag] = passed.get(chosen.tag, 0) + 1
                assert passed[chosen.tag] <= OVERTAKES_MAX, (consumer.tag, chosen.tag)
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
def test_the_highest_priority_ready_consumer_is_served_and_none_starves(
    count: int, steps: list[tuple[str, int, int]]
) -> None:
    """Consumers are added, cancelled, blocked and unblocked at random."""
    model = ConsumerModel()
    for _ in range(count):
        model.add(0)
    for action, number, priority in steps:
        chosen = model.registered[number % len(model.registered)] if model.registered else None
        if action == "add":
            model.add(priority)
        elif action == "serve":
            model.serve()
        elif action == "use":
            served = model.serve()
            if served is not None:
                model.busy(served)
        elif chosen is not None:
            getattr(model, action)(chosen)
    for _ in range(2 * len(model.registered)):
        model.serve()


@given(st.integers(1, 5), st.integers(0, 12))
def test_ready_consumers_are_served_round_robin(count: int, start: int) -> None:
    model = ConsumerModel()
    for _ in range(count):
        model.add(0)
    for _ in range(start):
        model.serve()
    served = [model.serve() for _ in range(count)]
    assert sorted(c.tag for c in served if c) == sorted(c.tag for c in model.registered)
    assert [model.serve() for _ in range(count)] == served


def test_a_lower_priority_is_served_only_while_every_higher_one_is_blocked() -> None:
    model = ConsumerModel()
    low, high, middle = model.add(-5), model.add(7), model.add(1)
    assert model.serve() is high
    model.busy(high)
    assert model.serve() is middle
    model.busy(middle)
    assert model.serve() is low
    model.free(middle)
    assert model.serve() is middle
    model.free(high)
    assert model.serve() is high


def test_a_blocked_consumer_is_skipped_until_it_is_unblocked() -> None:
    model = ConsumerModel()
    first, second = model.add(0), model.add(0)
    model.busy(first)
    assert [model.serve() for _ in range(3)] == [second] * 3
    assert first.blocked
    assert not second.blocked
    model.free(first)
    assert {model.serve(), model.serve()} == {first, second}


def test_a_cancelled_consumer_is_not_selected_after_it_is_unblocked() -> None:
    model = ConsumerModel()
    consumer = model.add(0)
    model.busy(consumer)
    assert model.serve() is None
    model.consumers.remove(consumer)
    consumer.unacked = 0
    consumer.unblock()
    assert model.consumers.next_consumer() is None


SINGLE_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "remove", "busy", "free", "serve"]),
        st.integers(0, 4),
        st.integers(-1, 1),
    ),
    max_size=40,
)


@given(st.lists(st.integers(-1, 1), max_size=4), SINGLE_STEPS)
def test_the_single_active_consumer_stays_active_until_cancelled(
    priorities: list[int], steps: list[tuple[str, int, int]]
) -> None:
    """Its successor has the highest priority. Ties go to the oldest consumer."""
    model = ConsumerModel(single_active=True)
    added = [model.add(priority) for priority in priorities]
    active: Consumer | None = added[0] if added else None
    for action, number, priority in steps:
        chosen = model.registered[number % len(model.registered)] if model.registered else None
        if action == "add":
            newest = model.add(priority)
            active = active or newest
        elif action == "serve":
            wanted = active if active is not None and active.unacked == 0 else None
            assert model.consumers.next_consumer() is wanted
        elif chosen is not None:
            getattr(model, action)(chosen)
            if action == "remove" and chosen is active:
                # `max` returns the first of equal items.
                active = max(model.registered, key=lambda c: c.priority, default=None)
        assert model.consumers.active_consumer is active


@pytest.mark.long
def test_round_robin_order_is_kept_across_turns(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    tags = [ch.consume("q", tag, no_ack=True) for tag in ("a", "b")]
    node.paused = True
    for _ in range(9_000):
        ch.publish(b"", key="q")
    node.paused = False
    served = [item.method.consumer_tag for item in items(ch) if isinstance(item, Message)]
    assert served == tags * 4_500


class ChannellessConsumer(Consumer):
    """A consumer that takes messages without a channel."""

    def __init__(self, queue: Queue, prefetch: int) -> None:
        super().__init__(queue, "guest", False, False, 0, prefetch, {})
        self.taken: list[QueueEntry] = []
        self.events: list[str] = []

    def can_take(self) -> bool:
        return self.unacked < self.prefetch

    def must_defer_delivery(self, publisher: object) -> bool:
        return False

    def send(self, entry: QueueEntry) -> None:
        self.taken.append(entry)
        self.unacked += 1
        self.queue.unacked_count += 1

    def became_blocked(self) -> None:
        self.events.append("blocked")

    def rules_changed(self) -> None:
        self.events.append("other rules")

    def queue_deleted(self) -> None:
        self.events.append("no queue")
        self.queue.consumers.remove(self)

    def requeue_oldest(self) -> None:
        """Requeue the oldest unacked message."""
        self.unacked -= 1
        self.queue.unacked_count -= 1
        self.queue.requeue([self.taken.pop(0)], False)
        self.unblock()


# A compiled class has no interpreted subclasses.
@pytest.mark.interpreted
def test_a_queue_delivers_to_a_consumer_without_a_channel(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    node.is_unfinished = True
    queue = node.queue("q")
    guest = ChannellessConsumer(queue, 2)
    queue.consumers.add(guest)

    class Taken(Holder):
        def held_entries(self) -> list[QueueEntry]:
            return guest.taken

    queue.context.holders.add(Taken())
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    assert [entry.message.body for entry in guest.taken] == [b"1", b"2"]
    assert guest.events == ["blocked"]
    assert (queue.ready_count(), queue.unacked_count) == (1, 2)
    guest.requeue_oldest()
    node.run()
    assert [entry.message.body for entry in guest.taken] == [b"2", b"1"]
    node.broker.change_rules(node.vhost(), queue, queue.rules)
    ch.delete_queue("q")
    assert guest.events == ["blocked", "blocked", "other rules", "no queue"]


def test_a_deleted_queue_cancels_its_consumers_in_tag_order_without_searching(
    monkeypatch: pytest.MonkeyPatch, node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    for tag in "cadb":
        ch.send(Basic.Consume(queue="q", consumer_tag=tag, nowait=True))
    monkeypatch.setattr(consumers, "bisect_left", None)
    node.channel().send(commands.Queue.Delete(queue="q", nowait=True))
    assert [ch.expect(Basic.Cancel).consumer_tag for _ in range(4)] == list("abcd")
