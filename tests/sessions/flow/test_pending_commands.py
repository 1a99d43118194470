"""A large batch of commands is spread over several turns, so other clients are not starved."""

import pytest
from pamqp import frame
from pamqp.commands import Connection, Queue

from amqbroker.core.broker import QUEUE_CREATION_COST
from amqbroker.exchanges.consistent_hash import SCORES_PER_WORK
from amqbroker.runtime.scheduler import METHOD_WORK, SHARE_COUNT, WORK_PER_TURN
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel

QUEUES = 50


def _fanout(node: MemoryNode, ch: Channel) -> None:
    """Bind `QUEUES` queues to a fanout exchange, and limit a turn to eight publishes."""
    ch.declare_exchange("x", "fanout")
    for number in range(QUEUES):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "x")
    node.broker.budget.size = 8 * QUEUES


def test_a_large_read_is_executed_over_several_turns(node: MemoryNode, ch: Channel) -> None:
    """Another client gets its reply meanwhile, and the messages stay in order."""
    _fanout(node, ch)
    other = node.channel()
    node.paused = True
    for number in range(100):
        ch.publish(b"%d" % number, exchange="x")
    ch.send(Queue.Delete(queue="q1"))
    other.send(Queue.Declare(queue="q0", passive=True))
    node.hand_over()
    assert 0 < node.queue("q0").ready_count() < 8
    assert node.node.must_pause(node.core_client(ch.peer).id)
    node.node.end_turn(node.now)
    node.take_output(other.peer)
    assert other.expect(Queue.DeclareOk).message_count < 8
    while node.node.has_work():
        before = node.queue("q0").ready_count()
        node.node.end_turn(node.now)
        assert node.queue("q0").ready_count() <= before + 8
    node.paused = False
    node.run()
    assert ch.expect(Queue.DeleteOk).message_count == 100
    assert ch.get_bodies("q0") == [b"%d" % number for number in range(100)]


def test_busy_publishers_are_served_round_robin(node: MemoryNode, ch: Channel) -> None:
    _fanout(node, ch)
    publishers = [node.channel() for _ in range(20)]
    node.paused = True
    for number, publisher in enumerate(publishers):
        for _ in range(20):
            publisher.publish(b"%d" % number, exchange="x")
    node.hand_over()
    for _ in range(20):
        node.node.end_turn(node.now)
    entries = node.queue("q0").line.ready.entries()
    assert len(entries) < 200
    assert len({entry.message.body for entry in entries}) == 20
    node.paused = False
    node.run()
    assert node.queue("q0").ready_count() == 400


def test_a_frame_error_is_raised_after_the_preceding_commands_are_executed(
    node: MemoryNode, ch: Channel
) -> None:
    _fanout(node, ch)
    other = node.channel()
    node.paused = True
    for _ in range(20):
        other.publish(exchange="x")
    other.peer.transport.send(b"\x09no frame at all")
    node.paused = False
    node.run()
    assert other.peer.expect(Connection.Close).reply_code == 501
    assert node.queue("q0").ready_count() == 20


def test_queues_beyond_a_turns_work_budget_are_served_in_later_turns(
    node: MemoryNode, ch: Channel
) -> None:
    _fanout(node, ch)
    context = node.broker.context
    context.budget.size = QUEUES // 2
    node.paused = True
    ch.publish(exchange="x")
    node.hand_over()
    assert len(context.scheduled_queues) == QUEUES
    node.node.end_turn(node.now)
    assert 0 < len(context.scheduled_queues) < QUEUES
    node.paused = False
    node.run()
    assert not context.scheduled_queues


def test_a_connection_with_pending_commands_does_not_time_out(
    node: MemoryNode, ch: Channel
) -> None:
    """The broker is not reading the socket meanwhile, so the client's heartbeats may not arrive."""
    _fanout(node, ch)
    publisher = node.connect(heartbeat=1).open_channel()
    node.paused = True
    for _ in range(100):
        publisher.publish(exchange="x")
    node.hand_over()
    client = node.core_client(publisher.peer)
    for _ in range(5):
        node.now += 1
        node.node.fire_timers(node.now)
        node.node.end_turn(node.now)
    assert client.pending_commands.commands
    assert not client.is_closing()
    node.paused = False


def test_disk_backpressure_pauses_a_publisher_in_the_middle_of_a_read(
    node: MemoryNode, ch: Channel
) -> None:
    """The remaining publishes resume when the disk has caught up."""
    _fanout(node, ch)
    ch.declare_queue("durable", durable=True)
    ch.bind("durable", "x")
    broker = node.broker
    node.disk_is_slow = True
    node.paused = True
    for _ in range(100):
        ch.publish(bytes(20_000), exchange="x", properties=PERSISTENT)
    node.hand_over()
    for _ in range(50):
        node.node.end_turn(node.now)
    taken = node.queue("durable").ready_count()
    assert taken < 70
    assert broker.backpressure_ended.waiters
    assert not node.node.has_work()
    node.paused = False
    node.disk_is_slow = False
    node.run()
    assert node.queue("durable").ready_count() == 100
    assert not broker.backpressure_ended.waiters


def test_a_flood_of_methods_is_executed_in_small_steps():
    node = MemoryNode()
    ch = node.channel()
    queues = node.broker.vhosts["/"].queues
    data = b"".join(frame.marshal(Queue.Declare(queue=f"q{n}"), 1) for n in range(2000))
    node.node.client_received(node.core_client(ch.peer).id, data, node.now)
    assert 0 < len(queues) <= WORK_PER_TURN // SHARE_COUNT // METHOD_WORK
    node.run()
    assert len(queues) == 2000


def test_a_connection_whose_close_is_pending_gets_no_requeued_messages(node, ch) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"m")
    workers = [node.channel() for _ in range(10)]
    for worker in workers:
        worker.consume("q")
    node.broker.budget.size = 2 * METHOD_WORK
    node.paused = True
    for worker in workers:
        worker.peer.send(0, Connection.Close(200, "", 0, 0))
    node.hand_over()
    node.paused = False
    node.run()
    assert (node.queue("q").ready_count(), node.queue("q").traffic.delivered) == (1, 1)


@pytest.mark.parametrize("header", ["", "key"])
def test_hashing_new_keys_over_many_queues_counts_as_work(node, ch, header):
    arguments = {"x-partitions": 4 * SCORES_PER_WORK} | ({"hash-header": header} if header else {})
    ch.declare_exchange("x", "x-consistent-hash", arguments=arguments)

    def work_of_publishing():
        node.paused = True
        for number in range(10):
            ch.publish(b"m", exchange="x", key=str(number), headers={"key": str(number)})
        before = node.broker.budget.used
        node.hand_over()
        work = node.broker.budget.used - before
        node.paused = False
        node.run()
        return work

    assert work_of_publishing() - work_of_publishing() >= 10 * 4


@pytest.mark.parametrize("source", ["amq.rabbitmq.trace", "amq.rabbitmq.event"])
def test_copies_of_traces_and_events_count_as_work(node, ch, source):
    for number in range(QUEUES):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", source, "#")
    node.vhost().trace(True)
    node.paused = True
    ch.publish(b"m", key="nowhere")
    ch.send(Queue.Declare(queue="new"))
    before, copies = node.broker.budget.used, node.queue("q0").ready_count()
    node.hand_over()
    assert node.queue("q0").ready_count() == copies + 1
    assert node.broker.budget.used - before > QUEUES + QUEUE_CREATION_COST
