"""The stages that a node records for traced messages."""

import pytest
from pamqp.commands import Basic

from tests.support.cluster.access import channel, queue
from tests.support.queues import streams
from tests.support.queues.paging import press
from tests.support.sampling import sample
from tests.support.traces import TracingCluster, TracingNode, outline, sampled, take_stages

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def node():
    return TracingNode()


def publish(ch, number=1, key="q", **options):
    properties = Basic.Properties(delivery_mode=2, headers=sampled(number))
    ch.publish(key=key, properties=properties, **options)


def followed(node):
    return len(node.broker.context.traces._followed)


def test_a_message_waits_and_is_delivered_with_an_unchanged_header(node, ch):
    ch.declare_queue("q")
    ch.publish(key="q", headers=sampled())
    ch.publish(key="q")
    node.advance(2.0)
    ch.consume("q", "worker")
    delivery = ch.expect_delivery()
    assert delivery.properties.headers == sampled()
    node.advance(3.0)
    ch.ack(ch.expect_delivery().tag, multiple=True)
    wait, deliver = stages = take_stages(node)
    assert outline(stages) == [("wait", "q", "delivered"), ("deliver", "q", "acknowledged")]
    assert wait.ended_at - wait.started_at == pytest.approx(2.0, abs=0.01)
    assert deliver.ended_at - deliver.started_at == pytest.approx(3.0, abs=0.01)
    assert deliver.details == {
        "amqbroker.delivery.attempt": 1,
        "amqbroker.delivery.redelivered": False,
        "amqbroker.consumer.tag": "worker",
        "client.address": "127.0.0.1",
        "user.name": "guest",
        "messaging.client.id": "conformance",
    }
    assert followed(node) == 0


@pytest.mark.parametrize("no_ack", [False, True])
def test_a_direct_delivery_is_traced(node, ch, no_ack):
    ch.declare_queue("q")
    ch.consume("q", no_ack=no_ack)
    node.channel().publish(key="q", headers=sampled())
    tag = ch.expect_delivery().tag
    if not no_ack:
        ch.ack(tag)
    assert [stage.outcome for stage in take_stages(node)] == ["delivered", "acknowledged"]


