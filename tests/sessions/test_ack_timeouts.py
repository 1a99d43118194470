"""Consumer timeouts: when tracking starts and stops, and what happens on expiry."""

from __future__ import annotations

import pytest
from pamqp.commands import Basic, Tx
from pamqp.common import FieldTable

from amqbroker.config import Config, Limits
from amqbroker.core.policy_changes import clear_policy, set_policy
from amqbroker.queues.policies import ALL, Policy
from amqbroker.sessions.channel import REVOKED_TAGS_MAX
from tests.support.node import MemoryNode
from tests.support.peer import Channel

TIMEOUT_MS = 8_000
# A timeout is at most an eighth late.
LATE_S = 9.1


def _policy(node: MemoryNode, timeout_ms: int) -> None:
    policy = Policy("timeout", "", ALL, 0, {"consumer-timeout": timeout_ms})
    set_policy(node.broker, node.vhost(), policy, False)


def _consume(ch: Channel, *bodies: bytes, **arguments: int) -> None:
    """Consumer `c` of the new queue `q`, with these messages outstanding."""
    ch.declare_queue("q")
    ch.fill("q", *bodies)
    ch.consume("q", "c", arguments={name.replace("_", "-"): arguments[name] for name in arguments})
    for body in bodies:
        ch.expect_delivery(body)


def test_only_what_is_too_old_goes_back(node: MemoryNode, ch: Channel) -> None:
    """What came later is outstanding until its own time is over, though its consumer is gone."""
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.advance(5.0)
    ch.publish(b"2", key="q")
    ch.expect_delivery(b"2")
    node.advance(4.0)
    assert ch.expect(Basic.Cancel).consumer_tag == "c"
    other = node.channel()
    assert other.get_bodies("q") == [b"1"]
    node.advance(5.0)
    assert other.get_bodies("q") == [b"2"]
    ch.expect_nothing()
    node.advance(10.0)
    assert node.core_channel(ch).ack_watches == []
    assert node.broker.timers.next_deadline() is None


def test_a_consumer_that_answers_in_time_stays(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, x_consumer_timeout=TIMEOUT_MS)
    for number in range(1, 10):
        ch.publish(b"m", key="q")
        ch.expect_delivery(b"m")
        node.advance(7.9)
        ch.ack(number)
    ch.expect_nothing()
    assert node.queue("q").consumers.all


