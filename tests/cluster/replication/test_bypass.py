"""When a leader confirms without a late mirror. tests/sim/bypasses/ checks that this is safe."""

import json

import pytest
from pamqp.commands import Basic

from amqbroker.cluster.member import REGISTER_RECORD
from amqbroker.cluster.membership.register import FORMAT
from amqbroker.cluster.replication.planner import REPLACE_AFTER_S
from amqbroker.management.listings.queue_nodes import mirrors_in_sync
from amqbroker.management.policies import set_policy
from amqbroker.store.journal.local_records import local_key
from tests.sim.bypasses.scripted import Cluster
from tests.sim.lag.runs import Declarer
from tests.sim.lag.timed import Publisher, TimedClient, TimedCluster
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import contents
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT

# In simulated time. Beside a frozen leader of another queue, the verdict DELAYED must come first.
STALL_S = 0.05


class RoundTrip(TimedClient):
    """Publishes a message, and waits for its delivery."""

    def __init__(self, cluster, node):
        super().__init__(cluster, node, 0.01)
        self.ch.consume("jobs", no_ack=True)

    def send(self):
        self.ch.publish(b"job", key="jobs", properties=PERSISTENT)
        return object


def busy_cluster(leader, front, pause_s=0.01):
    cluster = TimedCluster()
    declared(cluster, leader)
    return cluster, Publisher(cluster, front, pause_s=pause_s)


FAULTS = {
    "frozen": lambda cluster, node: cluster.freeze(node, 2.2),
    "slow": lambda cluster, node: cluster.set_syncs(node, 0.05, 0.3),
    "killed": lambda cluster, node: cluster.nodes[node].stop(),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("late", "leader"), ["ca", "ac"], ids=["mirror", "controller"])
def test_a_late_mirror_delays_no_confirm_and_no_delivery(fault, late, leader):
    cluster, publisher = busy_cluster(leader, "b")
    declared(cluster, "b", "jobs")
    worker = RoundTrip(cluster, "b")
    if fault == "frozen":
        channel(cluster, late).declare_queue("other", durable=True)
        Publisher(cluster, "b", "other")
    cluster.play(0.3)
    since = cluster.now
    FAULTS[fault](cluster, late)
    cluster.play(2.0)
    assert max(publisher.longest_wait(since), worker.longest_wait(since)) < STALL_S


@pytest.mark.parametrize("node", "bd")
def test_a_bypass_begins_only_when_the_other_replicas_have_its_entry_on_disk(node):
    """Otherwise a crash and a reverted register would let the bypassed mirror lead."""
    cluster = Cluster()
    cluster.late, cluster.without_register = {("b", "c")}, {"b"}
    assert not cluster.publish()
    cluster.slow_disks, cluster.without_register = {node}, set()
    cluster.wait(0.4)
    assert (len(cluster.register.bypasses), cluster.confirmed) == (1, [])
    cluster.slow_disks = set()
    cluster.wait(0.2)
    assert cluster.confirmed == [0]


def test_a_lost_connection_repays_nothing_before_its_queue_has_noticed_the_loss():
    """A leader removes the mirrors of a lost connection from a few queues per turn. The first
    queue here has no replica on `c`.
    """
    cluster = Cluster("bad")
    ch, leader = cluster.publisher, broker(cluster, "b").cluster
    nodes = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c", "node-d"]}
    set_policy(cluster.administered, "/", "other", "^other$", nodes)
    ch.declare_queue("other", durable=True)
    cluster.advance(0.3)
    cluster.late = {("b", "c")}
    ch.publish(b"owed", key="other", properties=PERSISTENT)
    cluster.wait(0.15)
    assert cluster.confirmed == [0]
    leader.laggards.is_enabled = False
    cluster.until(lambda: not leader.queue_leaders.bypassed_node)
    cluster.steps_per_turn = lambda _node: 1
    cluster.turn()
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    assert leader.queue_leaders.debtor == "c"
    assert list(cluster.register.bypasses.values()) == ["c"]


@pytest.mark.long
def test_a_controller_that_is_replaced_during_a_pause_answers_its_clients():
    cluster, _ = busy_cluster("c", "b")
    declarers = [Declarer(cluster, "a", exclusive=True), Declarer(cluster, "a", durable=True)]
    cluster.play(0.5)
    while not all(each._sent_at and len(each.requests) % 2 == 0 for each in declarers[1:]):
        cluster.play(0.001)
    cluster.freeze("a", 2.2)
    cluster.play(1.0)
    assert (cluster.register.controller, len(cluster.register.members)) == ("b", 3)
    assert all(each.longest_wait(cluster.now - 0.5) < 0.1 for each in declarers)


@pytest.mark.long
@pytest.mark.parametrize("sync_s", [0.002, 0.02], ids=["healthy", "distant"])
def test_a_mirror_with_a_steady_latency_causes_no_writes(sync_s):
    cluster, _ = busy_cluster("a", "b")
    cluster.play(0.1)
    cluster.set_syncs("c", sync_s)
    cluster.play(0.5)
    count = cluster.register.write_count
    cluster.play(2.0)
    assert (cluster.register.write_count, cluster.register.bypasses) == (count, {})


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("pause_s", [0.002, 0.02, 0.2])
def test_noise_keeps_no_mirror_bypassed(pause_s):
    cluster, _ = busy_cluster("a", "b", pause_s)
    for node in cluster.nodes.values():
        node.hiccup_rate = 0.02
    cluster.play(30.0)
    assert 0 < cluster.bypassed_s < 0.05 * 30.0


