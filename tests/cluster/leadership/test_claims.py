"""Messages that clients settle while the leaders of their queues change."""

import pytest
from pamqp.commands import Basic, Exchange

from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.management.policies import set_policy
from amqbroker.queues.consumers import LINK_ARGUMENT
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.remote_clients import consuming
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT


def test_acks_that_a_failed_leader_missed_are_applied_to_all_its_queues():
    """The leader has stopped serving one queue, and crashes while it still leads the other."""
    cluster = MemoryCluster()
    names = ("q", "r")
    for name in names:
        declared(cluster, "b", name).publish(b"m", key=name)
    ch = channel(cluster, "c")
    tags = [ch.must_get(name).tag for name in names]
    connection = broker(cluster, "c").cluster.nodes.connection_to("b")
    cluster.late = {("c", "b")}
    for tag in tags:
        ch.ack(tag)
    unheard = Unpacker(pack_integers(queue(cluster, "c").id, connection.peer_stored_position, 0))
    broker(cluster, "c").cluster.claims.on_settlements_ignored("b", unheard)
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(5.0)
    ch.peer.drop()
    assert [channel(cluster, "a").get_bodies(name) for name in names] == [[], []]


@pytest.mark.parametrize("node", ["a", "c"])
def test_an_earlier_nack_does_not_requeue_a_redelivery_after_a_failover(node):
    """The leader crashes before it has told the client's node that the nack is stored."""
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    first, then = channel(cluster, "c"), channel(cluster, node)
    tag = first.must_get("q").tag
    cluster.slow_disks = {"b"}
    channel(cluster, "b").publish(b"not on disk", key="q", properties=PERSISTENT)
    first.nack(tag)
    tag = then.must_get("q").tag
    cluster.nodes["b"].stop()
    cluster.slow_disks = set()
    cluster.advance(5.0)
    assert b"m" not in first.get_bodies("q")
    then.ack(tag)
    then.peer.drop()
    assert channel(cluster, "a").get_bodies("q") == []


@pytest.mark.parametrize("node", ["c", "d"])
def test_an_ack_overrides_an_earlier_nack_after_a_failover(node):
    """The leader crashes before it has stored or replicated either the nack or the ack."""
    cluster = MemoryCluster("abcd")
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == "b"
    first, then = channel(cluster, "c"), channel(cluster, node)
    first.fill("q", b"m")
    tag = first.must_get("q").tag
    cluster.slow_disks = {"b"}
    channel(cluster, "b").publish(b"not on disk", key="q", properties=PERSISTENT)
    cluster.late = {("b", "a")}
    first.nack(tag)
    then.ack(then.must_get("q").tag)
    cluster.nodes["b"].stop()
    cluster.slow_disks, cluster.late = set(), set()
    cluster.advance(5.0)
    assert b"m" not in first.get_bodies("q")


def test_an_ack_that_the_leader_has_applied_but_not_replicated_survives_a_failover():
    cluster = MemoryCluster("abcd")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    ch = channel(cluster, "d")
    ch.fill("q", b"done", b"waiting")
    tag = ch.must_get("q").tag
    cluster.late = {("b", "c")}
    ch.ack(tag)
    cluster.advance(0.3)
    assert not broker(cluster, "d").cluster.claims.has_unacked_settlements()
    assert queue(cluster, "b").leader == "b"
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(5.0)
    assert ch.get_bodies("q") == [b"waiting"]
    cluster.advance(1.0)
    assert not broker(cluster, "d").cluster.claims._recent_acks


def test_an_ack_sent_to_a_former_leader_is_applied_and_leaves_no_state_behind():
    """The client's node reconnects to the old leader before it learns of the handover."""
    cluster, ch, tag = consuming()
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    ch.ack(tag)
    others = broker(cluster, "a").cluster
    others.handovers.move(queue(cluster, "a"), "a")
    cluster.until(lambda: broker(cluster, "c").cluster.cluster.commits.log.pending_entries)
    cluster.late = {("a", "c")}
    cluster.until(lambda: queue(cluster, "b").leader == "a")
    assert queue(cluster, "c").leader == "b"
    cluster.cuts = set()
    cluster.run()
    cluster.late = set()
    cluster.advance(2.0)
    assert ch.get_bodies("q") == []
    at_rest.check_nothing_is_under_way(cluster)


