"""In a cluster, a message for many queues is forwarded over several turns."""

import pytest
from pamqp.commands import Basic, Tx

from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.replicas import bodies, declared
from tests.support.messages import PERSISTENT
from tests.support.node import items

LEADERS = {"q1": "a", "q2": "b", "q3": "a", "q4": "b", "q5": "a", "q6": "b"}
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def publisher(cluster, full=()):
    """Return a channel on `c`, a node that serves one of the bound queues per turn."""
    for name, leader in LEADERS.items():
        declared(cluster, leader, name, **(FULL if name in full else {})).bind(name, "amq.fanout")
    broker(cluster, "c").context.fan_out_max = 1
    return channel(cluster, "c")


def broadcast(cluster, ch):
    """Publish a message, and run turns until the first queue has it."""
    cluster.is_busy = True
    ch.publish(b"m", exchange="amq.fanout", properties=PERSISTENT)
    cluster.until(lambda: queue(cluster, "a", "q1").ready_count() == 1)
    assert queue(cluster, "b", "q6").ready_count() == 0
    cluster.is_busy = False


def test_the_confirm_waits_for_the_last_queue(cluster):
    ch = publisher(cluster)
    ch.confirm()
    broadcast(cluster, ch)
    ch.expect_confirms(1)
    assert [bodies(cluster, node, "q6") for node in "abc"] == [[b"m"]] * 3


@long_after(1, "full", [("q2",), ("q6",), ("q2", "q6")])
def test_refusals_before_and_after_the_last_turn_cause_one_nack(cluster, full):
    ch = publisher(cluster, full)
    ch.confirm()
    broadcast(cluster, ch)
    cluster.advance(3)
    assert [(type(item), item.delivery_tag) for item in items(ch)] == [(Basic.Nack, 1)]


@pytest.mark.long
def test_a_failover_between_two_queues_loses_nothing(cluster):
    ch = publisher(cluster)
    ch.confirm()
    broadcast(cluster, ch)
    cluster.nodes["b"].stop()
    cluster.advance(10)
    ch.expect_confirms(1)
    assert [ch.get_bodies(name) for name in LEADERS] == [[b"m"]] * len(LEADERS)


def test_a_commit_reaches_all_queues_in_order(cluster):
    ch = publisher(cluster)
    ch.call(Tx.Select(), Tx.SelectOk)
    broker(cluster, "c").context.budget.size = 16
    for body in (b"1", b"2"):
        ch.publish(body, exchange="amq.fanout", properties=PERSISTENT)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert [bodies(cluster, "a", name) for name in LEADERS] == [[b"1", b"2"]] * len(LEADERS)