def test_a_bypassed_mirror_is_not_listed_as_in_sync():
    cluster = Cluster()
    cluster.bypass()
    onlooker = broker(cluster, "a")
    assert mirrors_in_sync(onlooker, queue(cluster, "a")) == ["node-d"]
    assert onlooker.cluster.nodes.lagging() == {"c"}
    cluster.late = set()
    cluster.advance(1.5)
    assert mirrors_in_sync(onlooker, queue(cluster, "a")) == ["node-c", "node-d"]
    assert 0 < broker(cluster, "b").cluster.bypassed_s() < 1.5


def test_a_queue_that_needs_the_mirror_waits_but_delays_no_other():
    cluster = Cluster()
    nodes = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "two", "^pair$", nodes)
    pair = channel(cluster, "b")
    pair.declare_queue("pair", durable=True)
    pair.confirm()
    cluster.advance(0.5)
    cluster.bypass()
    pair.publish(b"m", key="pair", properties=PERSISTENT)
    assert cluster.publish()
    assert not pair.peer.waiting()
    cluster.late = set()
    cluster.advance(0.1)
    pair.expect(Basic.Ack)


def test_min_in_sync_limits_a_bypass():
    cluster = Cluster()
    set_policy(cluster.administered, "/", "all", "^q$", {"ha-mode": "all", "min-in-sync": 4}, 1)
    cluster.advance(2.0)
    cluster.late = {("b", "c")}
    assert not cluster.publish()
    assert not cluster.register.bypasses


def test_confirms_wait_again_once_the_mirror_is_far_behind():
    cluster = Cluster()
    broker(cluster, "b").cluster.queue_leaders.window_bytes = 4000
    cluster.bypass()
    assert not all(cluster.publish(0.01) for _ in range(30))


def test_a_bypassed_mirror_that_survives_alone_keeps_a_non_durable_queue():
    cluster = Cluster()
    nodes = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c", "node-d"]}
    set_policy(cluster.administered, "/", "transient", "^t$", nodes)
    ch = channel(cluster, "b")
    ch.declare_queue("t")
    ch.publish(b"early", key="t")
    cluster.advance(1.0)
    cluster.bypass()
    cluster.kill("bd")
    cluster.late = set()
    cluster.advance(REPLACE_AFTER_S + 10)
    assert queue(cluster, "a", "t").leader == "c"
    assert queue(cluster, "c", "t").ready_count() == 1


def test_the_entries_of_other_leaders_do_not_delay_a_failover():
    cluster = Cluster(names="abcde")
    cluster.kill("b")
    while "b" in cluster.register.members:
        cluster.advance(0.01)
    removed = cluster.register
    entered = removed.with_bypasses({("e", 1): "c"}, "e")
    assert entered.write_count > removed.write_count
    assert entered.membership_count() == removed.write_count


def test_an_older_release_refuses_only_the_register_in_zookeeper_and_only_during_a_bypass():
    cluster = Cluster()
    cluster.bypass()
    saved = broker(cluster, "b").journal.definitions[local_key(REGISTER_RECORD)]
    assert json.loads(saved)["format"] == FORMAT
    assert "start release 0.11" in json.loads(cluster.register.encode())["format"]
    cluster.late = set()
    cluster.advance(1.5)
    assert json.loads(cluster.register.encode())["format"] == FORMAT


def test_a_clean_stop_of_all_nodes_leaves_no_entry():
    cluster = Cluster()
    cluster.publisher.publish(b"m", key="q", properties=PERSISTENT)
    cluster.stop_cleanly(*"abcd")
    assert not cluster.register.bypasses


def test_a_queue_without_mirrors_does_not_keep_the_entry_of_its_dead_leader():
    cluster = Cluster()
    set_policy(cluster.administered, "/", "one", "^solo$", {"ha-mode": "exactly", "ha-params": 1})
    channel(cluster, "b").declare_queue("solo", durable=True)
    cluster.bypass()
    cluster.kill("b")
    cluster.advance(3.0)
    assert queue(cluster, "a", "solo").placement.leader == "b"
    assert not cluster.register.bypasses


def test_after_repeated_hiccups_only_a_longer_wait_begins_a_bypass():
    cluster = Cluster()
    for _ in range(3):
        cluster.late = {("b", "c")}
        assert cluster.publish(0.3)
        cluster.late = set()
        assert cluster.publish(0.3)
    cluster.late = {("b", "c")}
    assert not cluster.publish(0.09)
    assert cluster.publish(0.2)


def test_a_bypassed_mirror_that_is_told_to_lead_yields_to_a_complete_replica():
    cluster = Cluster()
    cluster.bypass()
    cluster.kill("bd")
    cluster.nodes["d"].start()
    cluster.advance(2.0)
    assert cluster.administered.cluster.placements.force_lead_leaderless_queues("c") == 1
    cluster.advance(1.0)
    assert contents(cluster, "a") == [0]
