"""Cases in which a healthy cluster must behave like one broker. tests/model/cluster finds more."""

from collections import Counter

import pytest
from pamqp.commands import Basic, Queue, Tx

from amqbroker.sessions.registry import registry_of
from tests.support.cluster.access import broker, channel, queue
from tests.support.messages import PERSISTENT
from tests.support.queues.paging import page_out_everything

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
TIMEOUT = {"x-consumer-timeout": 500}


def declare(cluster, node, name="q", arguments=None, **flags):
    ch = channel(cluster, node)
    ch.declare_queue(name, durable=True, arguments=arguments, **flags)
    return ch


def test_a_get_does_not_overtake_the_publish_that_follows_a_nack(cluster):
    declare(cluster, "b", "q", {"x-max-length": 1, "x-overflow": "reject-publish"}).fill("q", b"1")
    ch = channel(cluster, "c")
    with ch.peer.one_write():
        for body in (b"refused", b"2"):
            ch.publish(body, key="q")
            ch.send(Basic.Get(queue="q", no_ack=True))
    assert [ch._message(Basic.GetOk).body for _ in range(2)] == [b"1", b"2"]


@pytest.mark.parametrize("leaders", ["aa", "ab", "ba"])
def test_a_paged_out_queue_gets_its_share_of_a_channel_prefetch(cluster, leaders):
    for node in "ab":
        page_out_everything(broker(cluster, node).memory)
    ch = channel(cluster, "a")
    ch.qos(1, global_=True)
    # A queue with a length limit always keeps its head in memory.
    for node, name, arguments in zip(leaders, "pq", [{"x-max-length": 99}, {}], strict=True):
        declare(cluster, node, name, arguments).fill(name, *[b"m"] * 30, properties=PERSISTENT)
        ch.consume(name, name)
    assert 14 <= count_deliveries(ch, 30)["q"] <= 16


def test_an_empty_queue_with_groups_claims_no_share_of_a_channel_prefetch(cluster):
    ch = declare(cluster, "a", "empty", {"x-group-header": "g"})
    ch.consume("empty")
    ch.qos(1, global_=True)
    for node, name in ("ap", "bq"):
        declare(cluster, node, name).fill(name, *[b"m"] * 30)
        ch.consume(name, name)
    monitor, shares = channel(cluster, "a"), Counter()
    for _ in range(30):
        monitor.wait_ready("empty", 0)
        shares += count_deliveries(ch, 1)
    assert 14 <= shares["q"] <= 16


def count_deliveries(ch, total):
    shares = Counter()
    for _ in range(total):
        message = ch.expect_delivery()
        shares[message.method.consumer_tag] += 1
        ch.ack(message.tag)
    return shares


def test_a_paged_out_delivery_keeps_its_size_in_a_handover(cluster):
    for node in "abc":
        page_out_everything(broker(cluster, node).memory)
    declare(cluster, "a", "q", {"x-queue-type": "quorum"}).fill("q", *[b"1234"] * 6)
    channel(cluster, "c").must_get("q")
    cluster.drain("a")
    assert queue(cluster, "b").line.unacked_bytes == 4


def test_an_auto_delete_queue_dead_letters_nothing_while_the_controller_deletes_it(cluster):
    dead = declare(cluster, "b", "dead")
    ch = declare(cluster, "b", "q", TO_DEAD | {"x-delivery-limit": 0}, auto_delete=True)
    ch.fill("q", b"m")
    ch.consume("q")
    ch.close()
    assert dead.get_bodies("dead") == []


def test_a_consumer_tag_is_free_right_after_its_remote_queue_is_deleted(cluster):
    declare(cluster, "b")
    ch = declare(cluster, "a", "other")
    ch.consume("q", "tag")
    with ch.peer.one_write():
        ch.send(Queue.Delete(queue="q"))
        ch.send(Basic.Consume(queue="other", consumer_tag="tag"))
    for kind in (Queue.DeleteOk, Basic.Cancel, Basic.ConsumeOk):
        ch.expect(kind)
    ch.expect_nothing()


def test_dead_letters_wait_for_a_remote_target_that_cannot_pass_its_overflow_on(cluster):
    dead = declare(cluster, "b", "dead", {"x-max-length": 1, "x-overflow": "reject-publish-dlx"})
    ch = declare(cluster, "a", "q", TO_DEAD | {"x-message-ttl": 0})
    for body in (b"1", b"2"):
        ch.publish(body, key="q")
    dead.wait_ready("dead", 1)
    assert dead.get_bodies("dead") == [b"1", b"2"]


