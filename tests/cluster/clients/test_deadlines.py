"""Every request is answered by the absence timeout, and one that waits delays no other."""

from functools import partial

import pytest
from pamqp.commands import Basic, Queue, Tx

from amqbroker.cluster.clients.outgoing import OVERDUE_S
from amqbroker.management.policies import set_policy
from tests.cluster.clients.floods import FULL, LARGE, flood, shrink_buffers
from tests.support.cluster.absences import DEADLINE_S, TIMEOUT_S, seen
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.disk_faults import confirmed
from tests.support.cluster.memory import MemoryCluster
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD

pytestmark = pytest.mark.long


def confirming(cluster, node, key="q"):
    ch = channel(cluster, node)
    ch.confirm()
    ch.publish(b"confirm", key=key, properties=PERSISTENT)
    return ch


def committing(cluster, node):
    ch = channel(cluster, node)
    ch.call(Tx.Select(), Tx.SelectOk)
    for _ in range(2):
        ch.publish(b"commit", key="q", properties=PERSISTENT)
    ch.send(Tx.Commit())
    return ch


def declaring(cluster, node):
    ch = channel(cluster, node)
    ch.send(Queue.Declare(queue="q", passive=True))
    return ch


def partition(cluster):
    """Separate b from c while ZooKeeper is down, and return the function that ends that."""
    cluster.register_is_away, cluster.cuts = True, {frozenset("bc")}

    def heal():
        cluster.register_is_away, cluster.cuts = False, set()

    return heal


def without_zookeeper(durable=True):
    cluster = MemoryCluster("abcd", "d")
    channel(cluster, "c").declare_queue("q", durable=durable)
    return cluster, partition(cluster)


def without_a_witness(returning):
    """All five nodes lose power, and only one of the queue's replicas returns."""
    cluster = DefaultCluster("abcde")
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    replicas = queue(cluster, "b").placement.replicas
    absent = [each for each in replicas if each != replicas[returning]]
    for node in cluster.nodes.values():
        node.stop()

    def start(names):
        for name in names:
            cluster.nodes[name].start()

    start([each for each in cluster.nodes if each not in absent])
    cluster.until(lambda: all(each.node.cluster.nodes.is_ready for each in cluster.up()))
    return cluster, partial(start, absent)


OUTAGES = {
    "without ZooKeeper": without_zookeeper,
    "non-durable": partial(without_zookeeper, durable=False),
    "only the leader restarts": partial(without_a_witness, 0),
    "only a mirror restarts": partial(without_a_witness, 1),
}


def client_nodes(cluster):
    return ["b"] if cluster.cuts else [each.name for each in cluster.up()]


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("ends_in_time", [True, False])
def test_requests_wait_for_a_leader_until_the_absence_timeout(outage, ends_in_time):
    cluster, heal = OUTAGES[outage]()
    nodes, requests = client_nodes(cluster), (confirming, committing, declaring)
    clients = [request(cluster, node) for node in nodes for request in requests]
    for node in nodes:
        channel(cluster, node).publish(b"unconfirmed", key="q", properties=PERSISTENT)
    cluster.advance(TIMEOUT_S - 10)
    assert not any(map(seen, clients))
    if not ends_in_time:
        cluster.advance(DEADLINE_S - TIMEOUT_S + 10.5)
        clients += [request(cluster, node) for node in nodes for request in requests]
        cluster.advance(1.0)
        assert list(map(seen, clients)) == [[Basic.Nack], [406], [320]] * 2 * len(nodes)
    heal()
    cluster.advance(6.0)
    expected = [b"unconfirmed"]
    if ends_in_time:
        assert list(map(seen, clients)) == [[Basic.Ack], [Tx.CommitOk], [Queue.DeclareOk]] * len(
            nodes
        )
        expected += [b"confirm", b"commit", b"commit"]
    assert sorted(channel(cluster, nodes[0]).get_bodies("q")) == sorted(expected * len(nodes))


@needs_interpreted
@pytest.mark.parametrize("outage", OUTAGES)
def test_publishes_without_confirms_hold_only_their_own_connection(outage, monkeypatch):
    shrink_buffers(monkeypatch, spill_count=0)
    cluster, heal = OUTAGES[outage]()
    node = client_nodes(cluster)[0]
    flooder = channel(cluster, node)
    cluster.advance(DEADLINE_S)
    bodies = flood(flooder, 1)
    cluster.advance(1.0)
    bodies += flood(flooder)
    buffered = broker(cluster, node).cluster.forwarding.buffered()
    assert sum(len(each.message.body) for each in buffered) <= (FULL + 1) * LARGE
    heal()
    cluster.advance(6.0)
    assert channel(cluster, node).get_bodies("q") == bodies


