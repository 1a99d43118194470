"""Delayed messages are replicated and survive node failures."""

import pytest
from pamqp.commands import Exchange

from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.waiting.retries import retries_of
from tests.support.cluster.access import broker, channel
from tests.support.cluster.replicas import declared
from tests.support.queues.delays import declare_later, delayed


def delay_queue_names(cluster, node):
    """Return the names of the delay queues on this node."""
    return {each.name for each in broker(cluster, node).vhosts["/"].delay_queues.values()}


@pytest.mark.long
def test_delayed_messages_survive_the_failure_of_two_nodes_of_three(cluster):
    declared(cluster, "a")
    ch = channel(cluster, "b")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.bind("q", "later", "q")
    ch.confirm()
    delayed(ch, b"2", 41_000)
    delayed(ch, b"1", 7_300)
    delayed(ch, b"0", 3)
    ch.expect_confirms(3)
    cluster.advance(0.2)
    cluster.nodes["b"].stop()
    cluster.nodes["a"].stop()
    cluster.advance(4.0)
    cluster.nodes["a"].start()
    cluster.advance(2.0)
    left = channel(cluster, "c")
    assert left.get_bodies("q") == [b"0"]
    cluster.advance(1.5)
    assert left.get_bodies("q") == [b"1"]
    cluster.advance(32.0)
    assert left.get("q") is None
    cluster.advance(2.0)
    message = left.must_get("q")
    assert message.body == b"2"
    assert message.properties.headers == {"x-delay": -41_000}


@pytest.mark.long
def test_the_last_node_delivers_a_due_message_once(cluster):
    declared(cluster, "a")
    ch = channel(cluster, "c")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.bind("q", "later", "q")
    ch.confirm()
    delayed(ch, b"1", 7_000)
    ch.expect_confirms(1)
    cluster.nodes["b"].stop()
    cluster.nodes["a"].stop()
    cluster.advance(10.0)
    assert ch.get_bodies("q") == [b"1"]
    cluster.nodes["a"].start()
    cluster.advance(4.0)
    assert ch.get("q") is None
    assert not cluster.front.node.broker.dead_letters.entries()


def test_delay_queues_are_deleted_with_their_exchange(cluster):
    ch = channel(cluster, "b")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    made = delay_queue_names(cluster, "a")
    assert made
    assert [delay_queue_names(cluster, node) for node in "bc"] == [made] * 2
    ch.call(Exchange.Delete(0, "later"), Exchange.DeleteOk)
    cluster.advance(0.5)
    assert [delay_queue_names(cluster, node) for node in "abc"] == [set()] * 3
    assert not any(
        queue.delays for node in "abc" for queue in broker(cluster, node).queues_by_id.values()
    )


def test_a_lost_delay_queue_is_recreated(cluster):
    ch = channel(cluster, "a")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    vhost = broker(cluster, "a").vhosts["/"]
    lost = next(iter(vhost.delay_queues.values()))
    broker(cluster, "a").delete_queue(vhost, lost)
    cluster.advance(0.5)
    assert [lost.name in delay_queue_names(cluster, node) for node in "abc"] == [False] * 3
    cluster.nodes["c"].stop()
    cluster.advance(1.0)
    found = [each.rules.message_ttl_ms for each in vhost.delay_queues.values()]
    assert lost.rules.message_ttl_ms in found


@pytest.mark.long
def test_a_delayed_exchange_from_a_standalone_node_gets_delay_queues(cluster):
    home = broker(cluster, "a")
    arguments = {"x-delayed-type": "direct"}
    home.vhosts["/"].add_exchange(
        make_exchange("later", "x-delayed-message", True, False, False, arguments)
    )
    declared(cluster, "a")
    ch = channel(cluster, "a")
    ch.bind("q", "later", "q")
    ch.confirm()
    delayed(ch, b"1", 20_000)
    ch.expect_confirms(1)
    cluster.nodes["c"].stop()
    cluster.advance(6.0)  # A node failure triggers the controller's full check.
    cluster.nodes["a"].stop()
    cluster.nodes["c"].start()
    cluster.advance(15.0)
    assert channel(cluster, "b").get_bodies("q") == [b"1"]


@pytest.mark.long
def test_a_message_in_its_last_second_survives_a_failover(cluster):
    ch = declare_later(channel(cluster, "b"))
    ch.confirm()
    delayed(ch, b"1", 5_900)
    ch.expect_confirms(1)
    cluster.advance(5.2)
    (leader,) = [
        name
        for name in "abc"
        if any(retries_of(each) for each in broker(cluster, name).all_queues())
    ]
    cluster.nodes[leader].stop()
    cluster.advance(4.0)
    cluster.nodes[leader].start()
    cluster.advance(4.0)
    assert channel(cluster, "c").get_bodies("q") == [b"1"]


@pytest.mark.long
def test_a_message_that_is_published_during_a_failover_keeps_its_delay(cluster):
    declare_later(channel(cluster, "a"))
    declared(cluster, "c", "replicated")
    ch = channel(cluster, "c")
    ch.bind("replicated", "later", "q")
    ch.unbind("q", "later", "q")
    ch.confirm()
    cluster.nodes["a"].stop()
    delayed(ch, b"1", 41_000)
    cluster.advance(40.0)
    ch.expect_confirms(1)
    assert ch.get("replicated") is None
    cluster.advance(6.0)
    assert ch.get_bodies("replicated") == [b"1"]
