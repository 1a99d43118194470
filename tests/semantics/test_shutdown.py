"""Closing connections, heartbeats and blocked publishers."""

import pytest
from pamqp import heartbeat
from pamqp.commands import Channel as ChannelClass
from pamqp.commands import Connection, Queue

from tests.support import wire

from .conftest import Bench


def test_close_requeues_and_deletes_before_close_ok(bench: Bench) -> None:
    ch, watcher = bench.channel(), bench.channel()
    queue, exclusive = bench.name(), bench.name()
    ch.declare_queue(queue)
    ch.declare_queue(exclusive, exclusive=True)
    ch.fill(queue, b"m")
    ch.must_get(queue)
    ch.peer.close()
    assert not watcher.queue_exists(exclusive)
    watcher.wait_ready(queue, 1)
    assert watcher.must_get(queue).redelivered


def test_an_exclusive_name_can_be_taken_again_at_once(bench: Bench) -> None:
    queue = bench.name()
    for _ in range(3):
        ch = bench.channel()
        ch.declare_queue(queue, exclusive=True)
        ch.peer.close()


def test_errors_end_the_channels_before_the_close_is_sent(bench: Bench) -> None:
    ch, watcher = bench.channel(), bench.channel()
    exclusive = bench.name()
    ch.declare_queue(exclusive, exclusive=True)
    ch.send(ChannelClass.Flow(False))
    close = ch.peer.expect(Connection.Close)
    assert close.reply_code == 540
    assert not watcher.queue_exists(exclusive)


def test_closing_connection_ignores_all_but_close_ok(bench: Bench) -> None:
    ch, watcher = bench.channel(), bench.channel()
    queue = bench.name()
    watcher.declare_queue(queue)
    ch.send(ChannelClass.Flow(False))
    assert ch.peer.expect(Connection.Close).reply_code == 540
    ch.publish(b"late", key=queue)
    ch.send(Queue.Delete(queue=queue))
    ch.peer.send(0, Connection.CloseOk())
    ch.peer.expect_dropped()
    watcher.sync(queue)
    watcher.wait_ready(queue, 0)


def test_a_client_that_never_answers_is_dropped(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.send(ChannelClass.Flow(False))
    assert ch.peer.expect(Connection.Close).reply_code == 540
    memory_bench.advance(31)
    ch.peer.expect_dropped()


def test_close_while_closing_is_answered(bench: Bench) -> None:
    ch = bench.channel()
    ch.send(ChannelClass.Flow(False))
    assert ch.peer.expect(Connection.Close).reply_code == 540
    ch.peer.send(0, Connection.Close(200, "bye", 0, 0))
    ch.peer.expect(Connection.CloseOk)


def test_each_close_of_a_client_is_answered(bench: Bench) -> None:
    """A client with several threads may send more than one close."""
    peer = bench.connect()
    for _ in range(2):
        peer.send(0, Connection.Close(200, "bye", 0, 0))
    for _ in range(2):
        peer.expect(Connection.CloseOk)
    peer.send(0, Connection.Close(200, "bye", 0, 0))
    peer.expect(Connection.CloseOk)


def test_idle_connection_receives_heartbeats(memory_bench: Bench) -> None:
    peer = memory_bench.connect(heartbeat=10)
    for _ in range(5):
        memory_bench.advance(10)
        peer.send(0, heartbeat.Heartbeat())
        assert not peer.waiting()
        assert peer.heartbeats
        assert set(peer.heartbeats) == {0}
        peer.heartbeats.clear()


def test_other_writes_suppress_heartbeats(memory_bench: Bench) -> None:
    peer = memory_bench.connect(heartbeat=10)
    ch = peer.open_channel()
    for _ in range(20):
        memory_bench.advance(2.0)
        ch.sync()
    assert peer.heartbeats == []


@pytest.mark.parametrize("last_byte_s", [0.0, 5.0, 9.5])
def test_a_silent_peer_is_dropped_between_two_and_three_intervals(
    memory_bench: Bench, last_byte_s: float
) -> None:
    peer = memory_bench.connect(heartbeat=10)
    memory_bench.advance(last_byte_s)
    peer.send_raw(wire.frame(wire.HEARTBEAT, 0, b""))
    memory_bench.advance(19.5)
    assert not peer.waiting()
    assert not peer.transport.closed
    memory_bench.advance(11)
    peer.expect_dropped()


def test_any_received_byte_counts_as_activity(memory_bench: Bench) -> None:
    peer = memory_bench.connect(heartbeat=10)
    queue = memory_bench.name()
    ch = peer.open_channel()
    ch.declare_queue(queue)
    peer.send_raw(wire.publish(ch.number, "", queue) + wire.header(ch.number, 8))
    whole = wire.body(ch.number, b"a part a")
    for byte in whole:
        memory_bench.advance(9.0)
        peer.send_raw(bytes([byte]))
    ch.wait_ready(queue, 1)
    assert peer.is_alive()


def test_a_client_that_stops_reading_is_dropped(memory_bench: Bench) -> None:
    ch, watcher = memory_bench.channel(), memory_bench.channel()
    queue = memory_bench.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"m")
    ch.must_get(queue)
    memory_bench.node.stall(ch.peer.transport)
    ch.peer.expect_dropped()
    assert watcher.must_get(queue).redelivered


def test_messages_of_a_dead_peer_are_requeued(memory_bench: Bench) -> None:
    ch, watcher = memory_bench.connect(heartbeat=10).open_channel(), memory_bench.channel()
    queue = memory_bench.name()
    ch.declare_queue(queue)
    ch.fill(queue, b"m")
    ch.must_get(queue)
    memory_bench.advance(31)
    watcher.wait_ready(queue, 1)
    assert watcher.must_get(queue).redelivered


def test_a_heartbeat_on_a_nonzero_channel_closes_the_connection(bench: Bench) -> None:
    peer = bench.connect()
    peer.send_raw(wire.frame(wire.HEARTBEAT, 1, b""))
    peer.expect_connection_close(505)


def test_a_heartbeat_with_a_payload_is_a_frame_error(bench: Bench) -> None:
    peer = bench.connect()
    peer.send_raw(wire.frame(wire.HEARTBEAT, 0, b"x"))
    peer.expect_connection_close(501)
