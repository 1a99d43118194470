"""A slow disk delays only the confirms of the queues that it holds."""

import pytest
from pamqp.commands import Basic, Exchange, Queue, Tx

from amqbroker.cluster.clients.outgoing import BUFFERED_BYTES_MAX
from amqbroker.management.policies import set_policy
from tests.cluster.nodes import MemoryCluster
from tests.cluster.slow_disk import slow_down
from tests.cluster.test_mirrored import declared
from tests.cluster.test_sessions import PERSISTENT, channel, queue
from tests.core.house import items


def place(cluster, name, nodes):
    names = [f"node-{node}" for node in nodes]
    set_policy(
        cluster.administered, "/", name, f"^{name}$", {"ha-mode": "nodes", "ha-params": names}
    )


def confirming(cluster, node):
    ch = channel(cluster, node)
    ch.confirm()
    return ch


def confirmed(ch):
    """Return the sequence numbers of the new confirms, which must be individual."""
    found = items(ch)
    assert all(isinstance(each, Basic.Ack) and not each.multiple for each in found), found
    return [each.delivery_tag for each in found]


def with_queues():
    """Return a cluster whose nodes `a` and `b` each lead three queues: one that needs a mirror on
    `c`, one that is mirrored on each other, and one that is not replicated.
    """
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "all", "^needs", {"min-in-sync": 3})
    for node in "ab":
        place(cluster, f"mirrored {node}", "ab")
        declared(cluster, node, f"needs c {node}")
        for name in (f"mirrored {node}", f"alone {node}"):
            channel(cluster, node).declare_queue(name, durable=True)
            assert queue(cluster, node, name).leader == node
    cluster.advance(1.0)
    return cluster


def stall(cluster):
    """Stop the disk of `c` while both leaders wait for it, until the cluster has noticed."""
    channels = [confirming(cluster, node) for node in "ab"]
    cluster.slow_disks = {"c"}
    for ch, node in zip(channels, "ab", strict=True):
        ch.publish(b"stalled", key=f"needs c {node}", properties=PERSISTENT)
    cluster.advance(0.8)
    return channels


@pytest.fixture
def cluster():
    return with_queues()


@pytest.mark.parametrize("name", ["alone a", "alone b", "mirrored a", "mirrored b"])
@pytest.mark.parametrize("node", "abc")
def test_other_queues_are_confirmed_at_once(cluster, node, name):
    ch = confirming(cluster, node)
    stalled = stall(cluster)
    ch.publish(b"first", key="needs c a", properties=PERSISTENT)
    ch.publish(b"second", key=name, properties=PERSISTENT)
    assert confirmed(ch) == [2]
    assert [confirmed(each) for each in stalled] == [[], []]
    cluster.slow_disks = set()
    cluster.run()
    assert [confirmed(each) for each in (ch, *stalled)] == [[1]] * 3


@pytest.mark.parametrize("name", ["alone a", "alone b", "mirrored a", "mirrored b"])
def test_publishes_from_before_the_detection_are_confirmed_with_it(cluster, name):
    ch, other = confirming(cluster, "a"), confirming(cluster, "b")
    cluster.slow_disks = {"c"}
    for node in "ab":
        other.publish(b"stalled", key=f"needs c {node}", properties=PERSISTENT)
    ch.publish(b"m", key=name, properties=PERSISTENT)
    assert confirmed(ch) == []
    cluster.advance(0.8)
    assert (confirmed(ch), confirmed(other)) == ([1], [])


@pytest.mark.parametrize("name", ["alone a", "alone b", "mirrored a", "mirrored b"])
def test_a_blocked_event_loop_delays_no_other_queue(cluster, name):
    ch, other = confirming(cluster, "a"), confirming(cluster, "b")
    cluster.hung = {"c"}
    for node in "ab":
        other.publish(b"stalled", key=f"needs c {node}", properties=PERSISTENT)
    ch.publish(b"m", key=name, properties=PERSISTENT)
    cluster.advance(0.95)
    assert (confirmed(ch), confirmed(other)) == ([1], [])


@pytest.mark.parametrize("node", "abc")
@pytest.mark.parametrize("waits_for", "ab")
def test_a_confirm_still_waits_for_each_replica_of_its_queue(cluster, node, waits_for):
    ch = confirming(cluster, node)
    stall(cluster)
    cluster.slow_disks.add(waits_for)
    ch.publish(b"m", key="mirrored a", properties=PERSISTENT)
    cluster.advance(0.3)
    assert confirmed(ch) == []
    cluster.slow_disks.remove(waits_for)
    cluster.run()
    assert confirmed(ch) == [1]


