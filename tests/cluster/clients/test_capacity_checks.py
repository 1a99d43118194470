"""Dead letters and delayed messages wait for capacity in a queue with a remote leader."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.queues.dead_letters.backlog import blocked_dead_letters
from amqbroker.queues.statistics import reasons
from tests.support.cases import long_after
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD


def publish_and_reject(ch, bodies, name="q"):
    for body in bodies:
        ch.publish(body, key=name, properties=PERSISTENT)
    for _ in bodies:
        ch.reject(ch.must_get(name).tag, requeue=False)


def delayed(cluster, ch, bodies, delay_ms):
    """Publish `bodies` to the queue `dead` through a delayed-message exchange."""
    arguments = {"x-delayed-type": "fanout"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.bind("dead", "later")
    cluster.advance(3.0)
    properties = Basic.Properties(delivery_mode=2, headers={"x-delay": delay_ms})
    for body in bodies:
        ch.publish(body, exchange="later", properties=properties)


def declare_limited_target(cluster, leader, **limit):
    declared(cluster, leader, "dead", **{"x-overflow": "reject-publish"}, **limit)


def drained(cluster, leader, length_max):
    """Drain the queue `dead` in rounds, checking that it never exceeds its length limit."""
    ch, found = channel(cluster, leader), []
    while True:
        cluster.advance(1.5)
        assert queue(cluster, leader, "dead").ready_count() <= length_max
        count = queue(cluster, leader, "dead").ready_count()
        if count == 0:
            return found
        found.extend(ch.must_get("dead", no_ack=True) for _ in range(count))


BODIES = [b"%02d" % number for number in range(12)]


@pytest.mark.parametrize("limit", [{"x-max-length": 5}, {"x-max-length-bytes": 10}])
@long_after(1, "leader", "ab")
def test_dead_letters_wait_for_a_full_queue_with_a_local_or_remote_leader(leader, limit):
    cluster = MemoryCluster()
    declare_limited_target(cluster, leader, **limit)
    publish_and_reject(declared(cluster, "a", **TO_DEAD), BODIES)
    cluster.advance(0.5)
    assert (
        queue(cluster, leader, "dead").ready_count(),
        blocked_dead_letters(queue(cluster, "a")),
    ) == (5, 7)
    found = drained(cluster, leader, 5)
    assert [(each.body, each.redelivered) for each in found] == [(body, False) for body in BODIES]
    assert blocked_dead_letters(queue(cluster, "a")) == 0


@pytest.mark.long
def test_delayed_messages_wait_for_a_full_remote_queue():
    cluster = MemoryCluster()
    declare_limited_target(cluster, "b", **{"x-max-length": 5})
    delayed(cluster, channel(cluster, "a"), BODIES, 1000)
    assert [each.body for each in drained(cluster, "b", 5)] == BODIES


@pytest.mark.parametrize("failing", "ab")
def test_blocked_dead_letters_survive_a_failover(failing):
    cluster = MemoryCluster()
    declare_limited_target(cluster, "b", **{"x-max-length": 5})
    publish_and_reject(declared(cluster, "a", **TO_DEAD), BODIES)
    cluster.advance(0.5)
    cluster.nodes[failing].stop()
    cluster.advance(5.0)
    if failing == "a":
        # On the new leader, the blocked dead letters are ready messages again.
        ch = channel(cluster, "c")
        for _ in range(7):
            ch.reject(ch.must_get("q").tag, requeue=False)
    found = drained(cluster, queue(cluster, "c", "dead").leader, 5)
    assert [each.body for each in found] == BODIES


def test_a_capacity_request_is_resent_after_a_connection_reset():
    cluster = MemoryCluster()
    declare_limited_target(cluster, "b", **{"x-max-length": 5})
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=TO_DEAD)
    cluster.late = {("a", "b")}
    publish_and_reject(ch, BODIES)
    cluster.cuts = {frozenset("ab")}
    cluster.run()
    cluster.cuts, cluster.late = set(), set()
    assert [each.body for each in drained(cluster, "b", 5)] == BODIES


def test_blocked_dead_letters_are_released_when_their_target_is_deleted():
    cluster = MemoryCluster()
    declare_limited_target(cluster, "b", **{"x-max-length": 5})
    ch = declared(cluster, "a", **TO_DEAD)
    publish_and_reject(ch, BODIES)
    ch.call(Queue.Delete(queue="dead"), Queue.DeleteOk)
    cluster.advance(1.5)
    assert blocked_dead_letters(queue(cluster, "a")) == 0


def test_dead_lettering_resumes_as_soon_as_a_remote_target_has_capacity():
    """The test never advances the clock, so it cannot pass because of a retry timer."""
    cluster = MemoryCluster()
    declare_limited_target(cluster, "b", **{"x-max-length": 1})
    publish_and_reject(declared(cluster, "a", **TO_DEAD), BODIES)
    assert channel(cluster, "b").get_bodies("dead") == BODIES
    assert queue(cluster, "b", "dead").ledger.counts(reasons.REFUSALS) == {}
