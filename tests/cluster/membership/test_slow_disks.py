"""A mirror with a slow disk is reported, leaves the in-sync set, and rejoins without flapping."""

import pytest

from amqbroker.management.findings.kinds import BEHIND, SLOW_DISK_REASON
from amqbroker.management.findings.report import Findings
from amqbroker.management.policies import set_policy
from tests.sim.slow_disks import scripted_mirrors
from tests.sim.slow_disks.scripted_mirrors import SLOW_TEXT, Traffic, without_slow_mirror
from tests.support.cluster.access import broker, queue
from tests.support.cluster.replicas import bodies
from tests.support.cluster.slow_disk import restore_speed, slow_down
from tests.support.messages import PERSISTENT
from tests.support.node import items


@pytest.fixture
def traffic():
    return Traffic()


@pytest.mark.long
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


@pytest.mark.long
def test_a_slow_mirror_keeps_receiving_messages_while_out_of_sync():
    traffic = without_slow_mirror()
    traffic.run(5)
    assert len(bodies(traffic.cluster, "c")) == traffic.count
    assert queue(traffic.cluster, "a").placement.standby == ["c"]


@pytest.mark.nightly
def test_a_slow_mirror_rejoins_only_after_its_disk_recovers():
    scripted_mirrors.rejoin_after_recovery()


@pytest.mark.long
def test_a_mirror_that_is_slow_only_under_load_does_not_flap(traffic):
    slow_down(traffic.cluster.nodes["c"], 2.0, only_above_bytes=900)
    traffic.run(50)
    assert (traffic.logged(SLOW_TEXT), traffic.history) == (1, ["abc", "ab"])


def test_a_single_slow_write_removes_no_mirror_from_the_in_sync_set(traffic):
    slow_down(traffic.cluster.nodes["c"], 2.5)
    traffic.run(2)
    restore_speed(traffic.cluster.nodes["c"])
    traffic.run(5)
    assert traffic.history == ["abc"]
    assert not traffic.logged(SLOW_TEXT)


def test_a_paused_process_is_not_mistaken_for_a_slow_disk(traffic):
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


@pytest.mark.long
@pytest.mark.parametrize("policy", [{"min-in-sync": 3}, {"replication": "async"}])
def test_a_slow_mirror_stays_in_sync_if_required_or_asynchronous(traffic, policy):
    set_policy(traffic.cluster.administered, "/", "p", "^q", policy)
    slow_down(traffic.cluster.nodes["c"], 2.5)
    traffic.run(20)
    assert traffic.history == ["abc"]
    assert traffic.logged(SLOW_TEXT) == 1


@pytest.mark.long
def test_no_mirror_leaves_the_in_sync_set_if_the_leaders_disk_is_slow_too(traffic):
    for node in "bc":
        slow_down(traffic.cluster.nodes[node], 1.5)
    traffic.run(20)
    assert traffic.history == ["abc"]


@pytest.mark.nightly
def test_a_slow_mirror_rejoins_the_in_sync_set_when_the_queue_has_too_few_replicas():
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


@pytest.mark.long
def test_a_restarted_leader_learns_that_a_mirrors_disk_is_slow():
    traffic = without_slow_mirror()
    cluster = traffic.cluster
    cluster.nodes["b"].stop()
    cluster.nodes["b"].start()
    cluster.advance(1.0)
    assert broker(cluster, "b").cluster.has_slow_disk("c")
