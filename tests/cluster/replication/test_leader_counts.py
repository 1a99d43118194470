"""The number of queues that each node leads is tracked without recounting."""

from collections import Counter

from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster

QUORUM = {"x-queue-type": "quorum"}


def check_loads(cluster):
    """Each node that is up knows what a count would say."""
    for node in cluster.up():
        queues = node.node.broker.queues_by_id.values()
        counted = Counter(queue.leader for queue in queues)
        loads = node.node.broker.cluster.leader_counts.counts_for(list("abc"))
        assert loads == {name: counted[name] for name in "abc"}


def test_the_loads_follow_new_deleted_and_moved_queues():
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
    """Notes how often somebody looks at all that it has."""

    looks = 0

    def values(self):
        self.looks += 1
        return super().values()

    def __iter__(self):
        self.looks += 1
        return super().__iter__()


def test_a_new_queue_costs_no_look_at_all_others(monkeypatch):
    # The harness's own check of the ledgers iterates over all queues.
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


def test_time_has_work_only_with_queues_that_lack_copies():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    for number in range(5):
        ch.declare_queue(f"q{number}", durable=True, arguments=QUORUM)
    led = broker(cluster, "a").cluster.queue_leaders
    led.queues = Watched(led.queues)
    cluster.advance(2.0)
    # The log tells of copies that are late, after a look once a second.
    assert (len(led.queues), len(led.under_replicated_queues)) == (5, 0)
    assert led.queues.looks <= 2
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert len(led.under_replicated_queues) == 5
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert len(led.under_replicated_queues) == 0
