"""Consumer timeouts: when tracking starts and stops, and what happens on expiry."""

import pytest
from msgspec.structs import replace
from pamqp.commands import Basic, Tx
from pamqp.common import FieldTable

from amqbroker.config import Config, Limits
from amqbroker.core.definitions.policy_changes import clear_policy, set_policy
from amqbroker.queues.rules.policies import ALL, Policy
from amqbroker.sessions.channel import REVOKED_TAGS_MAX
from amqbroker.sessions.consume.ack_timeouts import RESUBSCRIBE_S
from tests.support.cases import long_after
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.node import MemoryNode
from tests.support.peer import Channel, Peer

TIMEOUT_MS = 8_000
# A timeout fires at most an eighth of its length late.
LATE_S = 9.1


def _policy(node: MemoryNode, timeout_ms: int) -> None:
    policy = Policy("timeout", "", ALL, 0, {"consumer-timeout": timeout_ms})
    set_policy(node.broker, node.vhost(), policy, False)


def _configure(node: MemoryNode, **limits: int) -> None:
    node.node.reconfigure(replace(node.broker.config, limits=Limits(**limits)), node.now)


def _consume(ch: Channel, *bodies: bytes, **arguments: int) -> None:
    """Start the consumer `c` on a new queue `q`, and leave the given messages unacked."""
    ch.declare_queue("q")
    ch.fill("q", *bodies)
    ch.consume("q", "c", arguments={name.replace("_", "-"): arguments[name] for name in arguments})
    for body in bodies:
        ch.expect_delivery(body)


def test_a_consumer_timeout_requeues_only_the_overdue_deliveries(
    node: MemoryNode, ch: Channel
) -> None:
    """A later delivery stays unacked until its own timeout, although its consumer is cancelled."""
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
    assert node.core_channel(ch).ack_watches == {}
    assert node.broker.timers.next_deadline() is None


def test_the_next_single_active_consumer_gets_all_messages_in_order(node, ch):
    arguments = {"x-single-active-consumer": True, "x-consumer-timeout": TIMEOUT_MS}
    ch.declare_queue("q", arguments=arguments)
    hung, standby = node.channel(), node.channel()
    hung.qos(2)
    hung.consume("q")
    standby.consume("q", no_ack=True)
    ch.publish(b"0", key="q")
    node.advance(5.0)
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    node.advance(4.1)
    assert [standby.expect_delivery().body for _ in range(4)] == [b"0", b"1", b"2", b"3"]


def test_the_next_single_active_consumer_also_gets_messages_with_uncommitted_acks(node, ch):
    arguments = {"x-single-active-consumer": True, "x-consumer-timeout": TIMEOUT_MS}
    ch.declare_queue("q", arguments=arguments)
    ch.fill("q", b"0", b"1", b"2")
    hung, standby = node.channel(), node.channel()
    hung.call(Tx.Select(), Tx.SelectOk)
    hung.consume("q")
    standby.consume("q", no_ack=True)
    hung.ack([hung.expect_delivery() for _ in range(3)][1].tag)
    node.advance(LATE_S)
    assert [standby.expect_delivery().body for _ in range(3)] == [b"0", b"1", b"2"]
    hung.expect(Basic.Cancel)
    hung.send(Tx.Commit())
    hung.expect_channel_close(406)


def test_a_consumer_that_acks_in_time_is_not_cancelled(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, x_consumer_timeout=TIMEOUT_MS)
    for number in range(1, 10):
        ch.publish(b"m", key="q")
        ch.expect_delivery(b"m")
        node.advance(7.9)
        ch.ack(number)
    ch.expect_nothing()
    assert node.queue("q").consumers.all


