"""Heartbeat timing: when heartbeats are sent, and when a silent peer is disconnected."""

import pytest
from pamqp.commands import Basic, Connection
from pamqp.heartbeat import Heartbeat

from tests.support.node import MemoryNode
from tests.support.peer import Peer


def _silent(node: MemoryNode, interval_s: int) -> Peer:
    """Return a connected peer that sends nothing further."""
    return node.connect(heartbeat=interval_s)


def _heartbeats(peer: Peer) -> int:
    peer.waiting()
    return len(peer.heartbeats)


def test_an_idle_broker_sends_a_heartbeat_every_half_interval(node: MemoryNode) -> None:
    peer = _silent(node, 10)
    node.advance(4.9)
    assert _heartbeats(peer) == 0
    node.advance(0.2)
    assert _heartbeats(peer) == 1
    node.advance(10.0)
    assert _heartbeats(peer) == 3


def test_outgoing_traffic_postpones_heartbeats(node: MemoryNode) -> None:
    peer = _silent(node, 10)
    channel = peer.open_channel()
    for _ in range(5):
        node.advance(4.0)
        channel.qos(1)
    assert _heartbeats(peer) == 0
    node.advance(5.1)
    assert _heartbeats(peer) == 1


@pytest.mark.parametrize("offset", [0.0, 0.1, 5.0, 9.9])
def test_a_silent_peer_is_dropped_after_two_to_three_intervals(
    node: MemoryNode, offset: float
) -> None:
    peer = _silent(node, 10)
    node.advance(offset)
    peer.send(0, Heartbeat())
    node.advance(19.9)
    assert not peer.transport.closed
    client = node.core_client(peer)
    node.advance(10.2)
    peer.expect_dropped()
    # The server can close the socket without waiting for the peer.
    assert client.is_hung
    assert any("missed heartbeats from client, timeout: 10s" in line for line in node.log_lines)


def test_any_incoming_bytes_count_as_a_heartbeat(node: MemoryNode) -> None:
    peer = _silent(node, 10)
    for _ in range(10):
        node.advance(15.0)
        peer.send_raw(b"\x08")
        peer.send_raw(b"\0\0\0\0\0\0\xce")
    assert not peer.transport.closed


def test_isolated_missed_heartbeats_do_not_close_the_connection(node: MemoryNode) -> None:
    """Only two consecutive silent intervals do."""
    peer = _silent(node, 10)
    for _ in range(6):
        node.advance(19.0)
        peer.send(0, Heartbeat())
        node.advance(0.5)
    assert not peer.transport.closed


def test_a_zero_interval_disables_heartbeats_and_the_timeout(node: MemoryNode) -> None:
    peer = _silent(node, 0)
    node.advance(100_000.0)
    assert _heartbeats(peer) == 0
    assert not peer.transport.closed


def test_heartbeats_count_while_a_connection_is_blocked(node: MemoryNode) -> None:
    """During an alarm, the broker does not read, so the heartbeats stay in the socket."""
    peer, watcher = _silent(node, 10), node.channel()
    channel = peer.open_channel()
    channel.declare_queue("q")
    channel.fill("q", b"m")
    channel.must_get("q")
    node.break_disk()
    channel.publish(b"m", key="q")
    peer.expect(Connection.Blocked)
    for _ in range(10):
        node.advance(10.0)
        peer.send(0, Heartbeat())
    assert not peer.transport.closed
    assert _heartbeats(peer) >= 19
    # A single silent interval is tolerated each time.
    for _ in range(5):
        node.advance(19.0)
        peer.send(0, Heartbeat())
        node.advance(1.0)
    assert not peer.transport.closed
    node.advance(31.0)
    peer.expect_dropped()
    assert watcher.must_get("q").redelivered


def test_a_closing_connection_sends_no_heartbeats(node: MemoryNode) -> None:
    """The broker waits for close-ok for at most one heartbeat interval."""
    peer = _silent(node, 4)
    channel = peer.open_channel()
    channel.send(Basic.Qos(prefetch_size=1))
    peer.expect(Connection.Close)
    node.advance(3.9)
    assert _heartbeats(peer) == 0
    assert not peer.transport.closed
    node.advance(0.2)
    peer.expect_dropped()
    assert node.node.next_deadline() is None


def test_connections_share_their_heartbeat_deadlines(node: MemoryNode) -> None:
    before = set(node.broker.timers.pending())
    peers = []
    for _ in range(20):
        node.advance(0.01)
        peers.append(_silent(node, 60))
    assert len({each.deadline for each in set(node.broker.timers.pending()) - before}) <= 4
    node.advance(29.81)
    assert _heartbeats(peers[0]) == 1
