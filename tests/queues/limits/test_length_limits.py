"""Length limits with paging, restarts and rule changes. tests/semantics covers what clients see."""

import pytest
from pamqp.commands import Basic, Tx
from pamqp.commands import Channel as ChannelMethods

from amqbroker.exchanges.base import Table
from amqbroker.queues.limits.pruner import DROPS_PER_TURN
from amqbroker.queues.rules.effective import Rules
from tests.queues.limits.expiry import lives, ready
from tests.support import wire
from tests.support.end_checks import check_end
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import PagingNode, count_reads


def on_disk(
    count: int, arguments: Table | None = None, size: int = 1, *, durable: bool = True
) -> tuple[MemoryNode, Channel]:
    """Return a paged-out queue of persistent messages, three per segment."""
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=durable, arguments=arguments)
    ch.fill("q", *[b"%0*d" % (size, number) for number in range(count)], properties=PERSISTENT)
    return node, ch


def set_rules(node: MemoryNode, rules: Rules) -> None:
    """Replace the rules of the queue `q`."""
    node.queue("q").set_rules(rules)
    node.run()


def test_ready_bytes_include_the_bodies_of_paged_out_messages() -> None:
    node, ch = on_disk(10, size=4)
    queue = node.queue("q")
    assert queue.line.ready.on_disk_count > 0
    assert queue.ready_bytes() == 40
    out = [ch.must_get("q").tag for _ in range(3)]
    assert queue.ready_bytes() == 28
    ch.nack(out[1])
    ch.ack(out[0])
    ch.sync("q")
    assert queue.ready_bytes() == 32
    node.advance(0.1)
    node.restart(clean=False)
    assert node.queue("q").ready_bytes() == 36
    ch = node.channel()
    assert len(ch.get_bodies("q")) == 9
    assert node.queue("q").ready_bytes() == 0


def test_a_purge_resets_ready_bytes_to_zero() -> None:
    node, ch = on_disk(10)
    ch.must_get("q")
    ch.purge("q")
    assert node.queue("q").ready_bytes() == 0


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_lowering_a_length_limit_drops_the_excess_immediately(
    node: MemoryNode, ch: Channel, limit: str
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3", b"4")
    set_rules(node, Rules({limit: 2}))
    assert ready(ch) == 2
    set_rules(node, Rules({limit: 10}))
    ch.fill("q", b"5")
    assert ch.get_bodies("q") == [b"3", b"4", b"5"]


def test_lowering_a_reject_publish_limit_keeps_existing_messages(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    set_rules(node, Rules({"x-max-length": 1, "x-overflow": "reject-publish"}))
    ch.confirm()
    ch.publish(b"4", key="q")
    assert ch.expect(Basic.Nack).delivery_tag == 1
    assert ch.get_bodies("q") == [b"1", b"2", b"3"]


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_segments_entirely_over_the_limit_are_dropped_without_being_read(
    limit: str, durable: bool
) -> None:
    node, ch = on_disk(10, durable=durable)
    reads = count_reads(node)
    set_rules(node, Rules({limit: 4}))
    assert ready(ch) == 4
    assert reads == []
    assert ch.get_bodies("q") == [b"6", b"7", b"8", b"9"]
    check_end(node)


def test_a_byte_limit_does_not_drop_a_segment_of_empty_messages() -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", *[b""] * 7, properties=PERSISTENT)
    set_rules(node, Rules({"x-max-length": 6, "x-max-length-bytes": 0}))
    assert ready(ch) == 6


def test_excess_segments_are_read_if_there_is_a_dead_letter_exchange() -> None:
    node, ch = on_disk(10)
    reads = count_reads(node)
    set_rules(node, Rules({"x-max-length": 2, "x-dead-letter-exchange": "amq.fanout"}))
    assert ready(ch) == 2
    assert len(set(reads)) >= 3


def test_a_paged_out_queue_enforces_its_length_limit() -> None:
    node, ch = on_disk(0, {"x-max-length": 5})
    for number in range(50):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    assert ready(ch) == 5
    assert ch.get_bodies("q") == [b"45", b"46", b"47", b"48", b"49"]
    node.advance(0.2)
    assert node._disk.segments == {}


def full_queue_with_unacked() -> tuple[MemoryNode, Channel, list[int]]:
    """Return a full, paged-out queue, and the tags of its consumer's evicted unacked messages.

    The consumer is at its prefetch limit. Dead letters go to the queue `dead`.
    """
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    node, ch = on_disk(0, {"x-max-length": 5, **dead})
    ch.declare_queue("dead")
    ch.qos(4)
    ch.consume("q")
    for number in range(9):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    tags = [ch.expect_delivery(b"%d" % number).tag for number in range(4)]
    node.advance(0.1)
    assert (node.broker.memory.evicted_unacked_count, ready(ch)) == (4, 5)
    return node, ch, tags


def test_overflow_from_a_requeue_is_dropped_before_the_next_delivery() -> None:
    """The requeued messages were evicted from memory, so they must be read from disk first."""
    _, ch, tags = full_queue_with_unacked()
    ch.nack(tags[-1], multiple=True)
    for number in range(4, 8):
        ch.expect_delivery(b"%d" % number)
    ch.sync("q")
    assert ch.get_bodies("dead") == [b"0", b"1", b"2", b"3"]
    assert ch.get_bodies("q") == [b"8"]


def test_publishes_during_an_overflow_read_do_not_enlarge_the_overflow() -> None:
    node, ch, tags = full_queue_with_unacked()
    node.paused = True
    ch.nack(tags[-1], multiple=True)
    for body in (b"a", b"b"):
        ch.publish(body, key="q", properties=PERSISTENT)
    node.hand_over()
    assert node.queue("q").ready_count() == 11
    node.paused = False
    for number in range(4, 8):
        ch.expect_delivery(b"%d" % number)
    ch.sync("q")
    assert ch.get_bodies("dead") == [b"0", b"1", b"2", b"3"]
    assert ch.get_bodies("q") == [b"8", b"a", b"b"]


def test_a_zero_ttl_message_is_delivered_while_the_head_is_being_read() -> None:
    """The consumer has capacity when the message arrives, so it must not expire."""
    node, ch = on_disk(3)
    assert node.queue("q").line.ready.on_disk_count == 3
    node.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="c"))
    ch.publish(b"n", key="q", properties=lives(0))
    node.paused = False
    ch.expect(Basic.ConsumeOk)
    for body in (b"0", b"1", b"2", b"n"):
        ch.expect_delivery(body)