def test_a_timeout_may_be_shorter_than_the_time_between_looks(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1", x_consumer_timeout=1)
    node.advance(0.11)
    assert ch.expect(Basic.Cancel).consumer_tag == "c"
    assert node.channel().get_bodies("q") == [b"1"]


def test_no_ack_consumers_have_nothing_to_be_late_with(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.consume("q", "c", no_ack=True)
    assert node.core_channel(ch).ack_watches == []


def test_without_a_timeout_nothing_is_watched(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1")
    assert node.core_channel(ch).ack_watches == []
    assert node.broker.timers.next_deadline() is None


def test_the_consumer_says_it_before_the_queue_and_the_policy(
    node: MemoryNode, ch: Channel
) -> None:
    """Of queue and policy the smaller one holds; of all, the consumer's own."""
    _policy(node, 3_000)
    ch.declare_queue("q", arguments={"x-consumer-timeout": 5_000})
    ch.fill("q", b"1", b"2")
    ch.qos(1)
    ch.consume("q", "patient", arguments={"x-consumer-timeout": 60_000})
    ch.expect_delivery(b"1")
    ch.consume("q", "plain")
    ch.expect_delivery(b"2")
    node.advance(3.5)
    assert ch.expect(Basic.Cancel).consumer_tag == "plain"
    node.advance(10.0)
    ch.ack(1)
    ch.expect_delivery(b"2")
    ch.expect_nothing()


def test_a_policy_that_comes_later_counts_from_then(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1")
    node.advance(100.0)
    _policy(node, TIMEOUT_MS)
    node.advance(7.0)
    ch.expect_nothing()
    node.advance(2.1)
    ch.expect(Basic.Cancel)


def test_a_policy_that_goes_takes_the_timeout_along(node: MemoryNode, ch: Channel) -> None:
    _policy(node, TIMEOUT_MS)
    _consume(ch, b"1")
    node.advance(7.0)
    clear_policy(node.broker, node.vhost(), "timeout", False)
    node.advance(100.0)
    ch.expect_nothing()
    assert node.core_channel(ch).ack_watches == []


def test_a_shorter_policy_holds_from_now(node: MemoryNode, ch: Channel) -> None:
    """What was noted before counts: a delivery is as old as it is."""
    _policy(node, 80_000)
    _consume(ch, b"1")
    node.advance(40.0)
    _policy(node, 8_000)
    node.advance(0.6)
    ch.expect(Basic.Cancel)


def test_the_configured_timeout_is_for_all_that_say_nothing(node: MemoryNode, ch: Channel) -> None:
    node.broker.consumer_timeout_ms = TIMEOUT_MS
    _consume(ch, b"1")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)


def test_another_configured_timeout_holds_for_consumers_that_are_there(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1")
    node.advance(60.0)
    node.broker.change_consumer_timeout(TIMEOUT_MS)
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)


@pytest.mark.parametrize("consumes", [True, False])
def test_the_channel_is_closed_where_that_is_configured(
    node: MemoryNode, ch: Channel, consumes: bool
) -> None:
    """All its messages go back, and one line of the log says why."""
    broker = node.broker
    broker.config = Config(
        limits=Limits(consumer_timeout_ms=TIMEOUT_MS, consumer_timeout_action="close")
    )
    broker.consumer_timeout_ms = TIMEOUT_MS
    if consumes:
        _consume(ch, b"1")
    else:
        ch.declare_queue("q")
        ch.fill("q", b"1")
        ch.must_get("q")
    node.advance(5.0)
    ch.publish(b"2", key="q")
    node.log_lines.clear()
    node.advance(4.1)
    if consumes:
        ch.expect_delivery(b"2")
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out. Timeout value "
        "used: 8000 ms. This timeout value can be configured, see consumers doc guide to learn "
        "more",
    )
    assert node.channel().get_bodies("q") == [b"1", b"2"]
    who = "consumer 'c'" if consumes else "basic.get"
    line = node.log_lines[0].partition(", ")[2]
    assert line == (
        f"channel 1: {who} did not acknowledge its messages from queue 'q' within 8000 ms: "
        "channel closed. Raise the consumer timeout if it needs more time"
    )
    assert not any("PRECONDITION_FAILED" in line for line in node.log_lines)


def test_what_was_got_goes_back_too(node: MemoryNode, ch: Channel) -> None:
    """Nobody is cancelled, and the channel may get again. Each queue is watched."""
    for name in ("q", "other"):
        ch.declare_queue(name, arguments={"x-consumer-timeout": TIMEOUT_MS})
        ch.fill(name, b"1", b"2")
        ch.must_get(name)
    node.advance(6.0)
    late = ch.must_get("q")
    assert len(node.core_channel(ch).ack_watches) == 2
    node.advance(3.1)
    ch.expect_nothing()
    again = ch.must_get("q")
    assert (again.body, again.redelivered) == (b"1", True)
    assert node.channel().must_get("other").body == b"1"
    ch.ack(late.tag)
    ch.ack(again.tag)
    node.advance(20.0)
    assert node.core_channel(ch).ack_watches == []


def test_late_answers_are_without_effect(node: MemoryNode, ch: Channel) -> None:
    """Once for each delivery, of any kind; the channel lives on."""
    _consume(ch, b"1", b"2", b"3", x_consumer_timeout=TIMEOUT_MS)
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    ch.ack(1)
    ch.reject(2, requeue=False)
    ch.nack(3, multiple=True)
    ch.expect_nothing()
    assert node.core_channel(ch).revoked_tags == {}
    assert node.channel().get_bodies("q") == [b"1", b"2", b"3"]
    ch.ack(1)
    ch.expect_channel_close(406, "PRECONDITION_FAILED - unknown delivery tag 1")


def test_a_late_multiple_answer_settles_what_is_below(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("other")
    ch.fill("other", b"o1", b"o2")
    first = ch.must_get("other")
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    last = ch.must_get("other")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    ch.ack(last.tag - 1, multiple=True)
    ch.sync()
    assert [entry.delivery_tag for entry in node.core_channel(ch).unacked.entries()] == [last.tag]
    assert first.tag < last.tag - 1


def test_late_answers_in_a_transaction(node: MemoryNode, ch: Channel) -> None:
    """An answer in time that waits for the commit is no answer too late."""
    _consume(ch, b"1", b"2", x_consumer_timeout=TIMEOUT_MS)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(1)
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    ch.nack(2)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert node.channel().get_bodies("q") == [b"2"]


def test_what_was_got_is_watched_after_a_rollback(node: MemoryNode, ch: Channel) -> None:
    """As old as it is: nothing was said about it."""
    ch.declare_queue("q", arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.fill("q", b"1")
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(ch.must_get("q").tag)
    node.advance(6.0)
    ch.call(Tx.Rollback(), Tx.RollbackOk)
    other = node.channel()
    assert other.get_bodies("q") == []
    node.advance(3.1)
    assert other.get_bodies("q") == [b"1"]
    ch.call(Tx.Commit(), Tx.CommitOk)
    node.advance(10.0)
    assert node.core_channel(ch).ack_watches == []


def test_a_client_that_hears_no_cancels_loses_its_channel(node: MemoryNode) -> None:
    """RabbitMQ 3.13's answer, and all that was outstanding goes back."""
    ch = node.connect(capabilities={}).open_channel()
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.advance(5.0)
    ch.publish(b"2", key="q")
    ch.expect_delivery(b"2")
    node.advance(4.1)
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out. Timeout value "
        "used: 8000 ms. This timeout value can be configured, see consumers doc guide to learn "
        "more",
    )
    assert node.channel().get_bodies("q") == [b"1", b"2"]
    assert node.broker.timers.next_deadline() is None


def test_the_log_says_who_was_late(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.advance(LATE_S)
    lines = [line for line in node.log_lines if "did not acknowledge" in line]
    assert len(lines) == 1
    assert lines[0].endswith(
        "channel 1: consumer 'c' did not acknowledge its messages from queue 'q' within 8000 ms: "
        "consumer cancelled, messages requeued: 1. Raise the consumer timeout if it needs more time"
    )


def test_an_auto_delete_queue_goes_with_its_late_consumer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", auto_delete=True, arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.fill("q", b"1")
    ch.consume("q", "c")
    ch.expect_delivery(b"1")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    assert not ch.queue_exists("q")


def test_the_next_consumer_of_a_single_active_one_takes_over(node: MemoryNode, ch: Channel) -> None:
    other = node.channel()
    arguments: FieldTable = {"x-consumer-timeout": TIMEOUT_MS, "x-single-active-consumer": True}
    ch.declare_queue("q", arguments=arguments)
    ch.fill("q", b"1")
    ch.consume("q", "stuck")
    ch.expect_delivery(b"1")
    other.consume("q", "next")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    other.expect_delivery(b"1")


@pytest.mark.parametrize("closing", ["channel", "connection"])
def test_a_closed_channel_is_not_watched(node: MemoryNode, ch: Channel, closing: str) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    if closing == "channel":
        ch.close()
    else:
        ch.peer.drop()
    assert node.broker.timers.next_deadline() is None


def test_a_deleted_queue_is_watched_no_more(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.channel().delete_queue("q")
    ch.expect(Basic.Cancel)
    node.advance(LATE_S + 1)
    ch.ack(1)
    ch.expect_nothing()
    assert node.broker.timers.next_deadline() is None


def test_forgiven_tags_are_bounded(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.sync()
    channel = node.core_channel(ch)
    channel.revoked_tags = dict.fromkeys(range(1_000_000, 1_000_000 + REVOKED_TAGS_MAX))
    ch.fill("q", b"1")
    ch.must_get("q")
    node.advance(LATE_S)
    assert len(channel.revoked_tags) == REVOKED_TAGS_MAX
    assert 1 in channel.revoked_tags


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (0, "{value_zero,0}"),
        (-1, "{value_negative,-1}"),
        ("5", '"expected integer, got longstr"'),
        (315_360_000_001, "{value_too_large,315360000001}"),
    ],
)
def test_bad_timeouts(node: MemoryNode, ch: Channel, value: int | str, reason: str) -> None:
    ch.declare_queue("q")
    ch.send(Basic.Consume(queue="q", arguments={"x-consumer-timeout": value}))
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - invalid arg 'x-consumer-timeout' for queue 'q' in vhost '/': "
        + reason,
    )


def test_a_timeout_counts_as_a_failure(node: MemoryNode, ch: Channel) -> None:
    """So a message that hangs its workers ends as a dead letter."""
    arguments: FieldTable = {
        "x-consumer-timeout": TIMEOUT_MS,
        "x-delayed-retry-type": "failed",
        "x-delayed-retry-min": 60_000,
        "x-delivery-limit": 1,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
    }
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=arguments)
    ch.fill("q", b"hangs")
    ch.must_get("q")
    node.advance(LATE_S)
    assert ch.get("q") is None
    node.advance(60)
    ch.must_get("q")
    node.advance(LATE_S)
    assert ch.get_bodies("dead") == [b"hangs"]
