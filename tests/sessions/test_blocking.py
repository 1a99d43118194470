"""Which clients receive connection.blocked during an alarm."""

from __future__ import annotations

import pytest
from pamqp.commands import Connection, Queue

from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode()


def confirming(node: MemoryNode) -> Channel:
    """A channel with confirms, and the durable queue `q`."""
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    return ch


def test_who_is_answered_in_time_hears_nothing(node: MemoryNode) -> None:
    """Whenever the broker looks, it waits, but each time for another answer."""
    ch = confirming(node)
    node.measured(disk_is_low=True)
    for number in range(20):
        node.disk_is_slow = True
        ch.send(Queue.Declare(queue=f"q{number}", durable=True))
        node.advance(0.9)
        node.disk_is_slow = False
        node.run()
        ch.expect(Queue.DeclareOk)
    assert not ch.peer.waiting()


def test_who_waits_without_an_alarm_hears_nothing(node: MemoryNode) -> None:
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    node.advance(10)
    node.measured(memory_is_low=True)
    node.measured()
    node.advance(10)
    assert not ch.peer.waiting()


def test_who_still_waits_after_the_alarm_is_blocked_until_the_answer_comes(
    node: MemoryNode,
) -> None:
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    node.measured(disk_is_low=True)
    # Another alarm makes it no later.
    node.measured(disk_is_low=True, memory_is_low=True)
    assert not ch.peer.waiting()
    node.advance(3)
    ch.peer.expect(Connection.Blocked)
    node.measured()
    node.advance(10)
    assert not ch.peer.waiting()
    # It is read again.
    ch.publish(key="nowhere")
    assert node.core_client(ch.peer).pending_commands.commands == []
    node.disk_is_slow = False
    node.advance(2)
    ch.peer.expect(Connection.Unblocked)
    assert node.log_lines[-1].endswith(" is no longer blocked")
    ch.expect_confirms(2)


def test_who_is_answered_as_the_alarm_ends_is_blocked_no_longer(node: MemoryNode) -> None:
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    node.measured(disk_is_low=True)
    node.advance(1.1)
    ch.peer.expect(Connection.Blocked)
    node.disk_is_slow = False
    node.measured()
    node.advance(0.1)
    ch.peer.expect(Connection.Unblocked)


def test_an_alarm_that_is_over_at_once_leaves_nobody_blocked(node: MemoryNode) -> None:
    """It began and ended between two turns, and a publish came in between."""
    ch = confirming(node)
    node.node.limit_disk(100)
    node.paused = True
    ch.publish(key="q")
    node.node.disk_measured(99, node.now)
    node.hand_over()
    node.node.disk_measured(1000, node.now)
    node.paused = False
    node.advance(1)
    ch.peer.expect(Connection.Blocked)
    ch.peer.expect(Connection.Unblocked)
    ch.expect_confirms(1)


def test_alarms_that_come_and_go_do_not_make_the_looks_more_frequent(node: MemoryNode) -> None:
    """Who is looked at too soon is told of an alarm though the answer is in time."""
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    for _ in range(3):
        node.measured(disk_is_low=True)
        node.advance(1.3)
        node.measured()
        node.advance(0.3)
    node.measured(disk_is_low=True)
    looks = []
    for _ in range(3):
        looks.append(node.node.next_deadline() or 0.0)
        node.advance(looks[-1] - node.now)
    assert looks[2] - looks[0] == pytest.approx(2.0)


def test_nothing_is_looked_at_without_an_alarm(node: MemoryNode) -> None:
    confirming(node)
    node.measured(disk_is_low=True)
    node.advance(3)
    node.measured()
    node.advance(3)
    assert node.node.next_deadline() is None