def test_a_purge_cancels_a_pending_overflow() -> None:
    node, ch, tags = full_queue_with_unacked()
    node.disk_is_slow = True
    ch.nack(tags[-1], multiple=True)
    node.queue("q").purge()
    node.paused = True
    for number in range(6):
        ch.publish(b"n%d" % number, key="q", properties=PERSISTENT)
    node.paused = False
    node.disk_is_slow = False
    for number in range(4):
        ch.expect_delivery(b"n%d" % number)
    ch.sync("q")
    assert ch.get_bodies("dead") == []
    assert ch.get_bodies("q") == [b"n4", b"n5"]


@pytest.mark.long
def test_a_requeue_overflow_larger_than_the_per_turn_limit_is_fully_dropped(ch: Channel) -> None:
    count = DROPS_PER_TURN + 10
    ch.declare_queue("q", arguments={"x-max-length": 5})
    ch.consume("q")
    for number in range(count):
        ch.publish(b"%d" % number, key="q")
    tags = [ch.expect_delivery().tag for _ in range(count)]
    ch.nack(tags[-1], multiple=True)
    for number in range(count - 5, count):
        ch.expect_delivery(b"%d" % number)
    ch.expect_nothing("q")


def test_a_byte_limit_is_enforced_after_a_restart() -> None:
    node, _ = on_disk(5, {"x-max-length-bytes": 5})
    node.advance(0.1)
    node.restart(clean=False)
    ch = node.channel()
    ch.publish(b"ab", key="q", properties=PERSISTENT)
    assert ready(ch) == 4
    assert ch.get_bodies("q") == [b"2", b"3", b"4", b"ab"]


