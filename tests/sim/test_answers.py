"""The check for unanswered requests fails when it must, and only then."""

import pytest
from pamqp.commands import Basic

from tests.sim.answers import WAIT_S_MAX, answered
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster

pytestmark = pytest.mark.long
REQUESTS = {
    "a publish to 'q'": lambda ch: ch.publish(key="q"),
    "Basic.Get 'q'": lambda ch: ch.send(Basic.Get(queue="q")),
}


@pytest.fixture
def ch():
    with answered():
        found = channel(MemoryCluster("a", "a"), "a")
        found.declare_queue("q")
        found.confirm()
        yield found


def wait(node):
    for _ in range(int(WAIT_S_MAX) + 2):
        node.cluster.now = node.now = node.now + 1
        node.pass_deadline()
        node.run()


@pytest.mark.parametrize("name", REQUESTS)
def test_only_a_request_without_an_answer_fails_the_run(ch, name):
    node = ch.peer.transport._broker
    REQUESTS[name](ch)
    wait(node)
    node.sockets_are_full = True
    REQUESTS[name](ch)
    with pytest.raises(AssertionError, match=f"{name} on node a has no answer"):
        wait(node)


def test_an_alarm_may_hold_a_publisher_that_has_been_told(ch):
    node = ch.peer.transport._broker
    node.measured(memory_is_low=True)
    ch.publish(key="q")
    ch.publish(key="q")
    wait(node)
    assert ch.peer.transport.is_blocked
    assert ch.peer.transport.waits(node.now)
