"""Heartbeat timing: when heartbeats are sent, and when a silent peer is disconnected."""

from __future__ import annotations

import pytest
from pamqp.commands import Basic, Connection
from pamqp.heartbeat import Heartbeat

from tests.support.node import MemoryNode
from tests.support.peer import Peer


def _silent(node: MemoryNode, interval_s: int) -> Peer:
    """A peer that is connected and says nothing more."""
    return node.connect(heartbeat=interval_s)


def _heartbeats(peer: Peer) -> int:
    peer.waiting()
    return len(peer.heartbeats)


def test_one_goes_out_each_half_interval_of_silence(node: MemoryNode) -> None:
    peer = _silent(node, 10)
    node.advance(4.9)
    assert _heartbeats(peer) == 0
    node.advance(0.2)
    assert _heartbeats(peer) == 1
    node.advance(10.0)
    assert _heartbeats(peer) == 3


def test_what_the_broker_sends_counts(node: MemoryNode) -> None:
    """While it has something else to say there is no heartbeat."""
    peer = _silent(node, 10)
    channel = peer.open_channel()
    for _ in range(5):
        node.advance(4.0)
        channel.qos(1)
    assert _heartbeats(peer) == 0
    node.advance(5.1)
    assert _heartbeats(peer) == 1


@pytest.mark.parametrize("offset", [0.0, 0.1, 5.0, 9.9])
def test_a_silent_peer_is_found_after_two_to_three_intervals(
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
    # The edge need not wait for somebody who does not answer.
    assert client.is_hung
    assert any("missed heartbeats from client, timeout: 10s" in line for line in node.log_lines)


def test_any_bytes_count(node: MemoryNode) -> None:
    peer = _silent(node, 10)
    for _ in range(10):
        node.advance(15.0)
        peer.send_raw(b"\x08")
        peer.send_raw(b"\0\0\0\0\0\0\xce")
    assert not peer.transport.closed


def test_one_silent_interval_is_forgiven_each_time(node: MemoryNode) -> None:
    """Two looks in vain must follow each other."""
    peer = _silent(node, 10)
    for _ in range(6):
        node.advance(19.0)
        peer.send(0, Heartbeat())
        node.advance(0.5)
    assert not peer.transport.closed


def test_without_heartbeats_nobody_is_given_up(node: MemoryNode) -> None:
    peer = _silent(node, 0)
    node.advance(100_000.0)
    assert _heartbeats(peer) == 0
    assert not peer.transport.closed


def test_heartbeats_count_while_a_connection_is_not_read(node: MemoryNode) -> None:
    """An alarm stops the reading: heartbeats that came stay in the socket."""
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
    # One silent interval is forgiven each time.
    for _ in range(5):
        node.advance(19.0)
        peer.send(0, Heartbeat())
        node.advance(1.0)
    assert not peer.transport.closed
    node.advance(31.0)
    peer.expect_dropped()
    assert watcher.must_get("q").redelivered


def test_a_closed_connection_has_no_heartbeats(node: MemoryNode) -> None:
    """Closing: the broker waits for close-ok, at most for the interval."""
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