def test_an_ack_is_applied_after_leadership_moves_to_another_node_and_back():
    """The client's node hears from the original leader again only after both handovers."""
    cluster, ch, tag = consuming()
    cluster.late = {("b", "c")}
    for leader in "ab":
        broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), leader)
        cluster.advance(0.8)
        assert queue(cluster, "c").leader == leader
    cluster.late = set()
    cluster.advance(0.5)
    ch.ack(tag)
    assert queue(cluster, "b").unacked_count == 0


def test_an_ack_sent_while_a_leader_is_between_two_of_its_own_terms_is_applied_later():
    """The leader has stopped serving the queue, and the client's node does not know yet."""
    cluster, ch, tag = consuming()
    cluster.late = {("b", "c")}
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "b")
    cluster.until(lambda: not queue(cluster, "b").is_served())
    ch.ack(tag)
    cluster.advance(1.0)
    assert queue(cluster, "b").is_replicated_leader()
    assert channel(cluster, "b").get_bodies("q") == []
    cluster.late = set()
    cluster.advance(1.0)
    at_rest.check_nothing_is_under_way(cluster)


def lead_again_at_once(cluster):
    """Hand the queue over to its leader, which does not wait for its deliveries, like 0.4.0."""
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "b")
    cluster.until(lambda: not queue(cluster, "b").is_served())
    for resignation in broker(cluster, "b").cluster.handovers._resignations.values():
        resignation.receivers = []
    cluster.advance(1.0)


def test_a_handover_waits_for_the_deliveries_in_flight():
    cluster, ch, tag = consuming()
    ch.ack(tag)
    ch.consume("q")
    cluster.late = {("b", "c")}
    channel(cluster, "b").publish(b"late", key="q")
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == "b"
    cluster.late = set()
    cluster.advance(1.0)
    assert queue(cluster, "a").is_replicated_leader()
    assert not ch.expect_delivery(b"late").method.redelivered
    ch.expect_nothing("q")


def test_a_delivery_in_flight_across_a_new_term_arrives_once():
    cluster, ch, tag = consuming()
    ch.ack(tag)
    ch.consume("q")
    cluster.late = {("b", "c")}
    channel(cluster, "b").publish(b"late", key="q")
    lead_again_at_once(cluster)
    assert queue(cluster, "b").is_replicated_leader()
    cluster.late = set()
    cluster.advance(0.5)
    ch.ack(ch.expect_delivery(b"late").tag)
    ch.expect_nothing("q")
    assert queue(cluster, "b").unacked_count == 0


def test_a_consumer_gets_each_message_once_across_a_new_term():
    """When the term changes, consume-ok has not reached the client yet."""
    cluster, ch, tag = consuming()
    ch.ack(tag)
    leading = channel(cluster, "b")
    cluster.late = {("b", "c")}
    ch.send(Basic.Consume(queue="q", consumer_tag="q"))
    leading.publish(b"n", key="q", properties=PERSISTENT)
    lead_again_at_once(cluster)
    assert (queue(cluster, "b").placement.term, queue(cluster, "b").is_served()) == (1, True)
    cluster.late = set()
    cluster.advance(1.0)
    assert ch.expect(Basic.ConsumeOk)
    ch.ack(ch.expect_delivery(b"n").tag)
    cluster.advance(1.0)
    assert ch.peer.waiting() == []
    assert queue(cluster, "b").line.ready.count == queue(cluster, "b").unacked_count == 0


@pytest.mark.parametrize("is_back", [False, True])
def test_an_ack_across_a_connection_reset_settles_a_message_in_a_queue_with_retry_delays(is_back):
    """The ack is sent during or after the reset. It unblocks the next message of the same group."""
    cluster = MemoryCluster()
    waits = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000, "x-group-header": "key"}
    leading = declared(cluster, "b", **waits)
    for body in (b"1", b"2"):
        leading.publish(body, key="q", properties=Basic.Properties(headers={"key": "k"}))
    ch = channel(cluster, "c")
    tag = ch.must_get("q").tag
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    if not is_back:
        ch.ack(tag)
    cluster.cuts = set()
    cluster.advance(0.5)
    if is_back:
        ch.ack(tag)
    assert leading.must_get("q").body == b"2"
    cluster.advance(2.0)
    assert leading.get("q") is None