def test_a_timeout_shorter_than_the_check_interval_still_fires(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1", x_consumer_timeout=1)
    node.advance(0.11)
    assert ch.expect(Basic.Cancel).consumer_tag == "c"
    assert node.channel().get_bodies("q") == [b"1"]


def test_no_ack_consumers_are_not_tracked_for_timeouts(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.consume("q", "c", no_ack=True)
    assert node.core_channel(ch).ack_watches == {}


def test_deliveries_are_not_tracked_without_a_consumer_timeout(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1")
    assert node.core_channel(ch).ack_watches == {}
    assert node.broker.timers.next_deadline() is None


def test_a_consumers_timeout_argument_overrides_the_queue_and_the_policy(
    node: MemoryNode, ch: Channel
) -> None:
    """Without that argument, the smaller of the queue's and the policy's timeout applies."""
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


def test_a_new_timeout_policy_counts_from_the_time_it_is_set(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1")
    node.advance(100.0)
    _policy(node, TIMEOUT_MS)
    node.advance(7.0)
    ch.expect_nothing()
    node.advance(2.1)
    ch.expect(Basic.Cancel)


def test_clearing_the_policy_cancels_the_consumer_timeout(node: MemoryNode, ch: Channel) -> None:
    _policy(node, TIMEOUT_MS)
    _consume(ch, b"1")
    node.advance(7.0)
    clear_policy(node.broker, node.vhost(), "timeout", False)
    node.advance(100.0)
    ch.expect_nothing()
    assert node.core_channel(ch).ack_watches == {}


def test_a_shortened_timeout_applies_to_existing_deliveries(node: MemoryNode, ch: Channel) -> None:
    """The age of a delivery counts from when it was sent, not from the policy change."""
    _policy(node, 80_000)
    _consume(ch, b"1")
    node.advance(40.0)
    _policy(node, 8_000)
    node.advance(0.6)
    ch.expect(Basic.Cancel)


def test_the_configured_consumer_timeout_is_the_default(node: MemoryNode, ch: Channel) -> None:
    _configure(node, consumer_timeout_ms=TIMEOUT_MS)
    _consume(ch, b"1")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)


@pytest.mark.parametrize(
    ("kind", "stated_ms", "consumers"), [("classic", 0, 1), ("quorum", 0, 0), ("quorum", 60_000, 1)]
)
def test_the_timeout_of_quorum_queues_spares_others_and_yields_to_the_general_one(
    node, ch, kind, stated_ms, consumers
):
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    ch.fill("q", b"1")
    ch.consume("q")
    _configure(node, consumer_timeout_ms=stated_ms, quorum_consumer_timeout_ms=TIMEOUT_MS)
    node.advance(LATE_S)
    assert len(node.queue("q").consumers.all) == consumers


def test_changing_the_configured_timeout_affects_existing_consumers(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1")
    node.advance(60.0)
    _configure(node, consumer_timeout_ms=TIMEOUT_MS)
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)


@pytest.mark.parametrize("consumes", [True, False])
def test_the_close_action_closes_the_channel_on_a_timeout(
    node: MemoryNode, ch: Channel, consumes: bool
) -> None:
    """All its messages are requeued, and one log line gives the reason."""
    broker = node.broker
    broker.config = Config(
        limits=Limits(consumer_timeout_ms=TIMEOUT_MS, consumer_timeout_action="close")
    )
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


@pytest.mark.parametrize("via", ["a", "b"])
@long_after(
    2,
    ("queue", "product", "consumes_again", "ending"),
    [
        ("jobs.DQ", "pika", False, "close"),
        ("jobs", "amqplib", False, "later close"),
        ("jobs", "amqplib", "jobs", "cancel"),
        ("jobs", "amqplib", "other", "cancel"),
        ("jobs", "pika", False, "cancel"),
    ],
)
def test_a_timeout_closes_the_channels_of_dramatiq_and_of_an_amqplib_that_stays_cancelled(
    via, queue, product, consumes_again, ending
):
    body = b'{"data":1,"pattern":"job"}'
    cluster = MemoryCluster()
    publisher = channel(cluster, "a")
    publisher.declare_queue(queue, durable=True, arguments={"x-consumer-timeout": 500})
    publisher.fill(queue, body)
    peer = Peer(cluster.nodes[via].transport())
    peer.greet()
    peer.log_in("guest", "guest", properties={"product": product})
    peer.tune_ok()
    peer.open()
    worker = peer.open_channel()
    worker.consume(queue, "c")
    worker.expect_delivery(body)
    cluster.advance(0.7)
    if ending != "close":
        worker.expect(Basic.Cancel)
        if consumes_again == "other":
            publisher.declare_queue("other", durable=True)
            worker.consume("other", "healthy")
        elif consumes_again:
            worker.consume(queue, "again")
            worker.ack(worker.expect_delivery(body).tag)
        cluster.advance(RESUBSCRIBE_S)
    if ending == "cancel":
        worker.expect_nothing()
    else:
        worker.expect_channel_close(406)


def test_messages_from_basic_get_are_requeued_on_a_timeout(node: MemoryNode, ch: Channel) -> None:
    """No basic.cancel is sent, and the channel stays usable. Each queue is tracked separately."""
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
    assert node.core_channel(ch).ack_watches == {}


def test_settling_a_timed_out_delivery_is_ignored_once(node: MemoryNode, ch: Channel) -> None:
    """A second settlement of the same tag closes the channel."""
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


def test_a_multiple_ack_of_a_timed_out_tag_settles_the_earlier_deliveries(
    node: MemoryNode, ch: Channel
) -> None:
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


def test_an_uncommitted_ack_does_not_time_out(node: MemoryNode, ch: Channel) -> None:
    """An ack sent before the timeout counts, even if it is committed afterwards."""
    _consume(ch, b"1", b"2", x_consumer_timeout=TIMEOUT_MS)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(1)
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    ch.nack(2)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert node.channel().get_bodies("q") == [b"2"]


def test_a_delivery_can_time_out_after_its_ack_is_rolled_back(
    node: MemoryNode, ch: Channel
) -> None:
    """Its age still counts from the delivery."""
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
    assert node.core_channel(ch).ack_watches == {}


def test_a_timeout_closes_the_channel_of_a_client_without_cancel_notify(node: MemoryNode) -> None:
    """As in RabbitMQ 3.13. All unacked messages are requeued."""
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


def test_a_consumer_timeout_is_logged_with_the_consumer_and_queue(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.advance(LATE_S)
    lines = [line for line in node.log_lines if "did not acknowledge" in line]
    assert len(lines) == 1
    assert lines[0].endswith(
        "channel 1: consumer 'c' did not acknowledge its messages from queue 'q' within 8000 ms: "
        "consumer cancelled, messages requeued: 1. Raise the consumer timeout if it needs more time"
    )


def test_an_auto_delete_queue_is_deleted_when_its_consumer_times_out(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", auto_delete=True, arguments={"x-consumer-timeout": TIMEOUT_MS})
    ch.fill("q", b"1")
    ch.consume("q", "c")
    ch.expect_delivery(b"1")
    node.advance(LATE_S)
    ch.expect(Basic.Cancel)
    assert not ch.queue_exists("q")


def test_a_single_active_consumer_that_times_out_is_replaced(node: MemoryNode, ch: Channel) -> None:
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
def test_closing_a_channel_cancels_its_timeout_timer(
    node: MemoryNode, ch: Channel, closing: str
) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    if closing == "channel":
        ch.close()
    else:
        ch.peer.drop()
    assert node.broker.timers.next_deadline() is None


def test_deleting_a_queue_stops_tracking_its_deliveries(node: MemoryNode, ch: Channel) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.channel().delete_queue("q")
    ch.expect(Basic.Cancel)
    node.advance(LATE_S + 1)
    ch.ack(1)
    ch.expect_nothing()
    assert node.broker.timers.next_deadline() is None


def test_the_number_of_remembered_revoked_tags_is_bounded(node: MemoryNode, ch: Channel) -> None:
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
def test_an_invalid_x_consumer_timeout_is_refused(
    node: MemoryNode, ch: Channel, value: int | str, reason: str
) -> None:
    ch.declare_queue("q")
    ch.send(Basic.Consume(queue="q", arguments={"x-consumer-timeout": value}))
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - invalid arg 'x-consumer-timeout' for queue 'q' in vhost '/': "
        + reason,
    )


def test_a_consumer_timeout_counts_as_a_failed_delivery(node: MemoryNode, ch: Channel) -> None:
    """A message that hangs its workers is therefore dead-lettered eventually."""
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


def test_a_freeze_of_the_broker_does_not_count_towards_a_timeout(
    node: MemoryNode, ch: Channel
) -> None:
    _consume(ch, b"1", x_consumer_timeout=TIMEOUT_MS)
    node.advance(1.0)
    node.now += 60.0
    node.node.fire_timers(node.now)
    node.advance(5.0)
    assert not ch.peer.waiting()
    node.advance(3.0)
    assert ch.expect(Basic.Cancel).consumer_tag == "c"
