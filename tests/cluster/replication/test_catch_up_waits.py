"""If a second node fails while a mirror is demoted, publishes wait for that mirror."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.cluster.replication.catch_up_waits import CATCH_UP_WAIT_S
from tests.sim.lag.runs import loaded_cluster
from tests.sim.lag.timed import TimedClient
from tests.support.cluster.access import broker, queue
from tests.support.cluster.replicas import bodies, in_sync
from tests.support.messages import PERSISTENT
from tests.support.node import items


class Committer(TimedClient):
    def __init__(self, cluster, node):
        super().__init__(cluster, node)
        self.ch.call(Tx.Select(), Tx.SelectOk)

    def send(self):
        for _ in range(2):
            self.ch.publish(b"in a transaction", key="q", properties=PERSISTENT)
        self.ch.send(Tx.Commit())
        return Tx.CommitOk


def demote_c(cluster):
    cluster.play(0.1)
    cluster.set_syncs("c", 0.25)
    cluster.play(1.0)
    assert in_sync(cluster) == "ab"


@pytest.mark.parametrize("leader", "ab")
@pytest.mark.parametrize(("failed", "others"), [("a", "bc"), ("b", "ac")])
def test_nothing_is_refused_or_duplicated_after_a_second_failure(leader, failed, others):
    cluster = loaded_cluster(leader=leader, client_nodes=others)
    committers = [Committer(cluster, node) for node in others]
    demote_c(cluster)
    cluster.nodes[failed].stop()
    cluster.play(7.0)
    assert in_sync(cluster, "c") == others
    assert all(each.longest_wait() < 6.0 for each in cluster.clients)
    sent = sum(each.sent_count for each in cluster.clients + committers)
    cluster.clients = []
    cluster.play(1.0)
    assert len(bodies(cluster, "c")) == sent


def test_publishes_are_nacked_if_the_catch_up_takes_too_long():
    cluster = loaded_cluster(leader="a", client_nodes="a")
    demote_c(cluster)
    ch = cluster.clients.pop().ch
    cluster.play(0.1)
    items(ch)
    # The leader sends no catch-up data while it believes that too much is in flight.
    cluster.administered.cluster.queue_leaders.catch_ups.record_sent("c", 1 << 60, 1 << 30)
    cluster.nodes["b"].stop()
    cluster.play(2.0)
    assert queue(cluster, "a").placement.in_sync == ["a"]
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.play(CATCH_UP_WAIT_S - 2.0)
    assert items(ch) == []
    cluster.play(2.5)
    assert [type(each) for each in items(ch)] == [Basic.Nack]


@pytest.mark.parametrize(("draining", "expected"), [("b", "abc"), ("c", "ab")])
def test_a_demoted_mirror_catches_up_while_another_node_drains(draining, expected):
    cluster = loaded_cluster(leader="a", client_nodes="a")
    demote_c(cluster)
    broker(cluster, draining).cluster.is_draining = True
    cluster.play(4.0)
    assert in_sync(cluster) == expected


@pytest.mark.parametrize("steps", [0, 1])
def test_a_long_batch_counts_as_a_hung_disk_only_without_progress(steps):
    cluster = loaded_cluster(leader="a", client_nodes="a")
    cluster.play(0.1)
    cluster.set_syncs("c", 6.0)
    for _ in range(4):
        cluster.play(1.0)
        broker(cluster, "c").cluster.statuses.batch.finished_steps += steps
    assert broker(cluster, "a").cluster.is_member("c") == (steps > 0)
