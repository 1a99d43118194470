"""Which clients receive connection.blocked during an alarm."""

from __future__ import annotations

import pytest
from pamqp.commands import Connection, Queue

from tests.core.house import PERSISTENT, House
from tests.semantics.peer import Channel


@pytest.fixture
def house() -> House:
    return House()


def confirming(house: House) -> Channel:
    """A channel with confirms, and the durable queue `q`."""
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    return ch


def test_who_is_answered_in_time_hears_nothing(house: House) -> None:
    """Whenever the broker looks, it waits, but each time for another answer."""
    ch = confirming(house)
    house.measured(disk_is_low=True)
    for number in range(20):
        house.disk_is_slow = True
        ch.send(Queue.Declare(queue=f"q{number}", durable=True))
        house.advance(0.9)
        house.disk_is_slow = False
        house.run()
        ch.expect(Queue.DeclareOk)
    assert not ch.peer.waiting()


def test_who_waits_without_an_alarm_hears_nothing(house: House) -> None:
    ch = confirming(house)
    house.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    house.advance(10)
    house.measured(memory_is_low=True)
    house.measured()
    house.advance(10)
    assert not ch.peer.waiting()


def test_who_still_waits_after_the_alarm_is_blocked_until_the_answer_comes(house: House) -> None:
    ch = confirming(house)
    house.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    house.measured(disk_is_low=True)
    # Another alarm makes it no later.
    house.measured(disk_is_low=True, memory_is_low=True)
    assert not ch.peer.waiting()
    house.advance(3)
    ch.peer.expect(Connection.Blocked)
    house.measured()
    house.advance(10)
    assert not ch.peer.waiting()
    # It is read again.
    ch.publish(key="nowhere")
    assert house.core_client(ch.peer).pending_commands.commands == []
    house.disk_is_slow = False
    house.advance(2)
    ch.peer.expect(Connection.Unblocked)
    assert house.log_lines[-1].endswith(" is no longer blocked")
    ch.expect_confirms(2)


def test_who_is_answered_as_the_alarm_ends_is_blocked_no_longer(house: House) -> None:
    ch = confirming(house)
    house.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    house.measured(disk_is_low=True)
    house.advance(1.1)
    ch.peer.expect(Connection.Blocked)
    house.disk_is_slow = False
    house.measured()
    house.advance(0.1)
    ch.peer.expect(Connection.Unblocked)


def test_an_alarm_that_is_over_at_once_leaves_nobody_blocked(house: House) -> None:
    """It began and ended between two turns, and a publish came in between."""
    ch = confirming(house)
    house.node.limit_disk(100)
    house.paused = True
    ch.publish(key="q")
    house.node.disk_measured(99, house.now)
    house.hand_over()
    house.node.disk_measured(1000, house.now)
    house.paused = False
    house.advance(1)
    ch.peer.expect(Connection.Blocked)
    ch.peer.expect(Connection.Unblocked)
    ch.expect_confirms(1)


def test_alarms_that_come_and_go_do_not_make_the_looks_more_frequent(house: House) -> None:
    """Who is looked at too soon is told of an alarm though the answer is in time."""
    ch = confirming(house)
    house.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    for _ in range(3):
        house.measured(disk_is_low=True)
        house.advance(1.3)
        house.measured()
        house.advance(0.3)
    house.measured(disk_is_low=True)
    looks = []
    for _ in range(3):
        looks.append(house.node.next_deadline() or 0.0)
        house.advance(looks[-1] - house.now)
    assert looks[2] - looks[0] == pytest.approx(2.0)


def test_nothing_is_looked_at_without_an_alarm(house: House) -> None:
    confirming(house)
    house.measured(disk_is_low=True)
    house.advance(3)
    house.measured()
    house.advance(3)
    assert house.node.next_deadline() is None
