"""Forwarded publishes reach remote queues exactly once. See also tests/cluster/test_trouble.py."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.remote_clients import answers
from tests.support.cluster.replicas import QUORUM, bodies, declared, in_sync
from tests.support.messages import PERSISTENT


@pytest.mark.parametrize("node", "ac")
def test_a_resent_publish_is_not_duplicated_after_a_failover(node):
    cluster = MemoryCluster()
    declared(cluster, "b")
    ch = channel(cluster, node)
    ch.confirm()
    cluster.slow_disks = {"c"}
    ch.publish(b"1", key="q")
    ch.publish(b"2", key="q")
    assert ch.peer.transport.output == b""
    cluster.nodes["b"].stop()
    cluster.slow_disks = set()
    cluster.advance(2.0)
    assert queue(cluster, "c").leader == "a"
    ch.expect_confirms(2)
    assert ch.get_bodies("q") == [b"1", b"2"]


def test_a_publish_is_not_duplicated_when_its_node_is_forced_to_lead():
    """All replicas have stored the publish, but one mirror's ack has not reached the old leader."""
    cluster = MemoryCluster()
    declared(cluster, "b")
    ch = channel(cluster, "a")
    ch.confirm()
    cluster.late = {("c", "b")}
    ch.publish(b"m", key="q")
    assert answers(ch) == []
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a"), "a")
    cluster.run()
    assert queue(cluster, "b").leader == "a"
    cluster.late = set()
    cluster.advance(1.0)
    assert answers(ch) == [("Ack", 1)]
    assert ch.get_bodies("q") == [b"m"]


def test_a_publish_resent_after_a_leader_restart_is_marked_redelivered():
    """The flag is set even if the message goes straight to a waiting consumer."""
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.late = {("c", "b")}
    channel(cluster, "c").publish(b"m", key="q", properties=PERSISTENT)
    cluster.nodes["b"].stop()
    cluster.nodes["b"].start()
    cluster.advance(1.0)
    consumer = channel(cluster, "b")
    consumer.consume("q", "t")
    cluster.late = set()
    cluster.run()
    assert consumer.expect_delivery(b"m", "t").method.redelivered


def test_a_forwarded_message_expires_after_its_ttl():
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q", durable=True)
    channel(cluster, "c").publish(b"m", key="q", properties=Basic.Properties(expiration="300"))
    assert queue(cluster, "b").line.ready.count == 1
    cluster.advance(0.5)
    assert queue(cluster, "b").line.ready.count == 0


def test_a_dead_letter_inherited_in_a_failover_is_marked_redelivered():
    cluster = MemoryCluster()
    declared(cluster, "a", "dead")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    declared(cluster, "b", **arguments).publish(b"old", key="q")
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    ch = channel(cluster, "c")
    ch.publish(b"new", key="q")
    for _ in range(2):
        ch.reject(ch.must_get("q").tag, requeue=False)
    cluster.advance(0.5)
    found = [ch.must_get("dead") for _ in range(2)]
    assert [(each.body, each.redelivered) for each in found] == [(b"old", True), (b"new", False)]


def test_a_publish_to_a_queue_that_was_deleted_meanwhile_is_confirmed():
    cluster = MemoryCluster()
    other, ch = channel(cluster, "b"), channel(cluster, "c")
    other.declare_queue("q", durable=True)
    ch.confirm()
    cluster.late = {("c", "b")}
    ch.publish(b"m", key="q")
    other.send(Queue.Delete(queue="q"))
    cluster.run()
    assert (broker(cluster, "b").queues_by_id, answers(ch)) == ({}, [])
    cluster.late = set()
    cluster.advance(0.1)
    assert answers(ch) == [("Ack", 1)]


def test_a_publish_is_nacked_if_its_queue_is_deleted_during_a_failover():
    cluster = MemoryCluster()
    declared(cluster, "b")
    ch = channel(cluster, "c")
    ch.confirm()
    cluster.hung = {"b"}
    ch.publish(b"m", key="q")
    cluster.advance(1.5)
    controller, found = broker(cluster, "a"), queue(cluster, "a")
    controller.cluster.placements.force_leader(found, "a")
    controller.delete_queue(controller.vhosts["/"], found)
    cluster.advance(5.0)
    assert answers(ch) == [("Nack", 1)]


def test_a_node_that_has_not_read_the_register_refuses_no_publishes():
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.advance(3.0)
    cluster.nodes["b"].stop()
    cluster.without_register = {"b"}
    cluster.nodes["b"].start()
    cluster.advance(1.0)
    cluster.cuts = {frozenset("ab")}
    cluster.advance(0.1)
    assert broker(cluster, "b").cluster.forwarding.can_have_leader(queue(cluster, "b", "q"))


