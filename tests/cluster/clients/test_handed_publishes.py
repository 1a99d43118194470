"""A node that stops beside a silent one hands the publishes for it to a third, or stores them."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.cluster.clients import handed_publishes, parked, stored_publishes
from tests.cluster.clients.floods import (
    FULL,
    LARGE,
    confirming,
    flood,
    lost_count,
    shrink_buffers,
    subscribe,
)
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


def start(cluster):
    cluster.nodes["c"].start()
    cluster.advance(4.0)


def bound_queue(cluster, **options):
    ch = channel(cluster, "b")
    ch.declare_queue("q", **options)
    ch.bind("q", "amq.fanout", "")
    return ch


def fill_disk(cluster):
    cluster.nodes["c"].disk_is_full = True
    channel(cluster, "c").send(Queue.Declare(queue="other", durable=True))
    cluster.advance(0.5)
    assert broker(cluster, "c").journal.is_disk_full()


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


def test_a_node_with_a_memory_alarm_takes_them_if_no_other_can(cluster):
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    bodies = broadcast(cluster)
    cluster.nodes["a"].measured(memory_is_low=True)
    cluster.advance(0.5)
    stop(cluster, "c")
    wake(cluster)
    cluster.advance(3.0)
    assert seen(subscriber) == bodies


def test_a_node_without_a_memory_alarm_is_preferred():
    cluster = MemoryCluster("abcd", "c")
    subscribe(cluster)
    pause(cluster)
    broadcast(cluster)
    cluster.nodes["a"].measured(memory_is_low=True)
    cluster.advance(0.5)
    stop(cluster, "c")
    assert [broker(cluster, e).cluster.forwarding.has_kept("b") for e in "ad"] == [False, True]


@needs_interpreted
def test_a_node_with_a_memory_alarm_takes_only_the_first_part(cluster, monkeypatch):
    monkeypatch.setattr(handed_publishes, "BATCH_COUNT_MAX", 1)
    monkeypatch.setattr(handed_publishes, "ALARM_BYTES_MAX", 2 * LARGE)
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster, 5, LARGE)
    cluster.nodes["a"].measured(memory_is_low=True)
    cluster.advance(0.5)
    stop(cluster, "c")
    wake(cluster)
    assert ch.get_bodies("q") == bodies[:2]
    start(cluster)
    assert ch.get_bodies("q") == bodies[2:]


def test_a_node_with_a_full_disk_hands_them_on(cluster):
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster)
    fill_disk(cluster)
    stop(cluster, "c")
    wake(cluster)
    assert ch.get_bodies("q") == bodies


@needs_interpreted
def test_publishes_that_await_confirms_do_not_keep_the_spill_from_the_heir(cluster, monkeypatch):
    shrink_buffers(monkeypatch, spill_count=100)
    ch = bound_queue(cluster)
    ch.declare_queue("orders", durable=True)
    pause(cluster)
    flood(confirming(cluster), 2, "orders")
    bodies = broadcast(cluster, 3 * FULL, LARGE)
    stop(cluster, "c")
    wake(cluster)
    assert ch.get_bodies("q") == bodies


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
    ch = bound_queue(cluster)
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


# Without an heir, the node stores them.


def without_heir(*, is_encrypted=False):
    cluster = MemoryCluster("abc", "c", is_encrypted=is_encrypted)
    run_version(cluster, "a", PREVIOUS_VERSION)
    return cluster


@pytest.mark.parametrize("silent_s", [0.1, 4.0])
@pytest.mark.parametrize("is_back_first", [False, True])
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.long
def test_they_arrive_once_and_in_order_after_the_next_start(durable, is_back_first, silent_s):
    cluster = without_heir()
    ch = bound_queue(cluster, durable=durable)
    if silent_s < 1:
        cluster.cuts = {frozenset("bc")}
    pause(cluster, seconds=silent_s)
    bodies = flood(channel(cluster, "c"), 3, size=10)
    assert "discarding" not in stop(cluster, "c")
    cluster.cuts = set()
    if is_back_first:
        wake(cluster)
    for _ in range(2):
        start(cluster)
        stop(cluster, "c")
    start(cluster)
    wake(cluster)
    assert ch.get_bodies("q") == bodies


def test_they_outlast_a_stop_of_both_other_nodes_at_once(cluster):
    bound_queue(cluster, durable=True)
    pause(cluster)
    bodies = flood(channel(cluster, "c"), 3, size=10)
    cluster.stop_cleanly("a", "c")
    cluster.nodes["a"].start()
    start(cluster)
    wake(cluster)
    cluster.advance(8.0)
    assert channel(cluster, "b").get_bodies("q") == bodies


def test_subscribers_are_told_that_they_have_not_got_the_stored_ones():
    cluster = without_heir()
    subscriber = subscribe(cluster, exclusive=True)
    pause(cluster)
    broadcast(cluster)
    stop(cluster, "c")
    cluster.advance(4.0)
    wake(cluster)
    cluster.advance(8.0)
    assert seen(subscriber) == [320]


def test_a_new_queue_of_the_same_name_gets_no_stored_ones():
    cluster = without_heir()
    ch = bound_queue(cluster)
    pause(cluster)
    broadcast(cluster)
    stop(cluster, "c")
    wake(cluster)
    ch.delete_queue("q")
    bound_queue(cluster)
    start(cluster)
    assert ch.get_bodies("q") == []
    assert lost_count(cluster) == 3


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_they_are_encrypted_like_the_rest_of_the_store(is_encrypted):
    cluster = without_heir(is_encrypted=is_encrypted)
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster, size=100)
    stop(cluster, "c")
    files = cluster.nodes["c"]._disk.files.values()
    assert any(bodies[0] in each for each in files) != is_encrypted
    start(cluster)
    wake(cluster)
    assert ch.get_bodies("q") == bodies


@needs_interpreted
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_the_spilled_ones_are_stored_too(is_cut_off, monkeypatch):
    shrink_buffers(monkeypatch, spill_count=100)
    cluster = without_heir()
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster, 5 * FULL, LARGE)
    if is_cut_off:
        cluster.cuts, cluster.without_register = {frozenset("ac")}, {"c"}
        cluster.advance(5.0)
    assert "discarding" not in stop(cluster, "c")
    cluster.cuts, cluster.without_register = set(), set()
    wake(cluster)
    start(cluster)
    assert ch.get_bodies("q") == bodies


@needs_interpreted
def test_a_stop_reads_a_limited_part_of_the_spill_and_logs_the_rest(monkeypatch):
    shrink_buffers(monkeypatch, spill_count=100)
    monkeypatch.setattr(parked, "STORED_BYTES_MAX", 2 * FULL * LARGE)
    cluster = without_heir()
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster, 5 * FULL, LARGE)
    assert "discarding the temporary files" in stop(cluster, "c")
    wake(cluster)
    start(cluster)
    assert ch.get_bodies("q") == bodies[: 2 * FULL]


@needs_interpreted
def test_a_start_resends_them_in_parts_and_a_stop_between_those_keeps_the_order(monkeypatch):
    monkeypatch.setattr(stored_publishes, "BYTES_PER_RECORD", LARGE)
    monkeypatch.setattr(stored_publishes, "BUFFERED_BYTES_MAX", 2 * LARGE)
    cluster = without_heir()
    ch = bound_queue(cluster)
    pause(cluster)
    bodies = broadcast(cluster, 8, LARGE)
    stop(cluster, "c")
    wake(cluster)
    cluster.nodes["c"].start()
    cluster.late = {("c", "b")}
    while not (first_part := broker(cluster, "c").cluster.forwarding.buffered()):
        cluster.advance(0.01)
    assert len(first_part) == 2
    cluster.cuts, cluster.refuses, cluster.late = {frozenset("bc")}, True, set()
    cluster.nodes["c"].node.stop(cluster.now)
    cluster.run()
    cluster.nodes["c"].stop()
    cluster.cuts = set()
    start(cluster)
    assert ch.get_bodies("q") == bodies


def test_in_a_disk_alarm_they_take_half_of_the_free_space_and_durable_queues_come_first():
    cluster = without_heir()
    ch = bound_queue(cluster)
    ch.declare_queue("orders", durable=True)
    pause(cluster)
    bodies = broadcast(cluster, 3, LARGE)
    orders = flood(channel(cluster, "c"), 3, "orders")
    cluster.nodes["c"].node.limit_disk(100 * LARGE)
    cluster.nodes["c"].node.disk_measured(9 * LARGE, cluster.now)
    assert "discarding 2 publishes" in stop(cluster, "c")
    wake(cluster)
    start(cluster)
    assert (ch.get_bodies("orders"), ch.get_bodies("q")) == (orders, bodies[:1])


def test_with_a_full_disk_and_no_heir_the_loss_is_logged():
    cluster = without_heir()
    bound_queue(cluster)
    pause(cluster)
    broadcast(cluster)
    fill_disk(cluster)
    assert "discarding 3 publishes" in stop(cluster, "c")
