"""Dead letters are routed in batches, without recursion, and are always in at least one queue."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from pamqp.common import FieldTable, FieldValue

from amqbroker.config.model import DeadLetters
from amqbroker.message import SETTLED, WRITTEN
from amqbroker.queues.discard import (
    DEAD_LETTERS_PER_TURN,
    NODE_UNROUTED_MAX,
    PENDING_DEAD_LETTER_BYTES_MAX,
    PENDING_DEAD_LETTERS_MAX,
)
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def to(key: str | None, exchange: str = "") -> FieldTable:
    """Arguments of a queue that dead-letters."""
    arguments: FieldTable = {"x-dead-letter-exchange": exchange}
    if key is not None:
        arguments["x-dead-letter-routing-key"] = key
    return arguments


def warnings(node: MemoryNode) -> list[str]:
    """What the log says of dead letters."""
    return [line for line in node.log_lines if "dead letters" in line]


def reject_all(ch: Channel, queue: str, count: int) -> None:
    """Reject the first messages of a queue, all at once."""
    tag = 0
    for _ in range(count):
        tag = ch.must_get(queue).tag
    ch.nack(tag, multiple=True, requeue=False)


def test_a_fanout_of_a_thousand_queues(node: MemoryNode, ch: Channel) -> None:
    ch.declare_exchange("dlx", "fanout")
    for number in range(1000):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "dlx")
    ch.declare_queue("q", arguments=to(None, "dlx"))
    ch.fill("q", b"1", b"2")
    reject_all(ch, "q", 2)
    for number in range(1000):
        entries = node.queue(f"q{number}").line.ready.entries()
        assert [entry.message.body for entry in entries] == [b"1", b"2"]


def test_a_turn_sends_on_a_slice(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=to("dead"))
    count = DEAD_LETTERS_PER_TURN + 10
    ch.fill("q", *[b"%d" % number for number in range(count)])
    tag = 0
    for _ in range(count):
        tag = ch.must_get("q").tag
    node.paused = True
    ch.nack(tag, multiple=True, requeue=False)
    node.hand_over()
    node.node.end_turn(node.now)
    assert node.queue("dead").ready_count() == DEAD_LETTERS_PER_TURN
    assert node.node.has_work()
    node.node.end_turn(node.now)
    assert node.queue("dead").ready_count() == count
    node.paused = False
    bodies = ch.get_bodies("dead")
    assert bodies == [b"%d" % number for number in range(count)]


def test_a_letter_to_many_queues_counts_as_many(node: MemoryNode, ch: Channel) -> None:
    ch.declare_exchange("dlx", "fanout")
    for number in range(4):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "dlx")
    ch.declare_queue("q", arguments=to(None, "dlx"))
    ch.fill("q", *[b"m"] * DEAD_LETTERS_PER_TURN)
    tag = 0
    for _ in range(DEAD_LETTERS_PER_TURN):
        tag = ch.must_get("q").tag
    node.paused = True
    ch.nack(tag, multiple=True, requeue=False)
    node.hand_over()
    node.node.end_turn(node.now)
    assert node.queue("q3").ready_count() == DEAD_LETTERS_PER_TURN // 4
    node.paused = False
    node.run()
    assert node.queue("q3").ready_count() == DEAD_LETTERS_PER_TURN


@pytest.mark.parametrize("limit", ["letters", "bytes"])
def test_letters_wait_for_a_slow_disk(node: MemoryNode, ch: Channel, limit: str) -> None:
    """What has died is not piled up in memory while the disk is busy, and nobody asks for turns in
    which nothing could be done."""
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments={**to("dead"), "x-message-ttl": 100})
    count = 4 * NODE_UNROUTED_MAX
    size = 1 if limit == "letters" else 100
    ch.fill("q", *[b"%0*d" % (size, number) for number in range(count)], properties=PERSISTENT)
    broker = node.broker
    if limit == "letters":
        broker.dead_letters.unsynced_max = 1000
    node.paused = True
    node.now += 1.0
    node.node.fire_timers(node.now)
    # No batch is taken: the disk does nothing.
    node.settle()
    sent = node.queue("dead").ready_count()
    assert 1000 <= sent < count // 2
    assert broker.dead_letters.must_wait_for_disk()
    assert broker.turn.discarded_count <= NODE_UNROUTED_MAX
    assert node.queue("q").ready_count() == count - sent - broker.turn.discarded_count
    node.paused = False
    node.run()
    assert ch.get_bodies("dead") == [b"%0*d" % (size, number) for number in range(count)]
    assert node.queue("q").ready_count() == 0
    assert broker.dead_letters.entries() == []


def test_a_consumer_cannot_reject_without_end(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments=to("dead"))
    ch.fill("q", *[b"%d" % number for number in range(100)], properties=PERSISTENT)
    broker = node.broker
    broker.dead_letters.unsynced_max = 0
    broker.turn.unrouted_max = 10
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("q")
    for number in range(10):
        consumer.nack(consumer.expect_delivery(b"%d" % number).tag, requeue=False)
    consumer.expect_nothing()
    # A get still finds what is there.
    assert ch.must_get("q").body == b"10"
    broker.dead_letters.unsynced_max = 100
    node.run()
    consumer.expect_delivery(b"11")


def test_queues_discard_in_turns(node: MemoryNode, ch: Channel) -> None:
    """One that has much to discard does not keep another one from it."""
    ch.declare_queue("dead")
    for name in ("a", "b"):
        ch.declare_queue(name, arguments={**to("dead"), "x-message-ttl": 100})
        ch.fill(name, *[b"m"] * 4 * NODE_UNROUTED_MAX)
    node.now += 1.0
    node.node.fire_timers(node.now)
    for _ in range(10):
        node.node.end_turn(node.now)
    left = [int(node.queue(name).ready_count()) for name in ("a", "b")]
    assert abs(left[0] - left[1]) <= NODE_UNROUTED_MAX
    assert max(left) < 4 * NODE_UNROUTED_MAX


def test_what_new_messages_push_out_goes_at_once(node: MemoryNode, ch: Channel) -> None:
    """However much is discarded; but then publishers wait until dead letters have caught up."""
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments={**to("dead"), "x-max-length": 1})
    count = NODE_UNROUTED_MAX + DEAD_LETTERS_PER_TURN + 1
    node.broker.turn.work_max = 100 * count
    node.paused = True
    for number in range(count):
        ch.publish(b"%d" % number, key="q")
    node.hand_over()
    node.node.end_turn(node.now)
    client = node.core_client(ch.peer)
    assert node.queue("q").ready_count() == 1
    assert client.must_pause()
    node.node.end_turn(node.now)
    assert not client.must_pause()
    node.paused = False
    node.run()
    assert node.queue("dead").ready_count() == count - 1


def test_what_is_said_is_said_once(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments=to(None, "gone"))
    ch.fill("q", b"1", b"2", b"3")
    reject_all(ch, "q", 2)
    reject_all(ch, "q", 1)
    assert [line for line in node.log_lines if "dead letter" in line] == [
        "queue 'q' in vhost '/' dropped 1 dead letter, because exchange 'gone' is missing or "
        "routes to no queue. Bind a queue. To keep such dead letters, use at-least-once with "
        "overflow reject-publish"
    ]


def test_a_cycle_is_said_once(node: MemoryNode, ch: Channel) -> None:
    for name, other in (("a", "b"), ("b", "a")):
        ch.declare_queue(name, arguments={**to(other), "x-delivery-limit": 0})
    for _ in range(2):
        ch.fill("a", b"m")
        ch.nack(ch.must_get("a").tag)
        ch.nack(ch.must_get("b").tag)
        assert node.queue("a").ready_count() == 0
    assert warnings(node) == [
        "dead letters of queue 'b' in vhost '/' are not sent to queue 'a', because they would form "
        "a cycle and no consumer rejected them (most recent first: a, b, a). Change the "
        "dead-letter exchange of one of these queues. If clients republish messages with their "
        "x-death header, set dead_letters.published_history to ignored"
    ]


def test_a_queue_that_is_deleted_meanwhile_still_sends_on(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("dead")
    ch.declare_queue("q", durable=True, arguments=to("dead"))
    ch.fill("q", b"1", properties=PERSISTENT)
    tag = ch.must_get("q").tag
    node.paused = True
    ch.nack(tag, requeue=False)
    node.hand_over()
    broker = node.broker
    broker.delete_queue(node.vhost(), node.queue("q"))
    node.paused = False
    node.run()
    assert ch.get_bodies("dead") == [b"1"]
    assert broker.memory_bytes == 0


def test_an_entry_leaves_once_its_letter_is_on_disk(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments=to("dead"))
    ch.fill("q", b"1", properties=PERSISTENT)
    entry = node.queue("q").line.ready.entries()[0]
    tag = ch.must_get("q").tag
    node.paused = True
    ch.nack(tag, requeue=False)
    node.settle()
    broker = node.broker
    assert entry.state == WRITTEN
    assert broker.dead_letters.entries() == [entry]
    node.paused = False
    node.run()
    assert entry.state == SETTLED
    assert broker.dead_letters.entries() == []


@pytest.mark.parametrize("clean", [True, False])
def test_dead_letters_outlive_a_restart(node: MemoryNode, ch: Channel, clean: bool) -> None:
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments=to("dead"))
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    reject_all(ch, "q", 1)
    node.advance(0.1)
    node.restart(clean=clean)
    ch = node.channel()
    message = ch.must_get("dead", no_ack=True)
    assert message.body == b"1"
    assert message.headers["x-first-death-reason"] == "rejected"
    assert ch.get_bodies("dead") == []
    assert ch.get_bodies("q") == [b"2"]


def test_a_dead_letter_of_a_restart_goes_on_with_its_history(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True, arguments=to("q"))
    ch.fill("q", b"1", properties=PERSISTENT)
    reject_all(ch, "q", 1)
    node.restart(clean=True)
    ch = node.channel()
    reject_all(ch, "q", 1)
    deaths = ch.must_get("q").headers["x-death"]
    assert isinstance(deaths, list)
    assert deaths[0]["count"] == 2  # type: ignore[index,call-overload]


# Full queues.


def narrow(node: MemoryNode, ch: Channel, **others: FieldValue) -> None:
    """A queue whose dead letters go to one that is full with a single message."""
    ch.declare_queue(
        "dead", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"}
    )
    arguments = to("dead")
    arguments.update({"x-" + name.replace("_", "-"): value for name, value in others.items()})
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.fill("dead", b"first", properties=PERSISTENT)


def test_a_letter_goes_on_as_soon_as_its_queue_has_room(node: MemoryNode, ch: Channel) -> None:
    """A consumer that takes one message after the other gets them all, without a timer."""
    narrow(node, ch)
    ch.fill("q", *[b"%d" % number for number in range(5)], properties=PERSISTENT)
    reject_all(ch, "q", 5)
    assert len(node.broker.dead_letters.entries()) == 5
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("dead", "t")
    for body in (b"first", b"0", b"1", b"2", b"3", b"4"):
        consumer.ack(consumer.expect_delivery(body).tag)
    assert node.broker.dead_letters.entries() == []
    assert node.broker.memory_bytes == 0
    assert len(warnings(node)) == 1


@pytest.mark.parametrize("clean", [True, False])
def test_what_is_refused_is_in_its_old_queue_after_a_restart(
    node: MemoryNode, ch: Channel, clean: bool
) -> None:
    narrow(node, ch)
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    reject_all(ch, "q", 2)
    node.advance(5)
    node.restart(clean=clean)
    ch = node.channel()
    for body in (b"1", b"2"):
        message = ch.must_get("q")
        assert message.body == body
        assert message.redelivered
    assert ch.get_bodies("dead") == [b"first"]


def holds_back(node: MemoryNode) -> bool:
    """Whether the queue has too much on its hands."""
    return node.queue("q").is_suspended


@pytest.mark.parametrize(
    ("count", "size"), [(3, PENDING_DEAD_LETTER_BYTES_MAX), (PENDING_DEAD_LETTERS_MAX, 4_000)]
)
def test_with_too_much_refused_a_queue_holds_back(
    node: MemoryNode, ch: Channel, count: int, size: int
) -> None:
    dead_letters = node.broker.dead_letters
    dead_letters.blocked_max, dead_letters.blocked_bytes_max = count, size
    narrow(node, ch, message_ttl=5_000)
    ch.fill("q", *[bytes(1000)] * 3, b"4", b"5", properties=PERSISTENT)
    reject_all(ch, "q", 3)
    queue = node.queue("q")
    assert holds_back(node)
    # Neither consumers nor time take anything from it.
    assert ch.get("q") is None
    consumer = node.channel()
    consumer.consume("q")
    node.advance(6)
    consumer.expect_nothing()
    assert queue.ready_count() == 2
    # With room for one of them it goes on: the others expire, and wait in their turn.
    assert ch.must_get("dead", no_ack=True).body == b"first"
    node.advance(1.1)
    assert queue.ready_count() == 0
    assert len(ch.get_bodies("dead")) == 5
    assert not holds_back(node)
    assert not queue.ensure_dead_letters().is_blocked_limit_reached(1, 1)
    assert node.broker.memory_bytes == 0


def test_a_full_queue_that_is_deleted_lets_go(node: MemoryNode, ch: Channel) -> None:
    narrow(node, ch)
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    reject_all(ch, "q", 2)
    ch.delete_queue("dead")
    node.advance(1.1)
    broker = node.broker
    assert broker.dead_letters.entries() == []
    assert node.node.next_deadline() is None
    assert broker.memory_bytes == 0


def test_a_letter_for_two_full_queues_leaves_with_the_last(node: MemoryNode, ch: Channel) -> None:
    ch.declare_exchange("dlx", "fanout")
    for name in ("a", "b", "c"):
        full: FieldTable = {"x-max-length": 1, "x-overflow": "reject-publish"}
        ch.declare_queue(name, durable=True, arguments={} if name == "c" else full)
        ch.bind(name, "dlx")
    for name in ("a", "b"):
        ch.fill(name, b"first")
    ch.declare_queue("q", durable=True, arguments=to(None, "dlx"))
    ch.fill("q", b"1", properties=PERSISTENT)
    entry = node.queue("q").line.ready.entries()[0]
    reject_all(ch, "q", 1)
    assert ch.get_bodies("c") == [b"1"]
    for name in ("a", "b"):
        assert entry.state == WRITTEN
        assert ch.get_bodies(name) == [b"first", b"1"]
    assert entry.state == SETTLED


def test_a_letter_that_is_turned_away_twice(node: MemoryNode, ch: Channel) -> None:
    """Full queues that send on what they refuse: the old queue keeps it until it is somewhere."""
    for name, target in (("a", "b"), ("b", "dead")):
        arguments = {**to(target), "x-max-length": 1, "x-overflow": "reject-publish-dlx"}
        ch.declare_queue(name, durable=True, arguments=arguments)
        ch.fill(name, b"first")
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments=to("a"))
    ch.fill("q", b"1", properties=PERSISTENT)
    entry = node.queue("q").line.ready.entries()[0]
    tag = ch.must_get("q").tag
    node.paused = True
    ch.reject(tag, requeue=False)
    node.settle()
    assert entry.state == WRITTEN
    node.paused = False
    node.run()
    assert entry.state == SETTLED
    deaths = ch.must_get("dead").headers["x-death"]
    assert isinstance(deaths, list)
    assert [death["queue"] for death in deaths] == ["b", "a", "q"]  # type: ignore[index,call-overload]


def test_a_chain_of_a_thousand_queues(node: MemoryNode, ch: Channel) -> None:
    """Each is too short for its message: more dead letters than one turn sends on, and no stack."""
    length = 1000
    for number in range(length):
        ch.declare_queue(f"q{number}", arguments={**to(f"q{number + 1}"), "x-max-length": 0})
    ch.declare_queue(f"q{length}")
    ch.publish(b"m", key="q0")
    message = ch.must_get(f"q{length}")
    deaths = message.headers["x-death"]
    assert isinstance(deaths, list)
    assert len(deaths) == length


def test_rejecting_what_was_in_a_queue_that_is_gone_does_nothing(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=to("dead"))
    ch.fill("q", b"1")
    tag = ch.must_get("q").tag
    ch.delete_queue("q")
    ch.reject(tag, requeue=False)
    node.run()
    assert ch.get_bodies("dead") == []
    assert node.broker.memory_bytes == 0


def test_the_history_of_a_publisher_can_be_ignored(node: MemoryNode, ch: Channel) -> None:
    broker = node.broker
    history = DeadLetters(published_history="ignored")
    broker.config = replace(broker.config, dead_letters=history)
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=to("dead"))
    ch.fill("q", b"1")
    reject_all(ch, "q", 1)
    ch.fill("q", b"2", properties=ch.must_get("dead").properties)
    reject_all(ch, "q", 1)
    assert ch.must_get("dead").headers["x-death"][0]["count"] == 1
