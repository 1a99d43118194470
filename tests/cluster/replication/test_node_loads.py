"""The number of queues that each node leads is tracked without recounting."""

from collections import Counter

import pytest

from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster

QUORUM = {"x-queue-type": "quorum"}


def check_loads(cluster):
    """Check that each running node's leader counts match a full recount."""
    for node in cluster.up():
        queues = node.node.broker.queues_by_id.values()
        counted = Counter(queue.leader for queue in queues)
        loads = node.node.broker.cluster.node_loads.snapshot().leaders
        assert [loads.total(name) for name in "abc"] == [counted[name] for name in "abc"]


@pytest.mark.long
def test_leader_counts_follow_declarations_deletions_and_failovers():
    cluster = MemoryCluster()
    check_loads(cluster)
    for node in "abc":
        ch = channel(cluster, node)
        for number in range(4):
            ch.declare_queue(f"{node}{number}", durable=True, arguments=QUORUM if number else {})
        ch.declare_queue(f"{node}-short")
    check_loads(cluster)
    channel(cluster, "a").delete_queue("b1")
    channel(cluster, "b").delete_queue("c0")
    check_loads(cluster)
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    check_loads(cluster)
    cluster.nodes["a"].start()
    cluster.advance(5.0)
    check_loads(cluster)
    assert cluster.administered.cluster.handovers.rebalance() > 0
    cluster.advance(5.0)
    check_loads(cluster)


class Watched(dict):
    """A dictionary that counts how often it is iterated."""

    looks = 0

    def values(self):
        self.looks += 1
        return super().values()

    def __iter__(self):
        self.looks += 1
        return super().__iter__()


def test_declaring_a_queue_does_not_iterate_over_all_queues(monkeypatch):
    # The harness's own checks iterate over all queues.
    monkeypatch.setattr("tests.support.transports.audit_after_turn", lambda _: None)
    monkeypatch.setattr("tests.support.balance.QUEUES_CHECKED_PER_TURN_MAX", -1)
    cluster = MemoryCluster()
    ch = channel(cluster, "c")
    ch.declare_queue("first", durable=True, arguments=QUORUM)
    watched = []
    for node in "abc":
        found = broker(cluster, node)
        found.queues_by_id = Watched(found.queues_by_id)
        found.vhosts["/"].queues = Watched(found.vhosts["/"].queues)
        watched += [found.queues_by_id, found.vhosts["/"].queues]
    for number in range(5):
        ch.declare_queue(f"q{number}", durable=True, arguments=QUORUM)
    assert len(watched[0]) == 6
    assert [each.looks for each in watched] == [0] * 6


def test_periodic_checks_visit_only_under_replicated_queues():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    for number in range(5):
        ch.declare_queue(f"q{number}", durable=True, arguments=QUORUM)
    led = broker(cluster, "a").cluster.queue_leaders
    led.queues = Watched(led.queues)
    cluster.advance(2.0)
    # Only the log report about lagging replicas scans all queues, once per second.
    assert (len(led.queues), len(led.under_replicated_queues)) == (5, 0)
    assert led.queues.looks <= 2
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert len(led.under_replicated_queues) == 5
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert len(led.under_replicated_queues) == 0
