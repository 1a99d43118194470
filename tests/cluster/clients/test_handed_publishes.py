"""A node that stops beside a silent one hands the publishes for it to a third."""

import pytest
from pamqp.commands import Basic

from amqbroker.cluster.clients import handed_publishes
from tests.cluster.clients.floods import FULL, LARGE, confirming, flood, shrink_buffers, subscribe
from tests.support.cluster.absences import declare_dead, pause, seen, wake
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version
from tests.support.interpreted import needs_interpreted


def broadcast(cluster, count=3, size=10):
    publisher = confirming(cluster)
    bodies = flood(publisher, count, exchange="amq.fanout", size=size)
    assert Basic.Nack not in seen(publisher)
    return bodies


def stop(cluster, name):
    """Stop a node cleanly, and return its log."""
    node = cluster.nodes[name]
    context = node.node.broker.context
    cluster.stop_cleanly(name)
    return "\n".join(node.log_lines + [each.text for each in context.log_lines])


@pytest.mark.parametrize("silent_s", [0.1, 4.0])
def test_every_subscriber_gets_the_confirmed_broadcasts_and_stays_connected(cluster, silent_s):
    subscribers = [subscribe(cluster, name=name, exclusive=True) for name in "xy"]
    channel(cluster, "b").declare_queue("audit")
    subscribers.append(subscribe(cluster, "a", "audit"))
    pause(cluster, seconds=silent_s)
    bodies = broadcast(cluster)
    assert "discarding" not in stop(cluster, "c")
    wake(cluster)
    cluster.advance(3.0)
    for each in subscribers:
        # Those in flight when the node paused arrive twice.
        assert seen(each)[-len(bodies) :] == bodies
        assert len(seen(each)) == len(bodies) or silent_s < 1


def test_the_next_node_hands_them_on_again():
    cluster = MemoryCluster("abcd", "c")
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    bodies = broadcast(cluster)
    for name in "ca":
        stop(cluster, name)
        cluster.advance(4.0)
    wake(cluster)
    cluster.advance(3.0)
    assert seen(subscriber) == bodies


def test_subscribers_are_told_if_the_next_node_crashes():
    cluster = MemoryCluster("dbca", "c")
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    broadcast(cluster)
    stop(cluster, "c")
    cluster.nodes["a"].stop()
    cluster.advance(4.0)
    wake(cluster)
    cluster.advance(8.0)
    assert seen(subscriber) == [320]


def test_a_batch_is_sent_again_if_the_connection_breaks(cluster):
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    bodies = broadcast(cluster)
    cluster.late = {("c", "a")}
    assert not broker(cluster, "c").cluster.handed_publishes.advance(["a"])
    cluster.cuts, cluster.refuses, cluster.late = {frozenset("ac")}, True, set()
    cluster.run()
    cluster.cuts = set()
    cluster.advance(1.0)
    stop(cluster, "c")
    wake(cluster)
    assert seen(subscriber) == bodies


@needs_interpreted
def test_the_next_node_spills_them_too(cluster, monkeypatch):
    shrink_buffers(monkeypatch, spill_count=100)
    monkeypatch.setattr(handed_publishes, "BATCH_BYTES_MAX", LARGE)
    subscribers = [subscribe(cluster, name=name, exclusive=True) for name in "xy"]
    pause(cluster)
    bodies = broadcast(cluster, 5 * FULL, LARGE)
    stop(cluster, "c")
    assert len(broker(cluster, "a").cluster.forwarding.buffered()) <= 2 * (FULL + 1)
    wake(cluster)
    assert list(map(seen, subscribers)) == [bodies] * 2


def test_they_go_to_the_successor_of_a_dead_nodes_queue(cluster):
    subscribe(cluster)
    pause(cluster)
    bodies = broadcast(cluster)
    stop(cluster, "c")
    declare_dead(cluster)
    successor = subscribe(cluster, "a")
    cluster.advance(1.0)
    assert seen(successor) == bodies


def test_without_a_node_that_can_take_them_the_loss_is_logged_and_subscribers_are_told(cluster):
    run_version(cluster, "a", PREVIOUS_VERSION)
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    broadcast(cluster)
    assert "discarding 3 publishes for node 'node-b'" in stop(cluster, "c")
    cluster.advance(4.0)
    wake(cluster)
    cluster.advance(8.0)
    assert seen(subscriber) == [320]


@needs_interpreted
@pytest.mark.parametrize("midway", ["the node returns", "the heir stops"])
def test_all_batches_take_the_same_way(midway, monkeypatch):
    cluster = MemoryCluster("dbca", "c")
    monkeypatch.setattr(handed_publishes, "BATCH_COUNT_MAX", 1)
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    bodies = broadcast(cluster, 6)
    for _ in range(2):
        assert not broker(cluster, "c").cluster.handed_publishes.advance(["a", "d"])
        cluster.run()
    if midway == "the node returns":
        wake(cluster)
    cluster.stop_cleanly(*("c" if midway == "the node returns" else "ac"))
    wake(cluster)
    cluster.advance(3.0)
    assert seen(subscriber) == bodies


@pytest.mark.parametrize("crashes", [False, True])
def test_a_restart_closes_subscribers_only_after_a_crash(cluster, crashes):
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    bodies = broadcast(cluster)
    if crashes:
        cluster.nodes["c"].stop()
        cluster.nodes["c"].start()
        cluster.advance(2.0)
    stop(cluster, "c")
    cluster.nodes["c"].start()
    cluster.advance(2.0)
    wake(cluster)
    cluster.advance(3.0)
    assert seen(subscriber) == ([320] if crashes else bodies)


def test_they_outlast_a_rolling_restart_of_both_other_nodes(cluster):
    ch = channel(cluster, "b")
    ch.declare_queue("q")
    ch.bind("q", "amq.fanout", "")
    pause(cluster)
    bodies = broadcast(cluster)
    for name in "ca":
        stop(cluster, name)
        cluster.advance(1.0)
        cluster.nodes[name].start()
        cluster.advance(2.0)
    wake(cluster)
    cluster.advance(3.0)
    assert ch.get_bodies("q") == bodies
