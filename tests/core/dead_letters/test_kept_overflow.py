"""The length limit of an `at-least-once` queue loses no message, and bounds those that wait."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import AT_LEAST_ONCE, FULL, add_target

LIMITED = AT_LEAST_ONCE | {"x-max-length": 2}
NUMBERS = [b"%d" % number for number in range(10)]


def publish(ch, bodies):
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)


def test_dead_letters_wait_while_the_node_of_their_target_restarts():
    cluster = MemoryCluster()
    add_target(channel(cluster, "b"))
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=LIMITED)
    cluster.stop_cleanly("b")
    cluster.advance(5.0)
    ch.confirm()
    publish(ch, NUMBERS)
    cluster.advance(1.0)
    ch.expect_confirms(len(NUMBERS))
    cluster.nodes["b"].start()
    cluster.advance(5.0)
    assert (ch.get_bodies("dead"), ch.get_bodies("q")) == (NUMBERS[:-2], NUMBERS[-2:])


@pytest.mark.parametrize("has_full_target", [False, True])
@pytest.mark.parametrize("is_clean", [False, True])
def test_they_survive_a_restart(node, ch, has_full_target, is_clean):
    if has_full_target:
        add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=LIMITED)
    publish(ch, NUMBERS)
    node.restart(clean=is_clean)
    ch = node.channel()
    add_target(ch)
    ch.delete_queue("full")
    node.advance(1.0)
    assert (ch.get_bodies("dead"), ch.get_bodies("q")) == (NUMBERS[:-2], NUMBERS[-2:])


def test_a_queue_whose_dead_letters_have_no_route_keeps_its_newest_messages(node, ch):
    node.broker.context.dead_letters.blocked_max = 6
    ch.declare_queue("q", durable=True, arguments=LIMITED)
    publish(ch, NUMBERS)
    add_target(ch)
    node.advance(1.0)
    assert (ch.get_bodies("dead"), ch.get_bodies("q")) == (NUMBERS[:3], NUMBERS[-2:])


def test_a_full_queue_refuses_publishes_while_too_many_wait_and_still_delivers(node, ch):
    node.broker.context.dead_letters.blocked_max = 6
    add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=LIMITED)
    ch.confirm()

    def is_confirmed(body):
        publish(ch, [body])
        return isinstance(ch.expect((Basic.Ack, Basic.Nack)), Basic.Ack)

    assert [is_confirmed(body) for body in NUMBERS[:6]] == [True] * 5 + [False]
    assert ch.get_bodies("q") == NUMBERS[3:5]
    assert [is_confirmed(body) for body in NUMBERS[5:8]] == [True, True, False]
    add_target(ch)
    ch.delete_queue("full")
    node.advance(1.0)
    assert is_confirmed(NUMBERS[7])
    assert ch.get_bodies("dead") == [*NUMBERS[:3], NUMBERS[5]]


@pytest.mark.long
def test_a_lowered_limit_does_not_load_a_backlog_that_could_only_wait(node, ch):
    node.broker.context.dead_letters.blocked_max = 6
    add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    publish(ch, [b"x"] * 5000)
    set_policy(node.broker, "/", "p", "^q$", {"max-length": 1})
    node.advance(1.0)
    assert node.queue("q").ready_count() > 1
    add_target(ch)
    ch.delete_queue("full")
    node.advance(2.0)
    assert (node.queue("q").ready_count(), node.queue("dead").ready_count()) == (1, 4999)