def test_a_publish_to_several_queues_waits_for_all(cluster):
    ch = confirming(cluster, "a")
    for name in ("alone a", "mirrored b", "needs c b"):
        ch.bind(name, "amq.fanout")
    stall(cluster)
    ch.publish(b"m", exchange="amq.fanout", properties=PERSISTENT)
    cluster.advance(0.3)
    assert confirmed(ch) == []
    cluster.slow_disks = set()
    cluster.run()
    assert confirmed(ch) == [1]


def test_a_transaction_still_waits_for_the_slow_mirror(cluster):
    ch = channel(cluster, "a")
    ch.call(Tx.Select(), Tx.SelectOk)
    stall(cluster)
    ch.publish(b"m", key="needs c b", properties=PERSISTENT)
    ch.send(Tx.Commit())
    cluster.advance(1.5)
    assert items(ch) == []
    cluster.slow_disks = set()
    ch.expect(Tx.CommitOk)


def test_unrelated_definition_changes_delay_no_confirm(cluster):
    ch, other, third = confirming(cluster, "a"), channel(cluster, "a"), channel(cluster, "a")
    stall(cluster)
    other.send(Exchange.Declare(exchange="new", durable=True))
    third.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="alone a", properties=PERSISTENT)
    assert (confirmed(ch), items(other), items(third)) == ([1], [], [])


def test_a_publish_waits_for_the_declaration_of_its_queue():
    cluster = with_queues()
    ch, other = confirming(cluster, "a"), channel(cluster, "a")
    stall(cluster)
    other.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="new", properties=PERSISTENT)
    cluster.advance(0.3)
    assert confirmed(ch) == [], "confirmed in a queue whose declaration may be lost"
    cluster.slow_disks = set()
    cluster.run()
    assert confirmed(ch) == [1]


def test_a_publish_waits_for_a_policy_that_relaxes_replication(cluster):
    ch = confirming(cluster, "a")
    stall(cluster)
    set_policy(cluster.administered, "/", "all", "^needs", {"replication": "async"})
    ch.publish(b"m", key="needs c a", properties=PERSISTENT)
    cluster.advance(0.3)
    assert confirmed(ch) == []


def test_a_publish_that_overtakes_the_declaration_of_its_queue_is_not_lost():
    cluster = MemoryCluster()
    place(cluster, "new", "b")
    ch, other = confirming(cluster, "a"), channel(cluster, "a")
    cluster.slow_disks = {"c"}
    other.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="new", properties=PERSISTENT)
    cluster.advance(0.3)
    cluster.slow_disks = set()
    cluster.advance(0.5)
    assert confirmed(ch) == [1]
    assert ch.get_bodies("new") == [b"m"], "confirmed and lost"


def test_a_publish_is_answered_if_its_new_queue_is_deleted_before_the_leader_knows_it():
    cluster = MemoryCluster()
    place(cluster, "new", "b")
    ch, other = confirming(cluster, "a"), channel(cluster, "a")
    cluster.slow_disks = {"c"}
    other.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="new", properties=PERSISTENT)
    home = cluster.administered
    home.delete_queue(home.vhosts["/"], queue(cluster, "a", "new"))
    cluster.advance(0.3)
    cluster.slow_disks = set()
    cluster.advance(0.5)
    assert confirmed(ch) == [1]
    assert home.cluster.forwarding.acked_up_to() == -1


def test_backpressure_pauses_only_the_publishers_that_wait_for_the_slow_disk():
    cluster = with_queues()
    flood, ch = channel(cluster, "a"), confirming(cluster, "a")
    slow_down(cluster.nodes["c"], 2.9)
    flood.publish(b"m", key="needs c a", properties=PERSISTENT)
    cluster.advance(0.8)
    for number in range(1, 11):
        flood.publish(bytes(BUFFERED_BYTES_MAX // 8), key="needs c a", properties=PERSISTENT)
        cluster.advance(0.15)
        ch.publish(b"m", key="alone a", properties=PERSISTENT)
        assert confirmed(ch) == [number], "an unrelated publisher is paused"
    assert queue(cluster, "a", "needs c a").ready_count() < 8
    cluster.advance(12.0)
    assert queue(cluster, "a", "needs c a").ready_count() == 11
