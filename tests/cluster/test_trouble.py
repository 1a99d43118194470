"""When a node fails with publishes in flight, confirms stay accurate and other publishes
continue.
"""

import pytest
from pamqp import commands
from pamqp.commands import Channel

from amqbroker.management.policies import set_policy
from tests.support.cluster.absences import declare_dead
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.remote_clients import answers, cluster_with_queues, confirming, publish
from tests.support.messages import PERSISTENT
from tests.support.peer import Message

QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def cluster():
    return cluster_with_queues()


def test_a_hung_node_does_not_delay_confirms_for_other_queues(cluster):
    ch, other = confirming(cluster), confirming(cluster)
    cluster.hung = {"b"}
    for key in ("in", "out", "in"):
        publish(ch, key)
    publish(other, "in")
    cluster.advance(1.5)
    assert answers(other) == [("Ack", 1)]
    assert answers(ch) == [("Ack", 1), ("Ack", 3)]
    publish(ch, "in")
    cluster.advance(0.1)
    assert answers(ch) == [("Ack", 4)]
    cluster.advance(5.0)
    assert answers(ch) == []
    declare_dead(cluster)
    assert answers(ch) == [("Nack", 2)]
    publish(ch, "in")
    publish(ch, "in")
    cluster.advance(0.1)
    assert answers(ch)[-1][:2] == ("Ack", 6)


def test_a_publish_to_a_crashed_node_is_nacked_and_not_resent_later(cluster):
    """Meanwhile, a later publish to another queue is confirmed without waiting for the nack."""
    ch = confirming(cluster)
    cluster.late = {("c", "b")}
    publish(ch, "out", b"1")
    cluster.nodes["b"].stop()
    cluster.late = set()
    publish(ch, "in")
    cluster.advance(5.0)
    assert answers(ch) == [("Ack", 2), ("Nack", 1)]
    cluster.nodes["b"].start()
    cluster.advance(10.0)
    assert ch.get_bodies("out") == []


def test_a_nack_for_a_closed_channel_does_not_reach_its_successor(cluster):
    """The channel is reopened with the same number, and its publish sequence starts again at 1."""
    ch = confirming(cluster)
    cluster.hung = {"b"}
    publish(ch, "out")
    ch.send(Channel.Close(200, "", 0, 0))
    ch.send(Channel.Open())
    ch.expect(Channel.CloseOk)
    ch.expect(Channel.OpenOk)
    ch.confirm()
    cluster.slow_disks = {"a"}
    publish(ch, "in")
    cluster.advance(2.5)
    assert answers(ch) == []
    cluster.slow_disks = set()
    cluster.advance(5.0)
    assert answers(ch) == [("Ack", 1)]


def pause_leader_after_publish(cluster, arguments):
    """Pause leader `b` after it has accepted a publish, and resume it later.

    Return the confirms that the client got during the pause, and the queue's first message
    afterwards, or None.
    """
    ch = confirming(cluster)
    channel(cluster, "b").declare_queue("q", durable=True, arguments=arguments)
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    cluster.late = {("b", "c")}
    publish(ch, "q")
    cluster.run()
    cluster.hung = {"b"}
    cluster.advance(10.0)
    declare_dead(cluster)
    heard = answers(ch)
    cluster.hung, cluster.late = set(), set()
    cluster.advance(10.0)
    return heard, ch.get("q", no_ack=True)


def test_nacked_but_enqueued_message_is_marked_redelivered(cluster):
    heard, message = pause_leader_after_publish(cluster, None)
    assert (heard, message.method.redelivered) == ([("Nack", 1)], True)


def test_a_publish_nacked_by_the_new_leader_does_not_reappear(cluster):
    """Only the old leader stored the message. The new leader nacks it for lack of replicas."""
    assert pause_leader_after_publish(cluster, QUORUM) == ([("Nack", 1)], None)


@pytest.mark.long
@pytest.mark.parametrize("node", "bd")
def test_a_confirm_waits_for_enough_replicas(node):
    """The queue's last mirror fails before it stores the message.

    Confirms for other queues are not delayed meanwhile.
    """
    cluster = MemoryCluster("abcd", front="d")
    # Named replicas get no substitute on the spare node.
    named = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-c"]}
    set_policy(cluster.administered, "/", "named", "^q$", named)
    channel(cluster, "b").declare_queue("q", durable=True)
    channel(cluster, "b").declare_queue("other", durable=True)
    cluster.advance(3.0)
    ch = confirming(cluster, node)
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    assert queue(cluster, "b").placement.in_sync == ["b", "c"]
    cluster.nodes["c"].stop()
    publish(ch, "q", b"1")
    cluster.advance(5.0)
    assert answers(ch) == []
    publish(ch, "other")
    publish(ch, "q", b"2")
    cluster.advance(1.0)
    assert answers(ch) == [("Ack", 2), ("Nack", 3)]
    cluster.nodes["a"].start()
    cluster.advance(10.0)
    assert answers(ch) == [("Ack", 1)]
    assert cluster.nodes["a"].has_on_disk(b"1")
    assert not broker(cluster, node).cluster.forwarding.acked_up_to() >= 0
    assert ch.get_bodies("q") == [b"1"]


