"""Dead letters and delayed messages wait for capacity in a queue with a remote leader."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.queues import reasons
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.cluster.versions import run_version
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD


def rejected(ch, bodies, name="q"):
    for body in bodies:
        ch.publish(body, key=name, properties=PERSISTENT)
    for _ in bodies:
        ch.reject(ch.must_get(name).tag, requeue=False)


def delayed(cluster, ch, bodies, delay_ms):
    """Publish these to the queue `dead` through a delayed exchange."""
    arguments = {"x-delayed-type": "fanout"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.bind("dead", "later")
    cluster.advance(3.0)
    properties = Basic.Properties(delivery_mode=2, headers={"x-delay": delay_ms})
    for body in bodies:
        ch.publish(body, exchange="later", properties=properties)


def limited(cluster, leader, **limit):
    declared(cluster, leader, "dead", **{"x-overflow": "reject-publish"}, **limit)


def drained(cluster, leader, length_max):
    """Empty the queue `dead` bit by bit; it never has more than its limit."""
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
@pytest.mark.parametrize("leader", "ab")
def test_letters_wait_for_a_full_queue_wherever_it_is_led(leader, limit):
    cluster = MemoryCluster()
    limited(cluster, leader, **limit)
    rejected(declared(cluster, "a", **TO_DEAD), BODIES)
    cluster.advance(0.5)
    assert (
        queue(cluster, leader, "dead").ready_count(),
        queue(cluster, "a").blocked_dead_letters(),
    ) == (5, 7)
    found = drained(cluster, leader, 5)
    assert [(each.body, each.redelivered) for each in found] == [(body, False) for body in BODIES]
    assert queue(cluster, "a").blocked_dead_letters() == 0


def test_delayed_messages_wait_for_a_full_queue_of_another_node():
    cluster = MemoryCluster()
    limited(cluster, "b", **{"x-max-length": 5})
    delayed(cluster, channel(cluster, "a"), BODIES, 1000)
    assert [each.body for each in drained(cluster, "b", 5)] == BODIES


@pytest.mark.parametrize("failing", "ab")
def test_letters_that_wait_for_room_survive_a_failover(failing):
    cluster = MemoryCluster()
    limited(cluster, "b", **{"x-max-length": 5})
    rejected(declared(cluster, "a", **TO_DEAD), BODIES)
    cluster.advance(0.5)
    cluster.nodes[failing].stop()
    cluster.advance(5.0)
    if failing == "a":
        # The next leader has them as ready messages.
        ch = channel(cluster, "c")
        for _ in range(7):
            ch.reject(ch.must_get("q").tag, requeue=False)
    found = drained(cluster, queue(cluster, "c", "dead").leader, 5)
    assert [each.body for each in found] == BODIES


def test_a_question_that_is_lost_with_its_link_is_asked_again():
    cluster = MemoryCluster()
    limited(cluster, "b", **{"x-max-length": 5})
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=TO_DEAD)
    cluster.late = {("a", "b")}
    rejected(ch, BODIES)
    cluster.cuts = {frozenset("ab")}
    cluster.run()
    cluster.cuts, cluster.late = set(), set()
    assert [each.body for each in drained(cluster, "b", 5)] == BODIES


def test_letters_leave_their_source_when_the_full_queue_is_deleted():
    cluster = MemoryCluster()
    limited(cluster, "b", **{"x-max-length": 5})
    ch = declared(cluster, "a", **TO_DEAD)
    rejected(ch, BODIES)
    ch.call(Queue.Delete(queue="dead"), Queue.DeleteOk)
    cluster.advance(1.5)
    assert queue(cluster, "a").blocked_dead_letters() == 0


def test_a_leader_of_release_0_3_is_not_asked_for_room():
    cluster = MemoryCluster()
    run_version(cluster, "b", "0.3.0")
    limited(cluster, "b", **{"x-max-length": 5})
    ch = declared(cluster, "a", **TO_DEAD)
    rejected(ch, BODIES)
    cluster.advance(0.5)
    assert queue(cluster, "b", "dead").ready_count() == len(BODIES)


def test_a_remote_target_is_fed_as_soon_as_it_has_room():
    """No time passes, so no retry timer fires."""
    cluster = MemoryCluster()
    limited(cluster, "b", **{"x-max-length": 1})
    rejected(declared(cluster, "a", **TO_DEAD), BODIES)
    assert channel(cluster, "b").get_bodies("dead") == BODIES
    assert queue(cluster, "b", "dead").ledger.counts(reasons.REFUSALS) == {}
