"""Which clients receive connection.blocked during an alarm."""

import pytest
from pamqp.commands import Connection, Queue

from amqbroker.sessions.flow.pending_commands import RESUME_WORK
from amqbroker.sessions.registry import registry_of
from tests.support.budgets import NOTICES_PER_TURN
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode()


def confirming(node: MemoryNode) -> Channel:
    """Return a channel in confirm mode, and declare the durable queue `q`."""
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    return ch


def test_a_client_that_gets_prompt_replies_is_not_sent_connection_blocked(node: MemoryNode) -> None:
    """During an alarm, each periodic check finds the client waiting, but for a new reply."""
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


def test_a_waiting_client_is_not_sent_connection_blocked_without_an_alarm(node: MemoryNode) -> None:
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    node.advance(10)
    node.measured(memory_is_low=True)
    node.measured()
    node.advance(10)
    assert not ch.peer.waiting()


def test_a_client_stays_blocked_after_the_alarm_until_its_confirm_arrives(
    node: MemoryNode,
) -> None:
    ch = confirming(node)
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    node.measured(disk_is_low=True)
    # A second alarm does not postpone the notification.
    node.measured(disk_is_low=True, memory_is_low=True)
    assert not ch.peer.waiting()
    node.advance(3)
    ch.peer.expect(Connection.Blocked)
    node.measured()
    node.advance(10)
    assert not ch.peer.waiting()
    # The broker reads from the connection again.
    ch.publish(key="nowhere")
    assert node.core_client(ch.peer).pending_commands.commands == []
    node.disk_is_slow = False
    node.advance(2)
    ch.peer.expect(Connection.Unblocked)
    assert node.log_lines[-1].endswith(" is no longer blocked")
    ch.expect_confirms(2)


def test_a_client_confirmed_as_the_alarm_clears_is_unblocked_promptly(node: MemoryNode) -> None:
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


def test_a_connection_blocked_by_a_momentary_alarm_is_unblocked_again(node: MemoryNode) -> None:
    """The alarm is set and cleared within one turn, with a publish in between."""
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


def test_flapping_alarms_do_not_shorten_the_check_interval(node: MemoryNode) -> None:
    """The broker checks for waiting clients periodically during an alarm.

    An early check would send connection.blocked to a client whose reply is on time.
    """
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


def test_the_blocked_check_timer_stops_when_the_alarm_clears(node: MemoryNode) -> None:
    confirming(node)
    node.measured(disk_is_low=True)
    node.advance(3)
    node.measured()
    node.advance(3)
    assert node.node.next_deadline() is None


def test_many_clients_are_unblocked_in_several_turns(node: MemoryNode) -> None:
    channels = [node.channel() for _ in range(2 * NOTICES_PER_TURN + 5)]
    node.measured(memory_is_low=True)
    for ch in channels:
        ch.publish(key="nowhere")
        ch.peer.expect(Connection.Blocked)
    node.paused = True
    node.measured()
    node.node.end_turn(node.now)
    clients = registry_of(node.broker).clients.values()
    assert sum(client.blocked_notice_sent for client in clients) >= 5
    node.paused = False
    node.advance(2)
    for ch in channels:
        ch.peer.expect(Connection.Unblocked)
        assert not ch.peer.waiting()


@pytest.mark.long
def test_many_blocked_publishers_resume_in_several_turns(node: MemoryNode) -> None:
    per_turn = node.broker.budget.size // RESUME_WORK
    channels = [node.channel() for _ in range(per_turn + 5)]
    channels[0].declare_queue("q")
    node.measured(memory_is_low=True)
    for ch in channels:
        ch.publish(key="q")
    node.paused = True
    node.measured()
    node.node.end_turn(node.now)
    assert 0 < node.queue("q").ready_count() <= per_turn
    node.paused = False
    node.run()
    assert node.queue("q").ready_count() == len(channels)
