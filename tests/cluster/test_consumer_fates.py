"""A consumer keeps its place through a fault, or its client is told."""

import pytest
from pamqp.commands import Basic, Channel, Queue

from amqbroker.management.policies import set_policy
from amqbroker.sessions.registry import registry_of
from tests.support.cluster.absences import declare_dead
from tests.support.cluster.access import channel, queue
from tests.support.cluster.replicas import declared


def mirrored_queue(cluster):
    """Declare a mirrored classic queue, and return a channel on its leader b and another on c."""
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    publisher, ch = channel(cluster, "b"), channel(cluster, "c")
    publisher.declare_queue("q", durable=True)
    cluster.advance(1.0)
    return publisher, ch


@pytest.mark.parametrize("leader", "abc")
def test_a_consumer_whose_queue_was_deleted_during_a_pause_is_closed(cluster, leader):
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    channel(cluster, leader).declare_queue("q", auto_delete=True)
    ch = channel(cluster, "b")
    ch.consume("q")
    cluster.advance(0.5)
    cluster.hung = {"b"}
    cluster.advance(5.0)
    channel(cluster, "a").call(Queue.Delete(queue="q"), Queue.DeleteOk)
    cluster.wake()
    cluster.advance(2.0)
    assert [item.reply_code for _, item in ch.peer.waiting()] == [320]


@pytest.mark.parametrize("node", "cab")
def test_a_consumer_whose_queue_is_deleted_during_a_handover_is_cancelled(cluster, node):
    declared(cluster, "b")
    ch = channel(cluster, node)
    ch.consume("q")
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.run()
    cluster.administered.cluster.delete_queue(queue(cluster, "a"))
    cluster.advance(1.0)
    ch.expect(Basic.Cancel)
    ch.send(Queue.Declare(queue="other"))
    ch.expect(Queue.DeclareOk)


@pytest.mark.parametrize("pause_s", [2.8, 5.0])
def test_an_auto_ack_consumer_misses_nothing_while_its_node_is_paused(cluster, pause_s):
    publisher, ch = mirrored_queue(cluster)
    ch.consume("q", no_ack=True)
    publisher.publish(b"before", key="q")
    assert ch.expect_delivery().body == b"before"
    cluster.hung = {"c"}
    publisher.publish(b"during", key="q")
    cluster.advance(pause_s)
    cluster.wake()
    cluster.advance(2.0)
    assert [item.body for _, item in ch.peer.waiting()] == [b"during"]
    assert queue(cluster, "b").unacked_count == 0


@pytest.mark.parametrize("pause_s", [2.8, 5.0])
def test_an_auto_ack_get_misses_nothing_while_its_node_is_paused(cluster, pause_s):
    publisher, ch = mirrored_queue(cluster)
    publisher.fill("q", b"before", b"during", b"after")
    assert ch.must_get("q", no_ack=True).body == b"before"
    cluster.late = {("b", "c")}
    ch.send(Basic.Get(queue="q", no_ack=True))
    assert queue(cluster, "b").traffic.gets_no_ack == 2
    cluster.hung, cluster.late = {"c"}, set()
    cluster.advance(pause_s)
    cluster.wake()
    cluster.advance(2.0)
    assert [item.body for _, item in ch.peer.waiting()] == [b"during"]
    assert publisher.get_bodies("q") == [b"after"]


def test_a_handover_repeats_no_auto_ack_delivery(cluster):
    publisher, ch = declared(cluster, "b"), channel(cluster, "c")
    ch.consume("q", no_ack=True)
    cluster.is_busy = True
    publisher.publish(b"once", key="q")
    cluster.until(lambda: queue(cluster, "b").traffic.delivered_no_ack == 1)
    cluster.late, cluster.is_busy = {("c", "b")}, False
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.advance(0.3)
    cluster.late = set()
    cluster.advance(1.0)
    assert queue(cluster, "c").leader == "a"
    assert [item.body for _, item in ch.peer.waiting()] == [b"once"]


def with_delivery_in_transit(cluster):
    """Deliver one message to an auto-ack consumer on c, and delay the packet of a second."""
    publisher, ch = mirrored_queue(cluster)
    ch.consume("q", no_ack=True)
    publisher.publish(b"first", key="q")
    cluster.late = {("b", "c")}
    publisher.publish(b"in transit", key="q")
    return publisher, ch


@pytest.mark.parametrize("is_cut", [False, True], ids=["late", "lost"])
def test_a_handover_waits_for_its_auto_ack_deliveries(cluster, is_cut):
    _, ch = with_delivery_in_transit(cluster)
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.advance(0.3)
    if is_cut:
        cluster.cuts = {frozenset("bc")}
        cluster.advance(5.0)
    cluster.late, cluster.cuts = set(), set()
    cluster.advance(2.0)
    assert queue(cluster, "c").leader == "a"
    assert [item.body for _, item in ch.peer.waiting()] == [b"first", b"in transit"]


def test_auto_ack_deliveries_in_transit_delay_only_their_own_queue(cluster):
    publisher, ch = mirrored_queue(cluster)
    publisher.declare_queue("idle", durable=True)
    cluster.advance(1.0)
    ch.consume("q", no_ack=True)
    ch.consume("idle", no_ack=True)
    publisher.publish(b"received", key="idle")
    publisher.publish(b"received", key="q")
    cluster.advance(0.1)
    cluster.late = {("b", "c")}
    publisher.publish(b"in transit", key="q")
    leader = cluster.nodes["b"].node.broker
    assert not leader.cluster.handovers.resign_all()
    served = {name: leader.vhosts["/"].queues[name].is_served() for name in ("q", "idle")}
    assert served == {"q": True, "idle": False}