def test_a_resent_publish_is_confirmed_only_after_the_new_leader_replicates_it():
    cluster = MemoryCluster("abcd")
    channel(cluster, "b").declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(3.0)
    ch = confirming(cluster, "d")
    cluster.late = {("b", "c")}
    publish(ch, "q", b"the message")
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.until(lambda: queue(cluster, "d").leader == "a")
    assert not cluster.nodes["c"].has_on_disk(b"the message")
    cluster.slow_disks = {"c"}
    cluster.advance(1.0)
    assert answers(ch) == []
    cluster.slow_disks = set()
    cluster.advance(1.0)
    assert answers(ch) == [("Ack", 1)]


def test_an_awaited_journal_position_is_synced_even_if_there_is_nothing_to_write(cluster):
    journal = broker(cluster, "b").journal
    journal.await_turn()
    cluster.turn()
    assert journal.barrier_position() == journal.synced_position


def test_a_leader_keeps_publish_origins_only_while_a_mirror_lags(cluster):
    ch = confirming(cluster, "b")
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(3.0)
    (lead,) = broker(cluster, "b").cluster.queue_leaders.queues.values()
    cluster.cuts = {frozenset("ab")}
    cluster.run()
    publish(ch, "q")
    assert (len(lead.publish_origins.appended), answers(ch)) == (1, [])
    cluster.cuts = set()
    cluster.advance(5.0)
    origins = lead.publish_origins
    assert (origins.appended, origins.in_flight, answers(ch)) == ({}, {}, [("Ack", 1)])


def test_appends_ignored_by_a_mirror_do_not_count_as_stored(cluster):
    """The mirrors ignore the appends because they learn of a new term before the leader does."""
    ch = confirming(cluster, "b")
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(3.0)
    mirrors = [broker(cluster, node).cluster.mirrored_queues for node in "ac"]
    for mirror in mirrors:
        mirror.note_pending_term(queue(cluster, "b").id, queue(cluster, "b").placement.term + 1)
    publish(ch, "q", b"1")
    cluster.advance(1.0)
    assert answers(ch) == []
    for mirror in mirrors:
        mirror.forget_pending_terms()
    cluster.advance(2.0)
    assert answers(ch) == [("Ack", 1)]
    assert all(cluster.nodes[node].has_on_disk(b"1") for node in "abc")


def test_a_node_delivers_no_messages_while_it_is_not_a_member():
    """Other nodes may already have nacked the publishes of the messages in its queues."""
    cluster = MemoryCluster()
    own = channel(cluster, "b")
    own.declare_queue("q", durable=True)
    cluster.cuts = {frozenset("ab"), frozenset("bc")}
    cluster.without_register = {"b"}
    own.publish(b"1", key="q", properties=PERSISTENT)
    own.publish(b"2", key="q", properties=PERSISTENT)
    cluster.advance(5.0)
    assert "b" not in cluster.register.members
    cluster.cuts = {frozenset("ab")}
    cluster.advance(1.0)
    getter, consumer = channel(cluster, "c"), channel(cluster, "c")
    getter.send(commands.Basic.Get(queue="q"))
    consumer.send(commands.Basic.Consume(queue="q", consumer_tag="t"))
    cluster.advance(1.0)
    assert not any(isinstance(item, Message) for _, item in getter.peer.waiting())
    assert not any(isinstance(item, Message) for _, item in consumer.peer.waiting())
    cluster.cuts, cluster.without_register = set(), set()
    cluster.advance(3.0)
    found = [item for ch in (getter, consumer) for _, item in ch.peer.waiting()]
    assert [item.method.redelivered for item in found if isinstance(item, Message)] == [True, True]


@pytest.mark.parametrize("node", "bd")
def test_a_publish_awaiting_replicas_is_confirmed_when_its_queue_is_deleted(node):
    cluster = MemoryCluster("abcd", front="d")
    # The spare node is not enough.
    set_policy(cluster.administered, "/", "all", "", {"min-in-sync": 3})
    channel(cluster, "b").declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(3.0)
    ch = confirming(cluster, node)
    for name in "ac":
        cluster.nodes[name].stop()
        if name == "a":
            cluster.advance(5.0)
    publish(ch, "q")
    cluster.advance(5.0)
    assert answers(ch) == []
    channel(cluster, "d").delete_queue("q")
    cluster.advance(0.5)
    assert answers(ch) == [("Ack", 1)]


@pytest.mark.long
def test_a_member_that_restarts_without_the_register_is_removed_until_it_has_read_it():
    cluster = MemoryCluster()
    cluster.without_register = {"c"}
    cluster.nodes["c"].stop()
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert set(cluster.register.members) == {"a", "b"}
    channel(cluster, "b").declare_queue("late", durable=True)
    cluster.without_register = set()
    cluster.advance(5.0)
    assert channel(cluster, "c").queue_exists("late")
