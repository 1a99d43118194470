"""Commit checks with remote leaders. Node `a` leads "debits" and node `b` leads "credits"."""

import pytest
from pamqp.commands import Tx

from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.commit_errors import REFUSED, TIMED_OUT
from tests.support.messages import PERSISTENT

QUORUM = {"x-queue-type": "quorum"}
MAX_LENGTH_ONE = {"x-max-length": 1, "x-overflow": "reject-publish"}


def bank(debits=QUORUM, credits=QUORUM | MAX_LENGTH_ONE):
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("debits", durable=True, arguments=debits)
    channel(cluster, "b").declare_queue("credits", durable=True, arguments=credits)
    cluster.advance(3)
    assert [queue(cluster, "c", name).leader for name in ("debits", "credits")] == ["a", "b"]
    return cluster


def transfer(cluster, home):
    """Return a channel with one uncommitted publish for each queue."""
    ch = channel(cluster, home)
    ch.call(Tx.Select(), Tx.SelectOk)
    for name in ("debits", "credits"):
        ch.publish(b"10", key=name, properties=PERSISTENT)
    return ch


def fill(cluster):
    channel(cluster, "b").fill("credits", b"full", properties=PERSISTENT)


def count(cluster, name):
    return channel(cluster, "c").declare_queue(name, passive=True).message_count


@pytest.mark.parametrize("home", "abc")
def test_a_refused_commit_publishes_nothing(home):
    cluster = bank()
    fill(cluster)
    ch = transfer(cluster, home)
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, REFUSED)
    assert count(cluster, "debits") == 0


def test_a_commit_succeeds_if_its_queue_fills_up_after_the_capacity_check():
    cluster = bank(QUORUM | MAX_LENGTH_ONE)
    ch = transfer(cluster, "c")
    cluster.late.add(("a", "c"))
    ch.send(Tx.Commit())
    fill(cluster)
    cluster.late.clear()
    ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (1, 2)


def test_a_commit_that_passed_its_capacity_check_succeeds_despite_another_refused_publish():
    cluster = bank(credits=MAX_LENGTH_ONE)
    ch, other = transfer(cluster, "c"), channel(cluster, "c")
    cluster.late.add(("b", "c"))
    ch.send(Tx.Commit())
    fill(cluster)
    other.publish(b"refused", key="credits", properties=PERSISTENT)
    cluster.late.clear()
    cluster.advance(1)
    ch.expect(Tx.CommitOk)
    assert ch.get_bodies("credits") == [b"full", b"10"]
    assert count(cluster, "debits") == 1


@pytest.mark.parametrize("is_full", [False, True])
def test_a_commit_check_is_resent_to_the_new_leader_after_a_failover(is_full):
    cluster = bank()
    if is_full:
        fill(cluster)
    ch = transfer(cluster, "c")
    cluster.late.add(("b", "c"))
    ch.send(Tx.Commit())
    cluster.nodes["b"].stop()
    cluster.advance(10)
    if is_full:
        ch.expect_channel_close(406, REFUSED)
    else:
        ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (int(not is_full), 1)


@pytest.mark.long
@pytest.mark.parametrize("down_s", [0, 10])
def test_a_commit_publishes_nothing_if_an_unreplicated_target_is_down(down_s):
    cluster = bank(credits=None)
    ch = transfer(cluster, "c")
    cluster.nodes["b"].stop()
    cluster.advance(down_s)
    ch.send(Tx.Commit())
    cluster.advance(30)
    ch.expect_channel_close(406, REFUSED)
    assert count(cluster, "debits") == 0


def test_a_commit_publishes_nothing_if_a_target_has_too_few_replicas():
    cluster = bank(debits=None, credits=QUORUM)
    cluster.nodes["b"].stop()
    cluster.nodes["c"].stop()
    cluster.advance(15)
    ch = transfer(cluster, "a")
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, REFUSED)
    assert queue(cluster, "a", "debits").ready_count() == 0


def test_a_commit_completes_if_the_client_disconnects_during_the_capacity_check():
    cluster = bank()
    ch = transfer(cluster, "c")
    cluster.late.add(("b", "c"))
    ch.send(Tx.Commit())
    ch.peer.drop()
    cluster.late.clear()
    cluster.advance(0.2)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (1, 1)
    assert ch.peer.transport._id not in cluster.nodes["c"].node.registry.clients


def uncommitted_ack_and_publish(timeout_ms, home="c", ack_delay_s=0.0):
    """Return a cluster and a channel with an uncommitted debit ack and credit publish."""
    cluster = bank(QUORUM | {"x-consumer-timeout": timeout_ms})
    channel(cluster, "a").fill("debits", b"10", properties=PERSISTENT)
    ch = channel(cluster, home)
    ch.call(Tx.Select(), Tx.SelectOk)
    tag = ch.must_get("debits").tag
    cluster.advance(ack_delay_s)
    ch.ack(tag)
    ch.publish(b"10", key="credits", properties=PERSISTENT)
    return cluster, ch


def test_a_delivery_does_not_time_out_while_its_commit_is_being_replicated():
    cluster, ch = uncommitted_ack_and_publish(500)
    cluster.slow_disks.add("b")
    ch.send(Tx.Commit())
    cluster.advance(0.9)
    assert queue(cluster, "a", "debits").ready_count() == 0
    cluster.slow_disks.clear()
    ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (0, 1)


@pytest.mark.parametrize("timeout_ms", [8000, 60_000])
def test_a_commit_after_a_failover_fails_only_if_its_delivery_timed_out(timeout_ms):
    cluster, ch = uncommitted_ack_and_publish(timeout_ms)
    cluster.nodes["a"].stop()
    cluster.advance(20)
    is_late = timeout_ms == 8000
    ch.send(Tx.Commit())
    if is_late:
        ch.expect_channel_close(406, TIMED_OUT)
    else:
        ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (is_late, not is_late)


@pytest.mark.long
@pytest.mark.parametrize("home", "bc")
def test_a_commit_fails_if_its_delivery_was_reassigned_before_a_failover(home):
    """The new leader is the client's node in one case, and another node in the other."""
    cluster, ch = uncommitted_ack_and_publish(1000, home, ack_delay_s=1.0)
    cluster.advance(2)
    assert channel(cluster, "a").get_bodies("debits") == [b"10"]
    cluster.advance(1)
    cluster.nodes["a"].stop()
    cluster.advance(10)
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, TIMED_OUT)
    assert count(cluster, "credits") == 0


@pytest.mark.parametrize("home", "bc")
def test_a_commit_within_the_consumer_timeout_survives_a_failover(home):
    cluster, ch = uncommitted_ack_and_publish(60_000, home)
    cluster.nodes["a"].stop()
    ch.send(Tx.Commit())
    cluster.advance(10)
    ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (0, 1)


def test_a_commit_within_the_consumer_timeout_survives_a_connection_reset():
    cluster, ch = uncommitted_ack_and_publish(60_000)
    cluster.cuts.add(frozenset("ac"))
    cluster.advance(0.1)
    cluster.cuts.clear()
    ch.send(Tx.Commit())
    cluster.advance(2)
    ch.expect(Tx.CommitOk)
    assert (count(cluster, "debits"), count(cluster, "credits")) == (0, 1)
