"""A large batch of commands is spread over several turns, so other clients are not starved."""

from __future__ import annotations

from pamqp import frame
from pamqp.commands import Connection, Queue

from amqbroker.queues.turn import CONNECTION_SHARE_DIVISOR, METHOD_WORK, WORK_PER_TURN
from tests.core.house import PERSISTENT, House, core
from tests.semantics.peer import Channel

QUEUES = 50


def _fanout(house: House, ch: Channel) -> None:
    """A fanout to so many queues, and turns in which eight of its messages are enough."""
    ch.declare_exchange("x", "fanout")
    for number in range(QUEUES):
        ch.declare_queue(f"q{number}")
        ch.bind(f"q{number}", "x")
    core(house.node).turn.work_max = 8 * QUEUES


def test_one_read_of_much_work_is_many_turns(house: House, ch: Channel) -> None:
    """Meanwhile a small question is answered at once, and then all has come, in order."""
    _fanout(house, ch)
    other = house.channel()
    house.paused = True
    for number in range(100):
        ch.publish(b"%d" % number, exchange="x")
    ch.send(Queue.Delete(queue="q1"))
    other.send(Queue.Declare(queue="q0", passive=True))
    house.hand_over()
    assert 0 < house.queue("q0").ready_count() < 8
    assert house.node.must_pause(house.core_client(ch.peer).id)
    house.node.end_turn(house.now)
    house.take_output(other.peer)
    assert other.expect(Queue.DeclareOk).message_count < 8
    while house.node.has_work():
        before = house.queue("q0").ready_count()
        house.node.end_turn(house.now)
        assert house.queue("q0").ready_count() <= before + 8
    house.paused = False
    house.run()
    assert ch.expect(Queue.DeleteOk).message_count == 100
    assert ch.get_bodies("q0") == [b"%d" % number for number in range(100)]


def test_many_who_ask_for_much_take_turns(house: House, ch: Channel) -> None:
    """Nobody waits until another one has had all."""
    _fanout(house, ch)
    publishers = [house.channel() for _ in range(20)]
    house.paused = True
    for number, publisher in enumerate(publishers):
        for _ in range(20):
            publisher.publish(b"%d" % number, exchange="x")
    house.hand_over()
    for _ in range(20):
        house.node.end_turn(house.now)
    entries = house.queue("q0").line.ready.entries()
    assert len(entries) < 200
    assert len({entry.message.body for entry in entries}) == 20
    house.paused = False
    house.run()
    assert house.queue("q0").ready_count() == 400


def test_what_cannot_be_read_comes_after_what_came_before_it(house: House, ch: Channel) -> None:
    _fanout(house, ch)
    other = house.channel()
    house.paused = True
    for _ in range(20):
        other.publish(exchange="x")
    other.peer.transport.send(b"\x09no frame at all")
    house.paused = False
    house.run()
    assert other.peer.expect(Connection.Close).reply_code == 501
    assert house.queue("q0").ready_count() == 20


def test_a_turn_serves_as_many_queues_as_it_has_time_for(house: House, ch: Channel) -> None:
    """Those that had to wait are the first of the next one."""
    _fanout(house, ch)
    turn = core(house.node).turn
    turn.work_max = QUEUES // 2
    house.paused = True
    ch.publish(exchange="x")
    house.hand_over()
    assert len(turn.scheduled_queues) == QUEUES
    house.node.end_turn(house.now)
    assert 0 < len(turn.scheduled_queues) < QUEUES
    house.paused = False
    house.run()
    assert not turn.scheduled_queues


def test_who_waits_for_turns_cannot_send_heartbeats(house: House, ch: Channel) -> None:
    """Its socket may be full."""
    _fanout(house, ch)
    publisher = house.connect(heartbeat=1).open_channel()
    house.paused = True
    for _ in range(100):
        publisher.publish(exchange="x")
    house.hand_over()
    client = house.core_client(publisher.peer)
    for _ in range(5):
        house.now += 1
        house.node.fire_timers(house.now)
        house.node.end_turn(house.now)
    assert client.pending_commands.commands
    assert not client.is_closing()
    house.paused = False


def test_publishers_wait_for_the_disk_in_the_middle_of_a_read(house: House, ch: Channel) -> None:
    """What they sent is not all taken in before anybody looks; then they go on by themselves."""
    _fanout(house, ch)
    ch.declare_queue("durable", durable=True)
    ch.bind("durable", "x")
    broker = core(house.node)
    house.disk_is_slow = True
    house.paused = True
    for _ in range(100):
        ch.publish(bytes(20_000), exchange="x", properties=PERSISTENT)
    house.hand_over()
    for _ in range(50):
        house.node.end_turn(house.now)
    taken = house.queue("durable").ready_count()
    assert taken < 70
    assert broker.deferred_publishers
    assert not house.node.has_work()
    house.paused = False
    house.disk_is_slow = False
    house.run()
    assert house.queue("durable").ready_count() == 100
    assert not broker.deferred_publishers


def test_a_flood_of_methods_is_executed_in_small_steps():
    house = House()
    ch = house.channel()
    queues = house.node.broker.vhosts["/"].queues
    data = b"".join(frame.marshal(Queue.Declare(queue=f"q{n}"), 1) for n in range(2000))
    house.node.client_received(house.core_client(ch.peer).id, data, house.now)
    assert 0 < len(queues) <= WORK_PER_TURN // CONNECTION_SHARE_DIVISOR // METHOD_WORK
    house.run()
    assert len(queues) == 2000
