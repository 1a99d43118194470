"""Used tokens stay used after a crash and a failover."""

import pytest

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.stored_state import state_names
from tests.queues.waiting.groups import GROUPS, bodies, declare, publish
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared


def served_after_crash(node, seconds=0.0):
    node.advance(1.0)
    node.restart(clean=False)
    worker = node.channel()
    worker.consume("q", no_ack=True)
    node.advance(seconds)
    return list(bodies(worker))


@pytest.mark.parametrize("option", ["x-delivery", "x-group-delivery"])
def test_a_spent_quota_stays_spent_after_a_failover(option):
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **GROUPS, **{f"{option}-rate": "2/m", f"{option}-burst": 2})
    publish(ch, b"a0", b"a1", b"a2", b"a3")
    worker = channel(cluster, "c")
    worker.consume("q", no_ack=True)
    cluster.advance(1.0)
    cluster.nodes["b"].stop()
    cluster.advance(28.0)
    assert list(bodies(worker)) == [b"a0", b"a1"]
    cluster.advance(2.0)
    assert list(bodies(worker)) == [b"a2"]


def test_each_group_keeps_its_own_bucket(node, ch):
    declare(ch, group_delivery_rate="1/d")
    publish(ch, b"a0", b"a1", b"b0", b"b1")
    ch.must_get("q", no_ack=True)
    assert served_after_crash(node) == [b"b0"]
    assert served_after_crash(node) == []


def test_a_new_rate_refills_only_from_the_time_of_the_change(node, ch):
    declare(ch, delivery_rate="1/d")
    publish(ch, b"a0", b"a1")
    ch.must_get("q", no_ack=True)
    node.advance(100.0)
    change_queue(node.broker, "/", "q", {"x-delivery-rate": "1/m"})
    assert served_after_crash(node, 50.0) == []
    assert served_after_crash(node, 10.0) == [b"a1"]


def test_removing_a_limit_deletes_its_records(node, ch):
    declare(ch, delivery_rate="1/d")
    publish(ch, b"a0")
    ch.must_get("q", no_ack=True)
    node.advance(1.0)
    assert state_names(node.queue("q"), "rate")
    change_queue(node.broker, "/", "q", {"x-delivery-rate": None})
    assert not state_names(node.queue("q"), "rate")