def test_a_timeout_frees_the_prefetch_slot_of_a_deleted_remote_queue(cluster):
    other = declare(cluster, "b", "q", TIMEOUT)
    ch = declare(cluster, "a", "next")
    ch.qos(1, global_=True)
    for name in ("q", "next"):
        other.fill(name, name.encode())
        ch.consume(name)
    ch.expect_delivery(b"q")
    other.delete_queue("q")
    ch.expect(Basic.Cancel)
    cluster.advance(1.0)
    ch.expect_delivery(b"next")


@pytest.mark.parametrize("node", "bc")
@pytest.mark.parametrize(("end", "reply"), [(Tx.Commit, Tx.CommitOk), (Tx.Rollback, Tx.RollbackOk)])
def test_an_uncommitted_ack_suspends_the_consumer_timeout(cluster, node, end, reply):
    declare(cluster, "b", "q", TIMEOUT).fill("q", b"m")
    ch = channel(cluster, node)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(ch.must_get("q").tag)
    cluster.advance(1.0)
    assert queue(cluster, "b").ready_count() == 0
    ch.call(end(), reply)
    cluster.advance(0.2)
    assert queue(cluster, "b").ready_count() == (end is Tx.Rollback)


def test_a_leader_forgets_the_suspended_timeouts_of_committed_acks(cluster):
    declare(cluster, "b", "q", TIMEOUT).fill("q", *[b"m"] * 8)
    ch = channel(cluster, "c")
    ch.call(Tx.Select(), Tx.SelectOk)
    for _ in range(8):
        ch.ack(ch.must_get("q").tag)
        ch.call(Tx.Commit(), Tx.CommitOk)
    clients = registry_of(broker(cluster, "b")).clients.values()
    channels = [each for client in clients for each in client.channels.values()]
    assert 0 < sum(len(each.in_cluster().uncommitted_tags or ()) for each in channels) <= 3


@pytest.mark.parametrize("node", "bc")
def test_a_purge_of_delayed_messages_spares_those_reserved_for_a_consumer(cluster, node):
    declare(cluster, "b", "q", {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000})
    ch = channel(cluster, node)
    ch.fill("q", b"delayed")
    ch.reject(ch.must_get("q").tag)
    ch.consume("q")
    with ch.peer.one_write():
        ch.publish(b"reserved", key="q")
        ch.send(Queue.Purge(queue="q", nowait=True))
    ch.expect_delivery(b"reserved")
    assert queue(cluster, "b").waiting_count() == 0


def test_the_removal_of_a_channel_prefetch_is_answered_once_the_leader_knows(cluster):
    declare(cluster, "b").fill("q", b"1", b"2")
    ch = channel(cluster, "c")
    ch.qos(1, global_=True)
    ch.consume("q")
    ch.expect_delivery(b"1")
    cluster.late.add(("c", "b"))
    ch.send(Basic.Qos(prefetch_count=0, global_=True))
    assert not ch.peer.waiting()
    cluster.late.clear()
    ch.expect(Basic.QosOk)
    ch.expect_delivery(b"2")


def test_a_consumer_keeps_its_priority_while_recover_waits_for_another_node(cluster):
    declare(cluster, "b", "remote")
    ch = declare(cluster, "a")
    ch.consume("remote")
    ch.consume("q", arguments={"x-priority": 1})
    channel(cluster, "a").consume("q")
    ch.publish(key="q")
    ch.expect_delivery()
    ch.call(Basic.Recover(requeue=True), Basic.RecoverOk)
    assert ch.expect_delivery().redelivered


def test_a_close_that_deletes_a_queue_of_unique_jobs_waits_for_no_timer(cluster):
    unique = {"x-message-deduplication": True, "x-deduplication-mode": "until-finished"}
    declare(cluster, "a", "q", unique, auto_delete=True).fill("q", b"m")
    ch = channel(cluster, "c")
    ch.consume("q")
    ch.ack(ch.expect_delivery().tag)
    ch.close()


def test_queues_take_turns_under_a_channel_prefetch_if_the_client_recovers(cluster):
    ch = channel(cluster, "c")
    ch.qos(1, global_=True)
    for name in "ab":
        declare(cluster, name, name).fill(name, b"1", b"2")
        ch.consume(name, name)
    shares = Counter()
    for _ in range(10):
        shares[ch.expect_delivery().method.consumer_tag] += 1
        ch.call(Basic.Recover(requeue=True), Basic.RecoverOk)
    assert 4 <= shares["a"] <= 6
