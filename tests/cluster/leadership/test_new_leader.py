"""How a new leader handles the messages it inherits and those that clients have settled."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.management.policies import set_policy
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared


@pytest.mark.parametrize("is_forced", [False, True])
def test_only_a_forced_leader_keeps_the_messages_that_follow_the_ones_it_is_missing(is_forced):
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    ch.confirm()
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    ch.expect_confirms(3)
    others, found = broker(cluster, "c").cluster, queue(cluster, "c")
    copy = found.line.log.observer
    ((first, last),) = copy.indexes()
    copy.missing_until = last
    placement = found.placement.next_version(["c"], ["c"], "c", 1)
    others.queue_leaders.lead(found, placement)
    others.new_leader.begin(found, placement.term, is_forced=is_forced)
    assert copy.indexes() == [(first, last if is_forced else last - 1)]
    assert copy.missing_until == 0


def test_claims_sent_for_a_term_that_a_node_never_leads_are_discarded():
    cluster = MemoryCluster()
    declared(cluster, "b")
    others, found = broker(cluster, "c").cluster, queue(cluster, "c")
    skipped = found.placement.next_version(["b", "c"], ["b", "c"], "c", 1)
    others.new_leader.on_claim("a", Unpacker(pack_integers(found.id, skipped.term, 1, 1, 0)))
    others.failover.apply_placement(
        found, "b", skipped.next_version(["b", "c"], ["b", "c"], "b", 1)
    )
    at_rest.check_nothing_is_under_way(cluster)


def test_a_nack_after_a_failover_increments_the_delivery_count_once():
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    ch = channel(cluster, "c")
    tag = ch.must_get("q").tag
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    ch.nack(tag)
    assert ch.must_get("q").headers == {"x-delivery-count": 1, "x-acquired-count": 1}


def test_an_ack_sent_during_an_aborted_takeover_is_applied():
    cluster = MemoryCluster("abcd")
    channel(cluster, "a").declare_queue("other", durable=True)
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-d"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    ch = channel(cluster, "d")
    ch.fill("q", b"m")
    tag = ch.must_get("q").tag
    # The cut keeps `d` waiting for the claims of `c`.
    cluster.cuts = {frozenset("cd")}
    cluster.nodes["b"].stop()
    cluster.until(lambda: broker(cluster, "d").cluster.new_leader.takeovers)
    ch.ack(tag)
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a"), "a")
    cluster.run()
    assert queue(cluster, "a").is_replicated_leader()
    assert channel(cluster, "a").get_bodies("q") == []


def test_a_nack_that_arrives_after_the_queues_deletion_is_ignored():
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    ch, other = channel(cluster, "c"), channel(cluster, "a")
    tag = ch.must_get("q").tag
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    cluster.late = {("c", "a")}
    ch.nack(tag)
    other.send(Queue.Delete(queue="q"))
    cluster.run()
    cluster.late = set()
    cluster.advance(0.5)
    assert other.expect(Queue.DeleteOk).message_count == 0
    assert not ch.queue_exists("q")


@pytest.mark.parametrize(
    ("method", "at_once", "later", "dead"),
    [
        (Basic.Ack, [], [], []),
        (Basic.Nack, [b"1", b"2"], [], []),
        (lambda tag: Basic.Reject(tag, requeue=True), [], [b"1", b"2"], []),
        (lambda tag: Basic.Reject(tag, requeue=False), [], [], [b"1", b"2"]),
    ],
)
def test_settlements_sent_while_a_queue_has_no_leader_are_applied(method, at_once, later, dead):
    """One client is on the new leader's node, and one on the mirror's.

    The old leader stays down.
    """
    cluster = MemoryCluster()
    declared(cluster, "a", "dead")
    arguments = {
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
        "x-delayed-retry-type": "failed",
        "x-delayed-retry-min": 5000,
    }
    declared(cluster, "b", **arguments).fill("q", b"1", b"2")
    channels = [channel(cluster, node) for node in "ac"]
    tags = [ch.must_get("q").tag for ch in channels]
    cluster.nodes["b"].stop()
    for ch, tag in zip(channels, tags, strict=True):
        ch.send(method(tag))
    cluster.advance(2.0)
    assert (ch.get_bodies("q"), ch.get_bodies("dead")) == (at_once, dead)
    cluster.advance(5.0)
    assert ch.get_bodies("q") == later
    at_rest.check_nothing_is_under_way(cluster)


def test_a_new_leader_waits_for_the_claims_of_an_unreachable_member():
    cluster = MemoryCluster("abcd")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-d"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    holding, asking = channel(cluster, "c"), channel(cluster, "d")
    holding.fill("q", b"m")
    tag = holding.must_get("q").tag
    cluster.cuts = {frozenset("cd")}
    cluster.nodes["b"].stop()
    cluster.advance(1.0)
    assert queue(cluster, "d").leader == "d"
    asking.send(Basic.Get(queue="q"))
    cluster.advance(1.0)
    assert asking.peer.transport.output == b""
    cluster.cuts = set()
    cluster.advance(1.0)
    asking.expect(Basic.GetEmpty)
    holding.nack(tag)
    assert asking.get_bodies("q") == [b"m"]


def test_the_single_active_consumer_stays_active_after_a_failover():
    cluster = MemoryCluster()
    leading = declared(cluster, "b", **{"x-single-active-consumer": True})
    active, waiting = channel(cluster, "c"), channel(cluster, "a")
    for ch in (active, waiting):
        ch.qos(2)
        ch.consume("q")
    leading.publish(b"1", key="q")
    active.expect_delivery(b"1")
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    assert queue(cluster, "c").leader == "a"
    waiting.publish(b"2", key="q")
    active.expect_delivery(b"2")


def test_a_new_term_of_one_queue_does_not_discard_the_claims_of_another():
    """The new leader of both queues is still waiting for node `d` to report its consumers."""
    cluster = MemoryCluster("abcd", front="d")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^[qr]", definition)
    leading, ch = channel(cluster, "b"), channel(cluster, "a")
    for name in "qr":
        leading.declare_queue(name, durable=True)
    cluster.advance(1.0)
    ch.fill("r", b"1", b"2")
    ch.qos(1)
    ch.consume("r")
    tag = ch.expect_delivery(b"1").tag
    cluster.cuts = {frozenset("cd")}
    cluster.nodes["b"].stop()
    cluster.until(lambda: len(broker(cluster, "c").cluster.new_leader.takeovers) == 2)
    cluster.run()
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a"), "c")
    cluster.run()
    cluster.cuts = set()
    cluster.advance(1.0)
    assert ch.peer.waiting() == []
    ch.ack(tag)
    ch.expect_delivery(b"2")


def test_a_timed_out_delivery_is_not_requeued_again_after_a_handover():
    """The old leader has already requeued the message, and another client has consumed it."""
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "slow", "^q$", {"consumer-timeout": 1000})
    other = declared(cluster, "b")
    other.publish(b"m", key="q")
    channel(cluster, "a").must_get("q")
    cluster.advance(2.0)
    assert other.get_bodies("q") == [b"m"]
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.advance(3.0)
    assert queue(cluster, "a").is_replicated_leader()
    assert other.get_bodies("q") == []
    at_rest.check_accounts(cluster)


def consumer_of_a_leader(cluster, node):
    """Return a channel on `node` with the consumer `tag` of the queue that `b` leads."""
    declared(cluster, "b")
    ch = channel(cluster, node)
    ch.call(Basic.Consume(queue="q", consumer_tag="tag", no_ack=True), Basic.ConsumeOk)
    return ch


def check_cancelled(cluster, ch, leader):
    cluster.late = set()
    cluster.advance(1.0)
    ch.expect(Basic.CancelOk)
    assert queue(cluster, leader).is_replicated_leader()
    ch.publish(b"kept", key="q")
    assert ch.get_bodies("q") == [b"kept"]


@pytest.mark.parametrize("node", "ac")
def test_a_consumer_cancelled_during_a_takeover_stays_cancelled(node):
    cluster = MemoryCluster()
    ch = consumer_of_a_leader(cluster, node)
    takeovers = broker(cluster, "a").cluster.new_leader.takeovers
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.until(lambda: takeovers)
    cluster.late = {("b", "a")}
    cluster.run()
    ch.send(Basic.Cancel(consumer_tag="tag"))
    assert takeovers
    check_cancelled(cluster, ch, "a")


@pytest.mark.parametrize("leader", "ab")
def test_a_consumer_stays_cancelled_if_the_leader_changes_before_cancel_ok(leader):
    cluster = MemoryCluster()
    ch = consumer_of_a_leader(cluster, "c")
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), leader)
    cluster.until(lambda: queue(cluster, "a").placement.term > 0)
    cluster.late = {("b", "c")}
    assert queue(cluster, "c").placement.term == 0
    ch.send(Basic.Cancel(consumer_tag="tag"))
    assert queue(cluster, "c").placement.term > 0
    check_cancelled(cluster, ch, leader)
