"""The work lists of a turn have no duplicates, and are empty when the turn ends."""

from pamqp.commands import Basic

from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_a_new_turn_has_empty_work_lists() -> None:
    context = QueueContext(FEATURES)
    assert (
        context.scheduled_queues,
        context.dead_letters.batches,
        context.log_lines,
        context.delivery_sequence,
    ) == (
        [],
        [],
        [],
        0,
    )


def test_queues_channels_and_clients_are_scheduled_once_per_turn(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.confirm()
    node.paused = True
    for _ in range(3):
        ch.publish(key="q")
        ch.send(Basic.Qos(prefetch_count=1))
    node.hand_over()
    broker, registry = node.broker, node.node.registry
    assert [queue.name for queue in broker.context.scheduled_queues] == ["q"]
    assert [channel.number for channel in registry.channels_to_confirm] == [ch.number]
    assert registry.clients_with_output == [node.core_client(ch.peer)]
    node.paused = False
    node.run()
    assert (
        broker.context.scheduled_queues,
        registry.channels_to_confirm,
        registry.clients_with_output,
    ) == ([], [], [])
