"""One node's connections and its handling of membership messages."""

import pytest

from amqbroker.cluster.cluster import HEARTBEAT_S
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packets import PacketWriter
from amqbroker.cluster.transport.packing import Packer
from tests.sim.members import World


@pytest.fixture
def world():
    """Three nodes; `a` is the controller."""
    world = World()
    world.run(3)
    return world


def said(position, kind, body=b""):
    """A packet with this message."""
    writer = PacketWriter()
    writer.add(kind, body)
    return writer.take(position, 0, 0, 0)


def hello(*, protocol_version=1, cluster="c1", name="c"):
    """The greeting of a node at the address `c`."""
    packer = Packer()
    packer.number(protocol_version)
    for text in ("9.9", cluster, name, "c"):
        packer.text(text)
    for _ in range(7):
        packer.number(1)
    return packer.take()


def taken(world, node):
    """For whom this node has a packet now."""
    return [peer for peer, _ in world.nodes[node].cluster.take_outputs(world.now)]


def test_what_is_for_a_full_socket_waits(world):
    cluster = world.nodes["a"].cluster
    taken(world, "a")
    for peer in "bc":
        cluster.connections[peer].send(protocol.STORAGE_ACK_REQUEST, b"")
    cluster.set_socket_full("b", True)
    assert taken(world, "a") == ["c"]
    cluster.set_socket_full("b", False)
    assert taken(world, "a") == ["b"]
    # The connection may be gone by then.
    cluster.set_socket_full("missing", True)


def test_a_link_is_never_silent_for_long(world):
    for connection in world.nodes["b"].cluster.connections.values():
        connection.send(protocol.STORAGE_ACK_REQUEST, b"")
    assert taken(world, "b") == ["a", "c"]
    world.now += HEARTBEAT_S - 0.1
    assert taken(world, "b") == []
    world.now += 0.1
    assert taken(world, "b") == ["a", "c"]
    assert taken(world, "b") == []


def test_only_the_controller_can_say_that_it_is_stuck(world):
    node = world.nodes["b"].cluster
    node.received("c", said(10**6, protocol.CONTROLLER_STALLED), world.now)
    assert not node.election.controller_is_stuck
    node.received("a", said(10**6, protocol.CONTROLLER_STALLED), world.now)
    assert node.election.controller_is_stuck


@pytest.mark.parametrize(
    "silence_s", [FAILURE_TIMEOUT_S - HEARTBEAT_S, FAILURE_TIMEOUT_S - HEARTBEAT_S + 0.1]
)
def test_what_comes_behind_a_long_silence_is_not_acted_on(world, silence_s):
    node, now = world.nodes["b"].cluster, world.now + silence_s
    node.connections["a"].last_received_at = world.now
    node.received("a", said(10**6, protocol.CONTROLLER_STALLED), now)
    is_late = silence_s > FAILURE_TIMEOUT_S - HEARTBEAT_S
    assert ("a" in node.connections, node.election.controller_is_stuck) == (
        not is_late,
        not is_late,
    )


def test_a_node_knows_that_others_went_on_without_it(world):
    times = []
    node = world.nodes["c"]
    node.around.membership_interrupted = lambda: times.append(world.now)
    world.run(1)
    assert times == []
    world.cuts = {frozenset("ac"), frozenset("bc")}
    world.run(8)
    world.cuts = set()
    world.run(5)
    assert world.members() == {"a", "b", "c"}
    # It is let in so quickly that it may hear of both at once.
    assert 1 <= len(times) <= 2


@pytest.mark.parametrize(
    ("greeting", "why"),
    [
        (hello(protocol_version=2), "node c runs version 9.9, which is incompatible with"),
        (hello(cluster="c2"), "the data directory of node 'c' belongs to another cluster"),
        (hello(name="b"), "two nodes with the name 'b', at b and c: cluster.node must be unique"),
    ],
)
def test_a_node_that_cannot_be_in_the_cluster_hears_why(world, greeting, why):
    refusing, refused = world.nodes["a"], world.nodes["c"]
    for position in (10**6, 10**6 + 1):
        refusing.cluster.received("c", said(position, protocol.HELLO, greeting), world.now)
    (line,) = [line for line in refusing.around.lines if "refused" in line]
    assert why in line
    for peer, packet in refusing.cluster.take_outputs(world.now):
        if peer == "c":
            refused.cluster.received("a", packet, world.now)
    assert why in refused.cluster.refusal_reason
    assert refused.cluster.addresses() == {}


def test_nothing_comes_by_a_link_that_is_gone(world):
    node = world.nodes["b"].cluster
    for _ in range(2):
        node.connection_closed("a", world.now)
        node.received("a", said(10**6, protocol.CONTROLLER_STALLED), world.now)
    assert not node.election.controller_is_stuck


def test_members_hear_that_the_controller_is_stuck(world):
    world.register_is_away = True
    world.nodes["c"].stop()
    world.run(2)
    node = world.nodes["b"].cluster
    assert not node.election.controller_is_stuck
    world.run(4)
    assert node.election.controller_is_stuck
