"""A large batch of commands is spread over several turns, so other clients are not starved."""

from __future__ import annotations

from pamqp import frame
from pamqp.commands import Connection, Queue

from amqbroker.queues.turn import CONNECTION_SHARE_DIVISOR, METHOD_WORK, WORK_PER_TURN
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel

QUEUES = 50


def _fanout(node: MemoryNode, ch: Channel) -> None:
    """A fanout to so many queues, and turns in which eight of its messages are enough."""
    ch.declare_exchange("x", "fanout")
    for number in range(QUEUES):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "x")
    node.broker.turn.work_max = 8 * QUEUES


def test_one_read_of_much_work_is_many_turns(node: MemoryNode, ch: Channel) -> None:
    """Meanwhile a small question is answered at once, and then all has come, in order."""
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


def test_many_who_ask_for_much_take_turns(node: MemoryNode, ch: Channel) -> None:
    """Nobody waits until another one has had all."""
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


def test_what_cannot_be_read_comes_after_what_came_before_it(node: MemoryNode, ch: Channel) -> None:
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


def test_a_turn_serves_as_many_queues_as_it_has_time_for(node: MemoryNode, ch: Channel) -> None:
    """Those that had to wait are the first of the next one."""
    _fanout(node, ch)
    turn = node.broker.turn
    turn.work_max = QUEUES // 2
    node.paused = True
    ch.publish(exchange="x")
    node.hand_over()
    assert len(turn.scheduled_queues) == QUEUES
    node.node.end_turn(node.now)
    assert 0 < len(turn.scheduled_queues) < QUEUES
    node.paused = False
    node.run()
    assert not turn.scheduled_queues


def test_who_waits_for_turns_cannot_send_heartbeats(node: MemoryNode, ch: Channel) -> None:
    """Its socket may be full."""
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


def test_publishers_wait_for_the_disk_in_the_middle_of_a_read(
    node: MemoryNode, ch: Channel
) -> None:
    """What they sent is not all taken in before anybody looks; then they go on by themselves."""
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
    assert broker.deferred_publishers
    assert not node.node.has_work()
    node.paused = False
    node.disk_is_slow = False
    node.run()
    assert node.queue("durable").ready_count() == 100
    assert not broker.deferred_publishers


def test_a_flood_of_methods_is_executed_in_small_steps():
    node = MemoryNode()
    ch = node.channel()
    queues = node.broker.vhosts["/"].queues
    data = b"".join(frame.marshal(Queue.Declare(queue=f"q{n}"), 1) for n in range(2000))
    node.node.client_received(node.core_client(ch.peer).id, data, node.now)
    assert 0 < len(queues) <= WORK_PER_TURN // CONNECTION_SHARE_DIVISOR // METHOD_WORK
    node.run()
    assert len(queues) == 2000