@pytest.mark.parametrize("front", "ad")
@pytest.mark.parametrize("ends_in_time", [True, False])
def test_a_publish_in_flight_waits_for_replicas_until_the_absence_timeout(front, ends_in_time):
    cluster = DefaultCluster("abcd")
    nodes = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-c"]}
    set_policy(cluster.administered, "/", "replicas", "^q$", nodes)
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.advance(1.0)
    cluster.hung = set("bc")
    ch = confirming(cluster, front)
    cluster.advance(TIMEOUT_S if ends_in_time else DEADLINE_S)
    assert seen(ch) == ([] if ends_in_time else [Basic.Nack])
    cluster.wake()
    cluster.advance(3.0)
    assert seen(ch) == [Basic.Ack if ends_in_time else Basic.Nack]


def test_a_publish_whose_mirror_cannot_be_removed_is_nacked():
    cluster = DefaultCluster()
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    partition(cluster)
    clients = [confirming(cluster, node) for node in "ab"]
    cluster.advance(DEADLINE_S)
    assert list(map(seen, clients)) == [[Basic.Nack]] * 2


@pytest.mark.parametrize("strategy", ["at-least-once", "at-most-once"])
@pytest.mark.parametrize("copies", [1, 3])
def test_a_dead_letter_for_an_unreachable_leader_delays_no_other_confirm(copies, strategy):
    cluster = DefaultCluster(copies=copies)
    for node, name in ("a", "healthy"), ("c", "dead"):
        channel(cluster, node).declare_queue(name, durable=True)
    ch = channel(cluster, "b")
    set_policy(cluster.administered, "/", "dead", "^q$", {"dead-letter-strategy": strategy})
    ch.declare_queue("q", durable=True, arguments=TO_DEAD)
    confirmed(cluster, "b", range(2))
    first, second = ch.must_get("q"), ch.must_get("q")
    heal = partition(cluster)
    ch.reject(first.tag, requeue=False)
    cluster.advance(3.0)
    bystander = confirming(cluster, "b", "healthy")
    cluster.advance(OVERDUE_S + 1)
    assert seen(bystander) == [Basic.Ack]
    ch.reject(second.tag, requeue=False)
    for _ in range(10):
        bystander = confirming(cluster, "b", "healthy")
        cluster.advance(0.7)
        assert seen(bystander) == [Basic.Ack]
    heal()
    cluster.advance(6.0)
    assert ch.get_bodies("dead") == [first.body, second.body]


@pytest.mark.parametrize("delayed", ["dead letter", "publish", "commit"])
def test_a_leader_that_waits_for_its_mirror_delays_no_confirm_of_another_queue(delayed):
    cluster = DefaultCluster()
    channel(cluster, "c").declare_queue("dead", durable=True)
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=TO_DEAD)
    confirmed(cluster, "a", [0])
    job = ch.must_get("q")
    heal = partition(cluster)
    if delayed == "dead letter":
        ch.reject(job.tag, requeue=False)
    else:
        if delayed == "commit":
            ch.call(Tx.Select(), Tx.SelectOk)
        ch.publish(job.body, key="dead", properties=PERSISTENT)
        if delayed == "commit":
            ch.send(Tx.Commit())
    cluster.advance(OVERDUE_S + 1)
    bystander = confirming(cluster, "a")
    cluster.advance(8.0)
    assert (seen(bystander), seen(ch)) == ([Basic.Ack], [])
    assert bool(broker(cluster, "a").dead_letters.entries()) == (delayed == "dead letter")
    heal()
    cluster.advance(8.0)
    assert seen(ch) == [Tx.CommitOk] * (delayed == "commit")
    assert channel(cluster, "a").get_bodies("dead") == [job.body]
    assert not broker(cluster, "a").dead_letters.entries()


@pytest.mark.parametrize("node", "ab")
def test_a_change_that_needs_an_unremovable_node_closes_only_its_own_connection(node):
    cluster = DefaultCluster()
    ch, idle = channel(cluster, node), channel(cluster, node)
    cluster.register_is_away = True
    cluster.nodes["c"].stop()
    ch.send(Queue.Declare(queue="q", durable=True))
    cluster.advance(TIMEOUT_S)
    assert seen(ch) == []
    cluster.advance(DEADLINE_S - TIMEOUT_S)
    assert (seen(ch), seen(idle)) == ([320], [])


def test_a_command_that_waits_for_an_unremovable_mirror_closes_its_connection():
    cluster = DefaultCluster()
    channel(cluster, "a").declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    cluster.advance(1.0)
    cluster.register_is_away = True
    cluster.nodes["c"].stop()
    publisher = confirming(cluster, "a")
    clients = [declaring(cluster, node) for node in "ab"]
    cluster.advance(DEADLINE_S)
    assert list(map(seen, [publisher, *clients])) == [[Basic.Nack], [320], [320]]


def test_a_publish_behind_an_uncommitted_policy_is_nacked():
    cluster = DefaultCluster(copies=1)
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.register_is_away = True
    cluster.nodes["c"].stop()
    set_policy(broker(cluster, "a"), "/", "limit", "", {"max-length": 10})
    publisher = confirming(cluster, "a")
    cluster.advance(DEADLINE_S)
    assert seen(publisher) == [Basic.Nack]
