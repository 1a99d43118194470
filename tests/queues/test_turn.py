"""The work lists of a turn have no duplicates, and are empty when the turn ends."""

from __future__ import annotations

from pamqp.commands import Basic

from amqbroker.queues.turn import Turn
from tests.core.house import House, core
from tests.semantics.peer import Channel


def test_a_new_turn_has_nothing_to_do() -> None:
    turn = Turn()
    assert (turn.scheduled_queues, turn.discards, turn.log_lines, turn.delivery_sequence) == (
        [],
        [],
        [],
        0,
    )


def test_whoever_has_something_to_do_is_listed_once(house: House, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.confirm()
    house.paused = True
    for _ in range(3):
        ch.publish(key="q")
        ch.send(Basic.Qos(prefetch_count=1))
    house.hand_over()
    broker = core(house.node)
    assert [queue.name for queue in broker.turn.scheduled_queues] == ["q"]
    assert [channel.number for channel in broker.channels_to_confirm] == [ch.number]
    assert broker.clients_with_output == [house.core_client(ch.peer)]
    house.paused = False
    house.run()
    assert (
        broker.turn.scheduled_queues,
        broker.channels_to_confirm,
        broker.clients_with_output,
    ) == ([], [], [])
