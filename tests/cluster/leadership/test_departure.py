"""Drains and clean stops cost a message nothing. See also tests/sim/maintenance.py."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.cluster.leadership.departure import QUIET
from amqbroker.cluster.leadership.handover_state import HandoverState
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.core.topology.cleanup import COMMIT_WAIT_S
from amqbroker.sessions.registry import registry_of
from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.replicas import declared

PERSISTENT = Basic.Properties(delivery_mode=2)


def drain(cluster):
    cluster.drain("b")


def restart_all(cluster):
    cluster.restart(clean=True)


def restart_one(cluster):
    cluster.stop_cleanly("b")
    cluster.advance(1.0)
    cluster.nodes["b"].start()
    cluster.advance(3.0)


def stop_in_turn(cluster):
    for name in "acb":
        cluster.stop_cleanly(name)
    cluster.restart(clean=True)


def fill(ch, count=3):
    for number in range(count):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)


def flags(cluster, count=3):
    cluster.advance(1.0)
    ch = channel(cluster, "a")
    return [ch.must_get("q").redelivered for _ in range(count)]


@pytest.mark.parametrize("leader", "ab")
@long_after(2, "operation", [drain, restart_one, restart_all, stop_in_turn])
def test_maintenance_costs_no_attempt_and_marks_only_deliveries(cluster, leader, operation):
    fill(declared(cluster, leader, **{"x-delivery-limit": 0}))
    channel(cluster, "b").must_get("q")
    operation(cluster)
    assert flags(cluster) == [True, False, False]


@pytest.mark.parametrize("operation", [restart_one, restart_all])
def test_an_unreplicated_queue_marks_only_what_other_nodes_held(cluster, operation):
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    fill(channel(cluster, "a"))
    channel(cluster, "a").must_get("q")
    operation(cluster)
    assert flags(cluster) == [True, False, False]


def test_a_mirror_that_has_crashed_inherits_exact_marks(cluster):
    fill(declared(cluster, "b"))
    cluster.nodes["a"].stop()
    cluster.nodes["a"].start()
    cluster.advance(5.0)
    drain(cluster)
    assert queue(cluster, "a").leader == "a"
    assert flags(cluster) == [False] * 3


def test_a_message_that_arrives_during_a_handover_is_not_marked(cluster):
    fill(declared(cluster, "b"), 1)
    ch = channel(cluster, "a")
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.until(lambda: queue(cluster, "c").leader == "a")
    # The new leader accepts publishes while it waits for the claims of `c`.
    cluster.late = {("c", "a")}
    fill(ch, 2)
    cluster.advance(0.1)
    cluster.late = set()
    assert flags(cluster) == [False] * 3


def test_a_queue_is_not_passed_to_a_node_that_is_about_to_stop(cluster):
    declared(cluster, "b")
    nodes = [cluster.nodes[name].node for name in "ab"]
    for node in nodes:
        node.shut_down("shutdown", cluster.now)
    # The preferred successor, `a`, becomes quiet and waits for `b`, which then resigns.
    for node in nodes:
        for _ in range(6):
            node.wind_down(cluster.now)
            cluster.advance(0.1)
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    assert queue(cluster, "c").leader == "c"


@pytest.mark.parametrize("operation", [drain, restart_all])
def test_a_stream_marks_only_what_a_name_has_received(cluster, operation):
    arguments = {"x-stream-offset": "first", "x-stream-consumer-name": "n"}
    ch = declared(cluster, "b", **{"x-queue-type": "stream"})
    fill(ch)
    ch.qos(1)
    ch.consume("q", "t", arguments=arguments)
    ch.expect_delivery()
    operation(cluster)
    cluster.advance(2.0)
    ch = channel(cluster, "a")
    ch.qos(3)
    ch.consume("q", "t", arguments=arguments)
    assert [ch.expect_delivery().redelivered for _ in range(3)] == [True, False, False]


def dismiss_during_commit(cluster):
    fill(declared(cluster, "a"), 1)
    ch = channel(cluster, "c")
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(ch.must_get("q").tag)
    ch.publish(b"result", key="q", properties=PERSISTENT)
    cluster.slow_disks = {"a"}
    ch.send(Tx.Commit())
    broker(cluster, "c").cleanup.dismiss(
        list(registry_of(broker(cluster, "c")).clients), "maintenance"
    )
    cluster.advance(0.2)
    return ch


def test_a_drain_lets_a_commit_finish(cluster):
    ch = dismiss_during_commit(cluster)
    cluster.slow_disks = set()
    cluster.advance(0.2)
    ch.expect(Tx.CommitOk)
    assert broker(cluster, "c").open_connections == 0
    assert channel(cluster, "a").get_bodies("q") == [b"result"]


def test_a_stalled_commit_does_not_hold_up_a_drain_for_ever(cluster):
    dismiss_during_commit(cluster)
    assert broker(cluster, "c").open_connections == 1
    cluster.advance(COMMIT_WAIT_S)
    assert broker(cluster, "c").open_connections == 0


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@long_after(1, "operation", [drain, restart_one, restart_all])
def test_a_dead_letter_keeps_waiting_for_its_full_target(cluster, kind, operation):
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    declared(cluster, "a", "dead", **full).publish(b"first", key="dead")
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch = declared(cluster, "b", **route, **{"x-queue-type": kind})
    fill(ch)
    ch.must_get("q")
    ch.reject(ch.must_get("q").tag, requeue=False)
    operation(cluster)
    cluster.advance(1.0)
    ch = channel(cluster, "a")
    assert ch.get_bodies("q") == [b"0", b"2"]
    assert ch.must_get("dead", no_ack=True).body == b"first"
    cluster.advance(2.0)
    letter = ch.must_get("dead")
    assert (letter.body, letter.redelivered, ch.get("dead")) == (b"1", False, None)


@pytest.mark.parametrize("node", "ac")
def test_a_consumer_timeout_continues_on_the_next_leader(cluster, node):
    fill(declared(cluster, "b", **{"x-consumer-timeout": 4000}), 1)
    channel(cluster, node).consume("q")
    delivered_at = cluster.now
    cluster.advance(3.0)
    drain(cluster)
    cluster.until(lambda: queue(cluster, "a").ready_count() == 1)
    assert 4.0 <= cluster.now - delivered_at < 5.0


def test_a_stopped_node_leaves_at_once_although_its_address_refuses_no_connection(cluster):
    declared(cluster, "a")
    cluster.stop_cleanly("b")
    cluster.cuts = {frozenset("ab"), frozenset("bc")}
    cluster.advance(0.5)
    assert set(cluster.register.members) == set("ac")


def test_a_handover_state_that_overtakes_its_queues_declaration_is_kept(cluster):
    declared(cluster, "b")
    leader, mirror = broker(cluster, "b").cluster, broker(cluster, "c")
    states, own = mirror.cluster.new_leader.handover_states, queue(cluster, "c")
    state = HandoverState(own.placement.term)
    mirror.cluster.departure.on_stopping(leader.node_id, Unpacker(pack_integers(QUIET)))
    del mirror.queues_by_id[own.id]
    for queue_id in (own.id, own.id + 1000):
        states.on_handover_state(leader.node_id, Unpacker(state.pack(queue_id).take()))
    mirror.queues_by_id[own.id] = own
    states.store_all()
    assert states.take(own, state.term + 1) is not None
    assert not states._states