def test_messages_that_a_new_leader_learns_of_from_a_late_claim_are_requeued_in_order():
    """A claim tells the new leader which messages a node's clients hold.

    The requeued messages must follow an earlier one whose client has disconnected, also after they
    are paged out.
    """
    cluster, first, _ = consuming()
    bodies = [b"%d" % number for number in range(9)]
    first.fill("q", *bodies, properties=PERSISTENT)
    then = channel(cluster, "c")
    tags = [then.must_get("q").tag for _ in range(4)]
    cluster.cuts = {frozenset("ac"), frozenset("bc")}
    cluster.nodes["b"].stop()
    cluster.advance(10.0)
    first.peer.drop()
    cluster.cuts = set()
    cluster.advance(1.0)
    assert queue(cluster, "a").unacked_count == 4
    then.nack(tags[-1], multiple=True)
    memory = broker(cluster, "a").memory
    memory.bytes_max, memory.head_eviction_min_bytes, memory.segment_messages_min = 0, 1, 2
    cluster.advance(1.0)
    assert queue(cluster, "a").line.ready.on_disk_count == 10
    assert channel(cluster, "a").get_bodies("q") == [b"m", *bodies]


@pytest.mark.parametrize("is_heard", [False, True])
def test_a_nack_during_a_handover_increments_the_delivery_count_once(is_heard):
    """The nack reaches the old leader too late, or the old leader's acknowledgement is delayed.

    The old leader continues to lead a second queue, whose message is nacked too.
    """
    cluster = MemoryCluster()
    declared(cluster, "a").publish(b"q", key="q")
    declared(cluster, "b", "r").publish(b"r", key="r")
    ch = channel(cluster, "c")
    tags = [ch.must_get(name).tag for name in "qr"]
    others = broker(cluster, "a").cluster
    others.handovers.move(queue(cluster, "a"), "b")
    cluster.advance(1.0)
    cluster.late = {("b", "c") if is_heard else ("c", "b")}
    for tag in tags:
        ch.nack(tag)
    others.handovers.move(queue(cluster, "a"), "a")
    cluster.until(lambda: not queue(cluster, "b").is_served())
    if not is_heard:
        cluster.run()
    cluster.late = set()
    cluster.advance(1.0)
    assert queue(cluster, "c").leader == "a"
    assert [ch.must_get(name).headers for name in "qr"] == [
        {"x-delivery-count": 1, "x-acquired-count": 1}
    ] * 2


def test_an_ack_that_reaches_a_new_leader_before_its_placement_is_applied():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    ch.publish(b"m", key="q")
    tag = ch.must_get("q").tag
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.until(lambda: broker(cluster, "c").cluster.cluster.commits.log.pending_entries)
    cluster.late = {("a", "c")}
    cluster.until(lambda: queue(cluster, "b").leader == "c")
    ch.ack(tag)
    assert queue(cluster, "c").leader == "b"
    cluster.late = set()
    cluster.advance(1.0)
    ch.peer.drop()
    assert channel(cluster, "a").get_bodies("q") == []
    at_rest.check_nothing_is_under_way(cluster)


def test_a_consumer_ack_sent_while_the_leader_is_unreachable_is_applied():
    cluster = MemoryCluster()
    leading = declared(cluster, "b")
    ch = channel(cluster, "c")
    ch.consume("q")
    leading.publish(b"1", key="q")
    tag = ch.expect_delivery(b"1").tag
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    ch.ack(tag)
    cluster.cuts = set()
    cluster.advance(0.5)
    leading.publish(b"2", key="q")
    ch.ack(ch.expect_delivery(b"2").tag)
    assert queue(cluster, "b").line.ready.count == queue(cluster, "b").unacked_count == 0


def test_an_unacknowledged_nack_is_not_resent_on_a_definition_change():
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    ch = channel(cluster, "c")
    tag = ch.must_get("q").tag
    cluster.late = {("b", "c")}
    ch.nack(tag)
    channel(cluster, "a").send(Exchange.Declare(exchange="x"))
    cluster.run()
    assert "x" in broker(cluster, "c").vhosts["/"].exchanges
    cluster.late = set()
    cluster.advance(0.5)
    assert ch.must_get("q").headers == {"x-delivery-count": 1, "x-acquired-count": 1}


def test_a_link_that_requeues_during_a_failover_uses_up_no_attempt(cluster):
    declared(cluster, "b", **{"x-delivery-limit": 0}).fill("q", b"m")
    link = channel(cluster, "c")
    link.consume("q", arguments={LINK_ARGUMENT: "shovel"})
    tag = link.expect_delivery().tag
    cluster.nodes["b"].stop()
    link.nack(tag)
    cluster.advance(5.0)
    link.expect_delivery(b"m")