def test_retries_lead_to_a_dead_letter(node, ch):
    retries = {"x-delivery-limit": 2, "x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}
    ch.declare_queue("q", durable=True, arguments={**QUORUM, **TO_DEAD, **retries})
    ch.declare_queue("dead", durable=True)
    publish(ch)
    ch.consume("q")
    for give_back in (ch.nack, ch.reject, ch.reject):
        give_back(ch.expect_delivery().tag)
        node.advance(1.1)
    ch.must_get("dead", no_ack=True)
    stages = take_stages(node)
    assert outline(stages) == [
        ("wait", "q", "delivered"),
        ("deliver", "q", "requeued"),
        ("retry", "q", "delivered"),
        ("deliver", "q", "failed"),
        ("retry", "q", "delivered"),
        ("deliver", "q", "failed"),
        ("dead_letter", "q", "dead_lettered"),
        ("wait", "dead", "delivered"),
        ("deliver", "dead", "acknowledged"),
    ]
    assert stages[2].details == {"amqbroker.retry.delay_ms": 1000}
    assert stages[5].details["amqbroker.delivery.attempt"] == 3
    assert stages[6].details["amqbroker.dead_letter.reason"] == "delivery_limit"
    assert stages[6].details["amqbroker.dead_letter.queues"] == ["dead"]


@pytest.mark.parametrize(
    ("arguments", "action", "expected"),
    [
        ({"x-message-ttl": 10}, lambda ch: None, [("wait", "expired")]),
        ({"x-max-length": 1}, lambda ch: ch.publish(key="q"), [("wait", "overflow")]),
        ({}, lambda ch: ch.purge("q"), [("wait", "purged")]),
        ({}, lambda ch: ch.delete_queue("q"), [("wait", "queue_deleted")]),
        (
            {},
            lambda ch: ch.reject(ch.must_get("q").tag, requeue=False),
            [("wait", "delivered"), ("deliver", "rejected")],
        ),
        (
            {"x-message-ttl": 10, **TO_DEAD},
            lambda ch: None,
            [("wait", "expired"), ("dead_letter", "no_dead_letter_target")],
        ),
        ({"x-max-length": 0, "x-overflow": "reject-publish"}, lambda ch: 0, [("drop", "refused")]),
    ],
)
@pytest.mark.parametrize("is_paged", [False, True])
def test_a_drop_has_its_reason(node, ch, arguments, action, expected, is_paged):
    ch.declare_queue("q", durable=True, arguments=arguments)
    if is_paged:
        press(node)
    publish(ch)
    action(ch)
    node.advance(1.0)
    assert [(stage.name, stage.outcome) for stage in take_stages(node)] == expected
    assert followed(node) == 0


def test_a_refused_dead_letter_does_not_end_the_trace_of_the_next_message(node, ch):
    limits = {"x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    ch.declare_queue("q", durable=True, arguments={**limits, **TO_DEAD})
    ch.declare_queue("dead", durable=True)
    with ch.peer.one_write():
        ch.publish(key="q")
        publish(ch, 1)
        ch.send(Basic.Get(queue="q", no_ack=True))
        publish(ch, 2)
    node.advance(0.1)
    assert outline(take_stages(node)) == [("drop", "q", "refused")]
    assert followed(node) == 2


def test_duplicates_and_unroutable_messages_are_drops(node, ch):
    ch.declare_queue("q", arguments={"x-message-deduplication": True})
    for _ in range(2):
        ch.publish(key="q", headers={**sampled(), "x-deduplication-header": "a"})
    publish(ch, key="nowhere")
    publish(ch, key="nowhere", mandatory=True)
    ch.expect_return()
    assert [stage.outcome for stage in take_stages(node)] == ["duplicate", "unroutable", "returned"]


def test_a_delay_precedes_the_wait(node, ch):
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    ch.declare_queue("q")
    ch.bind("q", "later", "q")
    ch.publish(exchange="later", key="q", headers={**sampled(), "x-delay": 2000})
    node.advance(2.1)
    ch.must_get("q", no_ack=True)
    assert outline(take_stages(node))[:2] == [("delay", "", "due"), ("wait", "q", "delivered")]


def test_streams_are_not_traced(node, ch):
    streams.declare(ch)
    publish(ch, key="s")
    ch.qos(10)
    ch.consume("s", arguments={"x-stream-offset": "first"})
    ch.ack(ch.expect_delivery().tag)
    assert (take_stages(node), followed(node)) == ([], 0)


def test_the_rate_is_limited_to_200_messages_a_second(node, ch):
    ch.declare_queue("q")
    ch.consume("q", no_ack=True)
    for second in range(2):
        with ch.peer.one_write():
            for number in range(300):
                publish(ch, 1 + 1000 * second + number)
        assert len(take_stages(node)) == 2 * 200
        node.advance(1.0)


def test_a_requeue_loop_does_not_evade_the_rate_limit(node, ch):
    ch.declare_queue("q")
    publish(ch)
    ch.consume("q")
    for _ in range(600):
        ch.nack(ch.expect_delivery().tag)
    assert len(take_stages(node)) < 2 * 420
    assert followed(node) == 0


def test_a_full_buffer_stops_tracing_until_it_is_emptied(node, ch):
    traces = node.broker.context.traces
    traces.buffered_max = 4
    ch.declare_queue("q")
    ch.consume("q", no_ack=True)
    for _ in range(2):
        for _ in range(10):
            publish(ch)
        assert (len(take_stages(node)), followed(node), traces.discarded_count) == (4, 0, 0)


def test_a_displaced_message_is_traced_with_an_estimated_wait(node, ch):
    node.broker.context.traces.followed_max = 2
    ch.declare_queue("q")
    for number in (1, 2, 3):
        publish(ch, number)
    assert followed(node) == 2
    for _ in range(5):
        sample(node)
    ch.must_get("q", no_ack=True)
    wait, _ = take_stages(node)
    assert wait.details == {"amqbroker.wait.estimated": True}
    assert wait.ended_at - wait.started_at == pytest.approx(20.0, abs=0.1)


def test_a_recovered_message_is_traced(node, ch):
    ch.declare_queue("q", durable=True)
    publish(ch)
    node.restart(clean=True)
    node.channel().must_get("q", no_ack=True)
    assert [stage.outcome for stage in take_stages(node)] == ["delivered", "acknowledged"]


def test_waiting_times_are_still_sampled_once_a_second(node, ch):
    ch.declare_queue("q")
    for _ in range(3):
        publish(ch)
    ch.get_bodies("q")
    assert sum(node.broker.context.queueing_latency.counts) == 1


def test_the_leader_traces_for_the_clients_of_other_nodes_and_its_successor_continues():
    cluster = TracingCluster()
    channel(cluster, "a").declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(1.0)
    ch = channel(cluster, "c")
    publish(ch, 1)
    publish(ch, 2)
    ch.ack(ch.must_get("q").tag)
    cluster.advance(0.5)
    assert take_stages(cluster.nodes["b"]) == take_stages(cluster.nodes["c"]) == []
    _, deliver = take_stages(cluster.nodes["a"])
    assert deliver.outcome == "acknowledged"
    assert deliver.details["messaging.client.id"] == "conformance"
    cluster.nodes["a"].stop()
    cluster.advance(15.0)
    ch.must_get("q", no_ack=True)
    stages = take_stages(cluster.nodes[queue(cluster, "c").leader])
    assert outline(stages) == [("wait", "q", "delivered"), ("deliver", "q", "acknowledged")]