def test_a_stopping_leader_resigns_once_its_auto_ack_deliveries_have_arrived(cluster):
    publisher, ch = with_delivery_in_transit(cluster)
    assert not cluster.nodes["b"].node.broker.cluster.handovers.resign_all()
    publisher.publish(b"held back", key="q")
    cluster.late = set()
    cluster.advance(0.1)
    assert [ch.expect_delivery().body for _ in range(2)] == [b"first", b"in transit"]
    assert not ch.peer.waiting()
    cluster.stop_cleanly("b")
    cluster.advance(2.0)
    assert [item.body for _, item in ch.peer.waiting()] == [b"held back"]


def test_a_drain_neither_loses_nor_repeats_an_auto_ack_delivery(cluster):
    publisher, ch = mirrored_queue(cluster)
    ch.consume("q", no_ack=True)
    publisher.publish(b"acknowledged", key="q")
    cluster.late = {("c", "b")}
    publisher.publish(b"received", key="q")
    cluster.late.add(("b", "c"))
    publisher.publish(b"in transit", key="q")
    drained = cluster.nodes["c"].node.broker
    drained.cleanup.dismiss(
        [client.id for client in registry_of(drained).local_clients()], "maintenance"
    )
    cluster.late = set()
    cluster.advance(1.0)
    assert [ch.expect_delivery().body for _ in range(2)] == [b"acknowledged", b"received"]
    (requeued,) = queue(cluster, "b").line.ready.entries()
    assert not requeued.outstanding
    assert publisher.get_bodies("q") == [b"in transit"]


def test_a_broken_link_during_a_drain_loses_no_auto_ack_delivery(cluster):
    publisher, ch = mirrored_queue(cluster)
    ch.consume("q", no_ack=True)
    publisher.publish(b"received", key="q")
    cluster.advance(0.5)
    cluster.late = {("c", "b"), ("b", "c")}
    publisher.publish(b"discarded", key="q")
    drained = cluster.nodes["c"].node.broker
    drained.cleanup.dismiss(
        [client.id for client in registry_of(drained).local_clients()], "maintenance"
    )
    cluster.late = {("c", "b")}
    cluster.advance(0.1)
    cluster.cuts = {frozenset("bc")}
    cluster.advance(0.1)
    cluster.late, cluster.cuts = set(), set()
    cluster.advance(3.0)
    assert ch.expect_delivery().body == b"received"
    assert publisher.get_bodies("q") == [b"discarded"]


@pytest.mark.parametrize("is_consumer", [True, False])
def test_a_late_no_ack_delivery_from_a_former_leader_closes_no_channel(cluster, is_consumer):
    publisher, ch = mirrored_queue(cluster)
    # The first delivery moves the horizon, which needs all replicas.
    publisher.publish(b"first", key="q")
    ch.must_get("q", no_ack=True)
    if is_consumer:
        ch.consume("q", no_ack=True)
    cluster.cuts = {frozenset("ab")}
    cluster.advance(2.0)
    cluster.late = {("b", "c")}
    publisher.publish(b"late", key="q")
    if not is_consumer:
        ch.send(Basic.Get(queue="q", no_ack=True))
    cluster.until(lambda: queue(cluster, "c").leader != "b")
    cluster.late = set()
    cluster.advance(1.0)
    assert not any(isinstance(item, Channel.Close) for _, item in ch.peer.waiting())


@pytest.mark.parametrize(("cut_s", "is_dead"), [(0.5, False), (6.0, False), (6.0, True)])
def test_a_standby_consumer_keeps_its_place_until_its_node_is_gone(cluster, cut_s, is_dead):
    leader = declared(cluster, "b", **{"x-single-active-consumer": True})
    nodes = {"first": "a", "second": "c", "third": "a"}
    workers = {tag: channel(cluster, node) for tag, node in nodes.items()}
    for tag, worker in workers.items():
        worker.consume("q", tag)
    leader.declare_queue("events")
    leader.bind("events", "amq.rabbitmq.event", "consumer.deleted")
    cluster.cuts = {frozenset("bc"), frozenset("ac")}
    cluster.advance(cut_s)
    if is_dead:
        declare_dead(cluster, "c")
    cluster.cuts = set()
    cluster.advance(1.5)
    assert len(leader.get_bodies("events")) == is_dead
    workers["first"].cancel("first")
    leader.publish(b"job", key="q")
    cluster.advance(0.5)
    assert [tag for tag, worker in workers.items() if worker.peer.waiting()] == [
        "third" if is_dead else "second"
    ]


@pytest.mark.long
@pytest.mark.parametrize("options", [{"auto_delete": True}, {"arguments": {"x-expires": 1000}}])
@pytest.mark.parametrize("node", "ab")
def test_a_former_leader_does_not_delete_a_queue_that_is_in_use(cluster, options, node):
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    channel(cluster, "b").declare_queue("q", durable=True, **options)
    ch = channel(cluster, node)
    ch.consume("q")
    cluster.cuts = {frozenset("ab"), frozenset("bc")}
    cluster.advance(23.0)
    if node == "b":
        ch.peer.drop()
    cluster.cuts = set()
    cluster.advance(5.0)
    assert channel(cluster, "c").queue_exists("q") == (node == "a")
    if node == "a":
        cluster.administered.cluster.handovers.move(queue(cluster, "a"), "b")
        cluster.advance(1.0)
        ch.publish(b"job", key="q")
        assert ch.expect_delivery().body == b"job"
