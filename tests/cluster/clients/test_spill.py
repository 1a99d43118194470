"""Publishes beyond a silent node's buffer go to disk, so that their publishers need not wait."""

from contextlib import contextmanager

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue, Tx

from amqbroker.cluster.clients import parked, spill
from amqbroker.cluster.clients.parked import GRACE_S
from tests.cluster.clients.floods import (
    EXHAUSTED,
    FULL,
    LARGE,
    buffered_bytes,
    confirming,
    flood,
    lost_count,
    shrink_buffers,
    subscribe,
)
from tests.support.cluster.absences import declare_dead, pause, seen, wake
from tests.support.cluster.access import broker, channel
from tests.support.interpreted import needs_interpreted

COUNT = 2 * EXHAUSTED
SPILL_COUNT = 8

pytestmark = needs_interpreted


@pytest.fixture(autouse=True)
def small_buffers(monkeypatch, cluster):
    shrink_buffers(monkeypatch, SPILL_COUNT)


def broadcast(ch, count=COUNT, size=LARGE):
    return flood(ch, count, exchange="amq.fanout", size=size)


def gate(cluster):
    return broker(cluster, "c").cluster.gate


@contextmanager
def catching_up(cluster):
    """Let node b return, but release nothing from the spill before the end of the block."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(parked, "RELEASED_BYTES_MAX", 0)
        wake(cluster)
        assert gate(cluster).spilled_nodes() == {"b"}
        yield


@pytest.mark.parametrize(("count", "size"), [(COUNT, LARGE), (150, 100)])
@pytest.mark.parametrize("options", [{"durable": True}, {}, {"exclusive": True}], ids=str)
def test_healthy_subscribers_do_not_wait_for_a_silent_one(cluster, options, count, size):
    silent, healthy = subscribe(cluster, **options), subscribe(cluster, "a", "healthy")
    publisher = channel(cluster, "c")
    pause(cluster)
    bodies = broadcast(publisher, count, size)
    assert (seen(healthy), seen(publisher)) == (bodies, [])
    assert buffered_bytes(cluster) < (FULL + 2) * LARGE
    wake(cluster)
    assert (seen(silent), gate(cluster)) == (bodies, None)


@pytest.mark.parametrize("returns", [True, False])
def test_many_silent_subscribers_delay_no_confirm(cluster, monkeypatch, returns):
    monkeypatch.setattr(spill, "QUEUES_MAX", 16)
    silent = [subscribe(cluster, name=f"q{n}", exclusive=True) for n in range(20)]
    healthy, publisher = subscribe(cluster, "a", "healthy"), confirming(cluster)
    pause(cluster)
    bodies = broadcast(publisher, 40, 10)
    publisher.expect_confirms(40)
    assert gate(cluster)._spill.memory_bytes < LARGE
    (wake if returns else declare_dead)(cluster)
    cluster.advance(0.2)
    later = broadcast(publisher, 1, 20)
    assert seen(healthy) == bodies + later
    cluster.advance(GRACE_S)
    assert [seen(each) for each in silent] == [(bodies + later) * returns] * 20
    assert (lost_count(cluster), gate(cluster)) == (0 if returns else 20 * 40, None)


@pytest.mark.parametrize("returns", [True, False])
def test_the_confirm_for_a_durable_queue_waits_for_its_node(cluster, returns):
    worker, publisher = subscribe(cluster, durable=True), confirming(cluster)
    subscribe(cluster, name="transient", exclusive=True)
    subscribe(cluster, "a", "healthy", "amq.direct")
    pause(cluster)
    bodies = broadcast(publisher)
    publisher.publish(b"job", key="healthy")
    assert publisher.expect(Basic.Ack).delivery_tag == COUNT + 1
    (wake if returns else declare_dead)(cluster)
    cluster.advance(GRACE_S + 1)
    assert seen(publisher) == [Basic.Ack if returns else Basic.Nack] * COUNT
    assert (seen(worker), gate(cluster)) == (bodies * returns, None)


def test_a_mandatory_message_is_returned_if_its_queue_ends(cluster):
    subscribe(cluster)
    publisher = confirming(cluster)
    pause(cluster)
    for _ in range(COUNT):
        publisher.publish(bytes(LARGE), key="q", mandatory=True)
    declare_dead(cluster)
    cluster.advance(GRACE_S)
    assert seen(publisher).count(bytes(LARGE)) == COUNT


def test_a_publisher_is_held_until_the_disk_has_room(cluster):
    silent, healthy = subscribe(cluster), subscribe(cluster, "a", "healthy")
    publisher = channel(cluster, "c")
    pause(cluster)
    cluster.nodes["c"].spool_is_full = True
    bodies = broadcast(publisher)
    cluster.advance(0.2)
    assert (seen(healthy), seen(publisher)) == (bodies[: FULL + SPILL_COUNT], [Connection.Blocked])
    cluster.nodes["c"].spool_is_full = False
    cluster.advance(0.2)
    assert (seen(healthy), seen(publisher)[-1]) == (bodies, Connection.Unblocked)
    wake(cluster)
    assert seen(silent) == bodies


def test_a_light_publisher_keeps_the_reserve(cluster):
    subscribe(cluster, exclusive=True)
    subscribe(cluster, name="replies", exchange="amq.direct", exclusive=True)
    pause(cluster)
    flood(channel(cluster, "c"), COUNT)
    confirming(cluster).publish(b"reply", key="replies")
    assert [each.name for each in gate(cluster)._spill.cursors] == ["q"]


@pytest.mark.parametrize("follows", ["heavy", "light", "commit", "purge"])
def test_nothing_overtakes_the_spill_while_its_node_catches_up(cluster, follows):
    reader, publisher = channel(cluster, "b"), channel(cluster, "c")
    reader.declare_queue("q", arguments={"x-expires": 600_000})
    if follows == "commit":
        publisher.call(Tx.Select(), Tx.SelectOk)
    pause(cluster)
    bodies = flood(publisher, COUNT)
    if follows == "commit":
        publisher.call(Tx.Commit(), Tx.CommitOk)
        publisher.publish(b"last", key="q")
    with catching_up(cluster):
        if follows in ("commit", "purge"):
            publisher.send(Tx.Commit() if follows == "commit" else Queue.Purge(queue="q"))
        else:
            (publisher if follows == "heavy" else channel(cluster, "c")).publish(b"last", key="q")
    cluster.advance(0.5)
    assert reader.get_bodies("q") == ([] if follows == "purge" else [*bodies, b"last"])


@pytest.mark.parametrize("returns", [True, False])
def test_a_subscriber_that_moves_catches_up_while_the_others_wait(cluster, returns):
    subscribe(cluster, exclusive=True)
    other, publisher = subscribe(cluster, name="other", exclusive=True), channel(cluster, "c")
    pause(cluster)
    bodies = broadcast(publisher)
    moved = channel(cluster, "a")
    moved.send(Queue.Declare(queue="q", exclusive=True))
    cluster.advance(0.5)
    moved.expect(Queue.DeclareOk)
    moved.bind("q", "amq.fanout")
    bodies += broadcast(publisher, 2, 10)
    cluster.advance(0.3)
    assert moved.get_bodies("q") == bodies
    (wake if returns else declare_dead)(cluster)
    cluster.advance(GRACE_S + 0.5)
    assert (seen(other), gate(cluster)) == (bodies * returns, None)
    assert lost_count(cluster) == (0 if returns else len(bodies))


def test_a_hash_exchange_passes_on_a_dead_nodes_share_before_later_messages(cluster):
    publisher = channel(cluster, "c")
    declare = Exchange.Declare(exchange="jobs", exchange_type="x-modulus-hash")
    publisher.call(declare, Exchange.DeclareOk)
    subscribe(cluster, "b", "b", "jobs", "1", exclusive=True)
    pause(cluster)
    bodies = flood(publisher, COUNT, exchange="jobs")
    healthy = subscribe(cluster, "a", "a", "jobs", "1", exclusive=True)
    cluster.late = {("a", "c")}
    declare_dead(cluster)
    cluster.late = set()
    bodies += flood(publisher, 1, exchange="jobs", size=10)
    cluster.advance(1.0)
    assert (seen(healthy), lost_count(cluster)) == (bodies, 0)


@pytest.mark.parametrize("is_back", [True, False])
def test_a_stop_sends_the_spill_to_its_node_or_to_another(cluster, is_back):
    worker = subscribe(cluster, durable=True)
    pause(cluster)
    bodies = flood(channel(cluster, "c"), COUNT)
    if is_back:
        with catching_up(cluster):
            assert seen(worker) == bodies[:FULL]
    cluster.stop_cleanly("c")
    wake(cluster)
    assert seen(worker) == bodies