@pytest.mark.parametrize("leader", "ab")
def test_an_at_most_once_dead_letter_is_dropped_by_a_full_queue(leader):
    cluster = MemoryCluster()
    arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
    channel(cluster, leader).declare_queue("dead", durable=True, arguments=arguments)
    ch = channel(cluster, "a")
    arguments = {
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
        "x-dead-letter-strategy": "at-most-once",
    }
    ch.declare_queue("q", durable=True, arguments=QUORUM | arguments)
    ch.publish(b"first", key="dead", properties=PERSISTENT)
    ch.publish(b"letter", key="q", properties=PERSISTENT)
    ch.reject(ch.must_get("q").tag, requeue=False)
    cluster.advance(5.0)
    assert ch.get_bodies("dead") == [b"first"]
    cluster.advance(5.0)
    assert ch.get_bodies("dead") == []
    assert ch.get_bodies("q") == []


@pytest.mark.parametrize("arrives", [False, True])
def test_a_dead_letter_in_flight_to_a_crashed_node_arrives_after_its_restart(arrives):
    """A duplicate is marked redelivered, and confirms for other queues are not delayed."""
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("dead", durable=True)
    ch = channel(cluster, "a")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.publish(b"letter", key="q", properties=PERSISTENT)
    ch.declare_queue("other", durable=True)
    message = ch.must_get("q")
    cluster.late = {("b", "a")} if arrives else {("a", "b")}
    ch.reject(message.tag, requeue=False)
    cluster.advance(0.5)
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(10.0)
    assert ch.get_bodies("q") == []
    ch.confirm()
    ch.publish(b"other", key="other", properties=PERSISTENT)
    ch.expect_confirms(1)
    cluster.nodes["b"].start()
    cluster.advance(10.0)
    found = []
    while (message := channel(cluster, "c").get("dead")) is not None:
        found.append((message.body, message.redelivered))
    assert found[0][0] == b"letter"
    assert len(found) == 1 or found[1] == (b"letter", True), found
    assert ch.get_bodies("q") == []


def test_a_full_queue_nacks_a_resent_publish_only_after_checking_that_no_mirror_has_it():
    """The publisher's node is itself a mirror, and has just reconnected to the leader."""
    cluster = MemoryCluster()
    arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
    declared(cluster, "b", **arguments).publish(b"1", key="q")
    ch = channel(cluster, "c")
    ch.confirm()
    cluster.late = {("c", "b")}
    ch.publish(b"2", key="q")
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    cluster.cuts, cluster.late = set(), set()
    cluster.run()
    assert answers(ch) == []
    cluster.advance(1.0)
    assert answers(ch) == [("Nack", 1)]
    assert ch.get_bodies("q") == [b"1"]


def test_publishes_in_flight_behind_a_refused_one_are_dead_lettered():
    cluster = MemoryCluster()
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    limit = {"x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    declared(cluster, "b", "dead").declare_queue("q", durable=True, arguments=route | limit)
    ch = channel(cluster, "c")
    with ch.peer.one_write():
        for body in (b"1", b"2", b"3", b"4"):
            ch.publish(body, key="q")
    cluster.advance(1.0)
    assert (ch.get_bodies("q"), ch.get_bodies("dead")) == ([b"1"], [b"2", b"3", b"4"])


def test_an_oversized_publish_does_not_get_later_ones_refused():
    cluster = MemoryCluster()
    declared(cluster, "b", **{"x-max-length-bytes": 5, "x-overflow": "reject-publish"})
    ch = channel(cluster, "c")
    ch.confirm()
    with ch.peer.one_write():
        for body in (b"too large", b"small"):
            ch.publish(body, key="q")
    assert answers(ch) == [("Nack", 1), ("Ack", 2)]
    assert ch.get_bodies("q") == [b"small"]


def test_a_publish_that_reaches_a_resigned_leader_is_not_nacked():
    cluster = MemoryCluster()
    declared(cluster, "b")
    ch = channel(cluster, "c")
    ch.confirm()
    ch.publish(b"1", key="q")
    assert answers(ch) == [("Ack", 1)]
    cluster.late = {("c", "b")}
    ch.publish(b"2", key="q")
    found = broker(cluster, "b")
    found.cluster.failover.stop_serving(queue(cluster, "b"))
    cluster.late = set()
    cluster.run()
    assert answers(ch) == []


@pytest.mark.long
def test_a_mirror_forced_to_lead_accepts_a_resent_publish_that_it_had_discarded():
    """When the mirror is made leader, it has not caught up yet and no longer has the message."""
    cluster = MemoryCluster("abcd")
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(2.0)
    publisher = channel(cluster, "c")
    publisher.confirm()
    cluster.late = {("b", "a"), ("c", "a")}
    publisher.publish(b"m", key="q", properties=PERSISTENT)
    assert bodies(cluster, "b") == [b"m"]
    cluster.cuts = {frozenset(("b", other)) for other in "acd"}
    cluster.late = {("c", "a")}
    cluster.advance(4.0)
    assert in_sync(cluster) == "a"
    channel(cluster, "a").fill("q", *[bytes(10_000)] * 300, properties=PERSISTENT)
    cluster.cuts = set()
    cluster.until(lambda: b"m" not in bodies(cluster, "b"))
    assert in_sync(cluster) == "a"
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a"), "b")
    cluster.advance(1.0)
    publisher.expect_confirms(1)
    assert b"m" in channel(cluster, "b").get_bodies("q")