@pytest.mark.long
def test_overflow_drops_a_bounded_number_of_messages_per_turn(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    count = 2 * DROPS_PER_TURN + 5
    ch.fill("q", *[b"m"] * count)
    queue = node.queue("q")
    queue.set_rules(Rules({"x-max-length": 1}))
    node.node.end_turn(node.now)
    assert queue.ready_count() == count - DROPS_PER_TURN
    node.run()
    assert queue.ready_count() == 1


def test_expired_messages_do_not_cause_a_publish_to_be_rejected(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    ch.fill("q", b"1", properties=lives(100))
    ch.confirm()
    node.now += 1.0
    ch.publish(b"2", key="q")
    ch.expect_confirms(1)
    assert ch.get_bodies("q") == [b"2"]


@pytest.mark.parametrize("limit", [{"x-max-length": 1}, {"x-max-length-bytes": 3}])
def test_zero_ttl_messages_expire_instead_of_overflowing(
    ch: Channel, limit: dict[str, int]
) -> None:
    ch.declare_queue("dead")
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", arguments={**dead, **limit})
    for body in (b"1", b"22", b"333"):
        ch.publish(body, key="q", properties=Basic.Properties(expiration="0"))
    ch.sync("q")
    deaths = [ch.must_get("dead").headers["x-first-death-reason"] for _ in range(3)]
    assert deaths == ["expired"] * 3


def test_expired_messages_behind_a_head_dropped_for_overflow_are_dead_lettered_as_expired(
    node: MemoryNode, ch: Channel
) -> None:
    """The expired messages do not count towards the limit, even in a burst of publishes."""
    ch.declare_queue("dead")
    target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", arguments={**target, "x-max-length": 3})
    ch.fill("q", b"1")
    short = Basic.Properties(expiration="0")
    for body in (b"2", b"3"):
        ch.publish(body, key="q", properties=short)
    ch.sync("q")
    burst = [
        wire.publish(ch.number, "", "q") + wire.content(ch.number, bytes(2), body)
        for body in (b"4", b"5", b"6")
    ]
    ch.peer.send_raw(b"".join(burst))
    assert ch.get_bodies("q") == [b"4", b"5", b"6"]
    dead = [ch.must_get("dead") for _ in range(3)]
    assert [(each.body, each.headers["x-first-death-reason"]) for each in dead] == [
        (b"1", "maxlen"),
        (b"2", "expired"),
        (b"3", "expired"),
    ]


def test_a_commit_is_refused_unless_all_its_publishes_fit(node: MemoryNode, ch: Channel) -> None:
    """The queue has room for two messages, and a waiting consumer takes a third."""
    ch.declare_queue("q", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    ch.qos(1)
    ch.consume("q")
    for count, answer in ((4, ChannelMethods.Close), (3, Tx.CommitOk)):
        other = node.channel()
        other.call(Tx.Select(), Tx.SelectOk)
        for number in range(count):
            other.publish(b"%d" % number, key="q")
        other.send(Tx.Commit())
        other.expect(answer)
        assert node.queue("q").ready_count() == (2 if answer is Tx.CommitOk else 0)


def test_a_refused_message_is_neither_kept_in_memory_nor_recovered(
    node: MemoryNode, ch: Channel
) -> None:
    arguments: Table = {
        "x-max-length": 0,
        "x-overflow": "reject-publish-dlx",
        "x-dead-letter-exchange": "amq.fanout",
    }
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.confirm()
    ch.publish(b"1", key="q", properties=PERSISTENT)
    assert ch.expect(Basic.Nack).delivery_tag == 1
    node.advance(0.1)
    assert node.broker.memory_bytes == 0
    node.restart(clean=False)
    assert ready(node.channel()) == 0


def test_a_queue_refuses_a_nested_catch_up_call_while_it_is_delivering(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", arguments={"x-max-length": 1})
    queue = node.queue("q")
    queue.is_delivering = True
    assert not queue.catch_up()
    queue.is_delivering = False
    assert queue.catch_up()


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_requeued_messages_over_the_limit_are_dropped_before_redelivery(
    ch: Channel, limit: str
) -> None:
    ch.declare_queue("q", arguments={limit: 3})
    ch.qos(2)
    ch.consume("q")
    for body in (b"1", b"2", b"3", b"4", b"5"):
        ch.publish(body, key="q")
    ch.expect_delivery(b"1")
    ch.nack(ch.expect_delivery(b"2").tag, multiple=True)
    for body in (b"3", b"4"):
        assert not ch.expect_delivery(body).redelivered
