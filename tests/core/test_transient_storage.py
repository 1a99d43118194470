"""A queue that becomes a quorum queue keeps its transient messages."""

from contextlib import closing
from random import Random

import pytest

from amqbroker import testing
from amqbroker.management.errors import ManagementError
from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.replication.transient_messages import SYNC_BYTES
from tests.model.cluster.nodes import Cluster
from tests.model.node import Node
from tests.support.cases import nightly_after
from tests.support.links.sites import numbers
from tests.support.peer import Peer
from tests.support.queues.transient import OPTIONS, Application

QUORUM = {"x-queue-type": "quorum"}
# `x-max-priority` prevents the change, but a former quorum queue still has its priority levels.
CONVERTIBLE = OPTIONS | {"priorities": QUORUM}


@pytest.fixture(params=["in memory", "paged out"])
def node(request):
    with closing(Node(pages=request.param == "paged out")) as node:
        yield node


def open_channel(node):
    peer = Peer(node.memory_node.transport())
    peer.handshake()
    return peer.open_channel()


def convert_and_crash(node, changes=None):
    node.ctl("change_queue", name="q", arguments=QUORUM | (changes or {}))
    node.memory_node.disk_is_slow = True
    node.restart(clean=False)
    node.memory_node.disk_is_slow = False
    return open_channel(node)


@nightly_after(2, "seed", range(8))
@pytest.mark.parametrize("name", CONVERTIBLE)
def test_messages_in_every_state_survive(node, name, seed):
    application = Application(node, open_channel(node), Random(f"{name} {seed}"))
    application.ch.declare_queue("q", durable=True, arguments=CONVERTIBLE[name])
    if name == "priorities":
        application.work(40)
        node.ctl("change_queue", name="q", arguments={"x-queue-type": "classic"})
    application.work(80)
    if seed % 2:
        convert_and_crash(node)
    else:
        node.ctl("change_queue", name="q", arguments=QUORUM)
        application.work(30)
        node.memory_node.restart(clean=True)
    node.memory_node.advance(9.0)
    ch = open_channel(node)
    found = list(iter(lambda: ch.get("q", no_ack=True), None))
    assert sorted(int(each.body) for each in found) == sorted(application.remaining)


def test_messages_that_the_same_change_dead_letters_survive(node):
    ch = open_channel(node)
    ch.declare_queue("dead", durable=True, arguments=QUORUM)
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", durable=True, arguments=route)
    ch.fill("q", *numbers(50))
    ch = convert_and_crash(node, {"x-max-length": 5})
    assert {*ch.get_bodies("dead"), *ch.get_bodies("q")} == set(numbers(50))


@pytest.mark.parametrize("mode", [{}, {"x-deduplication-mode": "until-finished"}])
def test_the_ids_of_stored_messages_survive_with_them(node, mode):
    ch = open_channel(node)
    ch.declare_queue("q", durable=True, arguments=OPTIONS["unique"] | mode)
    headers = {"x-deduplication-header": "1"}
    ch.publish(b"original", key="q", headers=headers)
    ch = convert_and_crash(node)
    ch.publish(b"duplicate", key="q", headers=headers)
    assert ch.get_bodies("q") == [b"original"]


@pytest.mark.parametrize("is_awaited", [True, False])
def test_a_backlog_that_needs_several_batches_survives(node, is_awaited):
    ch = open_channel(node)
    ch.declare_queue("q", durable=True)
    ch.fill("q", *[bytes(4 * SYNC_BYTES)] * 40)
    if is_awaited:
        convert_and_crash(node)
    else:
        change_queue(node.node.broker, "/", "q", QUORUM)
        assert node.node.broker.transient_storage.queues
        node.node.stop(node.now)
        node.memory_node.run()
        node.memory_node.restart(clean=False)
    assert open_channel(node).declare_queue("q", passive=True).message_count == 40


@pytest.fixture
def cluster():
    """Return a cluster with a large transient backlog in `q`, whose only replica is on `leader`."""
    with closing(Cluster(Random(1), copies=1, pages=False)) as cluster:
        network = cluster.network
        cluster.leader = next(x for x in network.up() if x.broker is not network.administered)
        peer = Peer(cluster.leader.transport())
        peer.handshake()
        ch = peer.open_channel()
        ch.declare_queue("q", durable=True)
        ch.fill("q", *[bytes(4 * SYNC_BYTES)] * 40)
        assert network.queue("q").leader == cluster.leader.name
        yield cluster


@pytest.mark.long
def test_the_command_waits_for_a_leader_that_is_not_the_controller(cluster):
    cluster.ctl("change_queue", name="q", arguments=QUORUM)
    broker = cluster.leader.broker
    assert broker.vhosts["/"].queues["q"].line.stores_transient
    assert not broker.transient_storage.queues
    assert broker.is_durable(broker.journal.barrier_position())


@pytest.mark.long
def test_the_command_fails_if_the_leader_does_not_answer():
    with testing.cluster() as nodes:
        threads = nodes._nodes
        number = next(n for n, x in threads.items() if x.runner.node.broker.cluster.is_controller())
        other = (number + 1) % len(threads)
        entry, leader = threads[number], threads[other]

        def run(node, command, **arguments):
            arguments |= {"vhost": "/", "name": "q"}
            return node.run(lambda: node.environment.commands.run(command, arguments))

        policy = {"pattern": "", "definition": {"ha-mode": "exactly", "ha-params": 1}}
        run(entry, "set_policy", **policy)
        run(leader, "declare_queue")
        nodes.stop(other)
        with pytest.raises(ManagementError, match="is changed, but may not have stored"):
            run(entry, "change_queue", arguments=QUORUM)
