"""A mirror with a slow disk is reported, leaves the in-sync set, and rejoins without flapping."""

import pytest

from amqbroker.cluster.membership.slow_disks import RECOVERY_S
from amqbroker.management.findings import BEHIND, SLOW_DISK_REASON, Findings
from amqbroker.management.policies import set_policy
from tests.cluster.nodes import MemoryCluster
from tests.cluster.slow_disk import restore_speed, slow_down
from tests.cluster.test_mirrored import bodies, declared, in_sync
from tests.cluster.test_sessions import PERSISTENT, broker, queue
from tests.core.house import items

SLOW_TEXT = "the disk of node node-c is slow"
FAST_TEXT = "the disk of node node-c is fast again"


class Traffic:
    """A quorum queue led by `b`, and a client that publishes to it twice a second."""

    def __init__(self, names="abc"):
        self.cluster = MemoryCluster(names)
        self.ch = declared(self.cluster, "b")
        self.ch.confirm()
        self.count = 0
        # The successive in-sync sets.
        self.history = [in_sync(self.cluster, "b")]

    def run(self, seconds):
        for _ in range(2 * seconds):
            self.ch.publish(b"%d" % self.count + bytes(1000), key="q", properties=PERSISTENT)
            self.count += 1
            self.cluster.advance(0.5)
            if in_sync(self.cluster, "b") != self.history[-1]:
                self.history.append(in_sync(self.cluster, "b"))

    def logged(self, text, node="b"):
        return sum(line.startswith(text) for line in self.cluster.nodes[node].log_lines)


@pytest.fixture
def traffic():
    return Traffic()


def without_slow_mirror():
    traffic = Traffic()
    slow_down(traffic.cluster.nodes["c"], 2.5)
    traffic.run(15)
    assert traffic.history == ["abc", "ab"], "the slow mirror is in sync"
    return traffic


def test_a_slow_mirror_is_reported_and_leaves_the_in_sync_set():
    traffic = without_slow_mirror()
    cluster = traffic.cluster
    assert [traffic.logged(SLOW_TEXT, node) for node in "abc"] == [1, 1, 1]
    assert set(cluster.register.members) == set("abc")
    findings = Findings(broker(cluster, "b"))
    findings.inspect(queue(cluster, "b"))
    assert [row[6] for row in findings.rows() if row[0] == BEHIND] == [SLOW_DISK_REASON]
    items(traffic.ch)
    traffic.ch.publish(b"prompt", key="q", properties=PERSISTENT)
    assert [each.delivery_tag for each in items(traffic.ch)] == [traffic.count + 1]


def test_a_mirror_that_has_left_is_sent_no_messages():
    traffic = without_slow_mirror()
    before = bodies(traffic.cluster, "c")
    traffic.run(5)
    assert bodies(traffic.cluster, "c") == before, "the slow mirror still receives messages"


def test_a_slow_mirror_stays_out_until_its_disk_is_fast():
    traffic = without_slow_mirror()
    traffic.run(3 * int(RECOVERY_S))
    assert traffic.history == ["abc", "ab"], "the slow mirror has rejoined"
    restore_speed(traffic.cluster.nodes["c"])
    traffic.run(int(RECOVERY_S) + 3)
    assert traffic.history == ["abc", "ab", "abc"]
    assert traffic.logged(FAST_TEXT) == 1
    assert len(bodies(traffic.cluster, "c")) == traffic.count


def test_a_disk_that_is_slow_only_under_load_rejoins_less_and_less_often():
    traffic = Traffic()
    slow_down(traffic.cluster.nodes["c"], 2.0, only_above_bytes=900)
    traffic.run(110)
    # It stays out for 10, 20, 40 and 80 seconds.
    assert traffic.logged(SLOW_TEXT) == 4, "the mirror flaps"


def test_a_single_slow_write_removes_no_mirror(traffic):
    slow_down(traffic.cluster.nodes["c"], 2.5)
    traffic.run(2)
    restore_speed(traffic.cluster.nodes["c"])
    traffic.run(5)
    assert traffic.history == ["abc"]
    assert not traffic.logged(SLOW_TEXT)


def test_a_paused_process_is_not_taken_for_a_slow_disk(traffic):
    cluster = traffic.cluster
    for _ in range(3):
        cluster.slow_disks = {"c"}
        traffic.ch.publish(b"m", key="q", properties=PERSISTENT)
        cluster.advance(0.15)
        cluster.hung = {"c"}
        cluster.advance(1.5)
        cluster.wake()
        cluster.advance(0.05)
        cluster.slow_disks = set()
        cluster.advance(0.5)
    assert not traffic.logged(SLOW_TEXT)


@pytest.mark.parametrize("policy", [{"min-in-sync": 3}, {"replication": "async"}])
def test_a_slow_mirror_stays_if_it_is_required_or_delays_nothing(traffic, policy):
    set_policy(traffic.cluster.administered, "/", "p", "^q", policy)
    slow_down(traffic.cluster.nodes["c"], 2.5)
    traffic.run(20)
    assert traffic.history == ["abc"]
    assert traffic.logged(SLOW_TEXT) == 1


def test_no_mirror_leaves_if_the_leader_is_slow_too(traffic):
    for node in "bc":
        slow_down(traffic.cluster.nodes[node], 1.5)
    traffic.run(20)
    assert traffic.history == ["abc"]


def test_a_slow_mirror_rejoins_when_the_queue_needs_it():
    traffic = without_slow_mirror()
    traffic.cluster.nodes["a"].stop()
    traffic.run(30)
    assert traffic.history[-1] == "bc", "the queue refuses publishes, although a mirror is running"
    traffic.cluster.advance(6.0)
    items(traffic.ch)
    traffic.ch.publish(b"last", key="q", properties=PERSISTENT)
    traffic.cluster.until(traffic.ch.peer.waiting)
    traffic.ch.expect_confirms(traffic.count + 1, first=traffic.count + 1)
    assert traffic.cluster.nodes["c"].has_on_disk(b"last")


def test_a_restarted_leader_learns_of_the_slow_disk():
    traffic = without_slow_mirror()
    cluster = traffic.cluster
    cluster.nodes["b"].stop()
    cluster.nodes["b"].start()
    cluster.advance(1.0)
    assert broker(cluster, "b").cluster.has_slow_disk("c")
