"""Replicas are spread over nodes and zones: when a queue is declared, and by moving them."""

from collections import Counter

import pytest

from amqbroker.cluster.leadership.rebalance import MOVING_QUEUES_MAX
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.replication.critical_queues import lagging_queues
from amqbroker.cluster.replication.planner import REPLACE_AFTER_S
from amqbroker.management.policies import set_policy
from tests.support.cases import long_after
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import QUORUM, bodies
from tests.support.cluster.zones import BYTES_PER_SECOND, ZONES, ZonedNode, start_rebalance
from tests.support.messages import PERSISTENT

# Copying a backlog takes about this long.
COPY_S = 16
BACKLOG = [bytes(BYTES_PER_SECOND)] * COPY_S


class Cluster(MemoryCluster):
    def __init__(self, names, zones=()):
        self.zones = dict(zones)
        super().__init__(names, front="a")
        self.front.is_draining = broker(self, "a").cluster.is_draining = False
        self.advance(0.2)

    def create_node(self, name):
        return ZonedNode(self, name)

    def grow(self, names):
        for name in names:
            self.nodes[name] = self.create_node(name)
            self.nodes[name].now = self.now
        self.advance(3.0)

    def declare(self, count, messages=(b"m",), arguments=QUORUM, node="a"):
        ch = channel(self, node)
        for number in range(count):
            ch.declare_queue(f"q{number}", durable=True, arguments=arguments)
            for body in messages:
                ch.publish(body, key=f"q{number}", properties=PERSISTENT)
        self.advance(0.5)

    @property
    def rebalancer(self):
        return self.administered.cluster.rebalancer

    def placements(self):
        return [each.placement for each in self.administered.vhosts["/"].queues.values()]

    def replica_counts(self):
        return Counter(node for each in self.placements() for node in each.in_sync)

    def zone_counts(self):
        return {len({ZONES[node] for node in each.in_sync}) for each in self.placements()}

    def rebalance(self, replicas=3):
        """Rebalance, and check in every turn that no queue is short of a replica."""

        def is_done():
            assert all(len(each.in_sync) >= replicas for each in self.placements())
            copying = [each for each in self.placements() if len(each.replicas) > replicas]
            assert len(copying) <= MOVING_QUEUES_MAX
            return not self.rebalancer.planned

        plan = start_rebalance(self.administered.cluster)
        self.until(is_done)
        self.advance(1.0)
        at_rest.check_placements(self)
        at_rest.check_copies(self)
        return plan


def copying(backlog=BACKLOG):
    """Return a cluster in which b leads a long queue, whose replica on c is being copied to d."""
    cluster = Cluster("abc")
    cluster.declare(1, backlog, node="b")
    cluster.grow("d")
    (queue_id,) = cluster.administered.queues_by_id
    cluster.rebalancer.start({queue_id: ["a", "b", "d"]}, {})
    cluster.advance(1.0)
    assert nodes_of(cluster) == ("abcd", "abc")
    return cluster


def nodes_of(cluster):
    (placement,) = cluster.placements()
    return "".join(sorted(placement.replicas)), "".join(sorted(placement.in_sync))


def test_queues_that_are_declared_on_one_node_spread_their_mirrors():
    cluster = Cluster("abcde")
    cluster.declare(8)
    assert cluster.replica_counts() == {"a": 8, "b": 4, "c": 4, "d": 4, "e": 4}


@pytest.mark.parametrize("owner", ["celery", "exchange"])
def test_delay_queues_do_not_keep_other_leaders_off_their_node(owner):
    cluster = Cluster("abc")
    ch = channel(cluster, "a")
    for number in range(28 if owner == "celery" else 0):
        ch.declare_queue(f"celery_delayed_{number}", durable=True, arguments=QUORUM)
    if owner == "exchange":
        arguments = {"x-delayed-type": "direct"}
        ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    cluster.declare(3, arguments=QUORUM | {"x-queue-leader-locator": "balanced"})
    assert [each.leader for each in cluster.placements()[-3:]] == ["a", "b", "c"]
    cluster.rebalance()
    assert [each.leader for each in cluster.placements()[-3:]] == ["a", "b", "c"]


@long_after(1, ("count", "replicas"), [(5, 3), (30, 3), (10, 2)])
def test_a_rebalance_gives_added_nodes_their_share(count, replicas):
    cluster = Cluster("abc")
    cluster.declare(count, arguments=QUORUM | {"x-quorum-initial-group-size": replicas})
    cluster.grow("de")
    cluster.rebalance(replicas)
    assert cluster.replica_counts() == dict.fromkeys("abcde", count * replicas // 5)
    leaders = Counter(each.leader for each in cluster.placements())
    assert max(leaders.values()) <= count // 5 + 1
    assert cluster.rebalancer.done_count == cluster.rebalancer.total_count
    for node in "abc":
        held = sum(len(bodies(cluster, node, f"q{number}")) for number in range(count))
        assert held == count * replicas // 5
    assert not cluster.rebalance(replicas).goals


def test_a_rebalance_leaves_out_draining_nodes_and_queues_that_a_policy_places():
    cluster = Cluster("abc")
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-c"]}
    set_policy(cluster.administered, "/", "named", "^q[0-3]", definition)
    set_policy(cluster.administered, "/", "any", "^q4", {"ha-mode": "exactly", "ha-params": 3})
    cluster.declare(5, arguments={})
    cluster.grow("de")
    cluster.drain("e")
    cluster.rebalance()
    assert (cluster.replica_counts()["d"], cluster.replica_counts()["e"]) == (1, 0)


def test_a_queue_that_lacks_a_replica_is_skipped():
    cluster = Cluster("abc")
    cluster.declare(4)
    cluster.nodes["c"].stop()
    cluster.grow("d")
    plan = start_rebalance(cluster.administered.cluster)
    assert (plan.goals, plan.skipped_count) == ({}, 4)


@pytest.mark.long
def test_a_moving_replica_is_copied_at_the_configured_rate():
    cluster = copying()
    cluster.advance(COPY_S / 2)
    assert nodes_of(cluster) == ("abcd", "abc")
    cluster.advance(COPY_S / 2 + 1)
    assert nodes_of(cluster) == ("abd", "abd")


@long_after(1, "victim", "abcd")
def test_a_failure_during_a_copy_leaves_three_replicas_without_waiting_for_the_rate(victim):
    cluster = copying()
    cluster.nodes[victim].stop()
    cluster.advance(4.0)
    assert nodes_of(cluster)[1] == "abcd".replace(victim, "")
    assert not cluster.rebalancer.planned
    cluster.advance(REPLACE_AFTER_S)
    assert nodes_of(cluster) == ("abcd".replace(victim, ""),) * 2
    at_rest.check_copies(cluster)
    assert channel(cluster, cluster.up()[0].name).get_bodies("q0") == BACKLOG


@pytest.mark.parametrize("cause", ["cancel", "drain"])
def test_an_interrupted_move_drops_its_incomplete_copy(cause):
    cluster = copying()
    cluster.rebalancer.cancel() if cause == "cancel" else cluster.drain("d")
    cluster.advance(1.0)
    assert nodes_of(cluster) == ("abc", "abc")
    assert (cluster.rebalancer.planned, cluster.rebalancer.done_count) == ({}, 0)
    assert bodies(cluster, "d", "q0") == []


def test_a_queue_can_be_deleted_while_it_moves():
    cluster = copying()
    channel(cluster, "a").delete_queue("q0")
    cluster.advance(1.0)
    at_rest.check_nothing_is_under_way(cluster)


# Zones.


@pytest.mark.long
@pytest.mark.parametrize("lost", ["ab", "cd", "ef"])
def test_every_queue_confirms_within_a_failover_after_a_zone_hangs(lost):
    cluster = Cluster("abcdef", ZONES)
    cluster.declare(6, arguments=QUORUM | {"x-queue-leader-locator": "balanced"})
    assert cluster.zone_counts() == {3}
    cluster.hung = set(lost)
    ch = channel(cluster, cluster.up()[0].name)
    ch.confirm()
    for number in range(6):
        ch.publish(b"m", key=f"q{number}", properties=PERSISTENT)
    cluster.advance(FAILURE_TIMEOUT_S + 1.0)
    assert not cluster.replica_counts().keys() & set(lost)
    ch.expect_confirms(6)


@pytest.mark.long
def test_a_rebalance_keeps_zones_apart_even_if_that_is_uneven():
    cluster = Cluster("ace", ZONES)
    cluster.declare(6)
    cluster.grow("bd")
    cluster.rebalance()
    assert cluster.replica_counts() == {"a": 3, "b": 3, "c": 3, "d": 3, "e": 6}
    assert cluster.zone_counts() == {3}


@pytest.mark.long
def test_replicas_move_back_into_a_zone_that_returns():
    cluster = Cluster("abce", ZONES)
    cluster.declare(MOVING_QUEUES_MAX + 2)
    cluster.nodes["e"].stop()
    cluster.advance(REPLACE_AFTER_S + 10.0)
    assert set(cluster.replica_counts()) == set("abc")
    cluster.nodes["e"].start()
    cluster.advance(8.0)
    assert cluster.zone_counts() == {3}
    at_rest.check_placements(cluster)


def test_a_copy_that_meets_a_disk_alarm_is_not_repeated_unasked():
    cluster = Cluster("abc", ZONES)
    cluster.declare(1, BACKLOG)
    cluster.grow("e")
    assert nodes_of(cluster) == ("abce", "abc")
    for is_low in (True, False):
        broker(cluster, "e").alarms.disk_is_low = is_low
        cluster.advance(1.0)
        assert nodes_of(cluster) == ("abc", "abc")


def test_existing_queues_are_separated_once_every_node_names_its_zone():
    cluster = Cluster("abc", {name: ZONES[name] for name in "abc"})
    cluster.declare(2)
    cluster.grow("e")
    assert cluster.zone_counts() == {2}
    cluster.zones = ZONES
    cluster.nodes["e"].stop()
    cluster.nodes["e"].start()
    cluster.advance(5.0)
    assert cluster.zone_counts() == {3}


@pytest.mark.long
def test_a_throttled_copy_is_not_reported_as_a_failure():
    cluster = copying(BACKLOG * 2)
    cluster.advance(12.0)
    assert nodes_of(cluster) == ("abcd", "abc")
    assert not any("no in-sync replica" in line for line in cluster.nodes["b"].log_lines)


@pytest.mark.parametrize(("zoned", "named"), [("", []), ("a", ["node-b"]), ("ab", [])])
def test_a_node_without_a_zone_is_reported_if_others_have_one(zoned, named):
    cluster = Cluster("ab", {name: ZONES[name] for name in zoned})
    warnings = cluster.administered.cluster.placements.zones.warnings()
    assert [each.split()[-1] for each in warnings] == named


def test_a_moving_replica_delays_readiness_only_once_its_queue_needs_it():
    cluster = copying()
    target = broker(cluster, "d")
    assert not lagging_queues(target, target.cluster.nodes)
    cluster.nodes["c"].stop()
    cluster.until(lambda: bool(lagging_queues(target, target.cluster.nodes)))


def test_automatic_moves_between_zones_can_be_paused():
    cluster = Cluster("abc", dict(zip("abcd", "xyyz", strict=True)))
    cluster.declare(1, BACKLOG)
    cluster.grow("d")
    assert len(cluster.rebalancer.zone_moves()) == 1
    cluster.rebalancer.pause_zone_moves()
    cluster.advance(3.0)
    assert nodes_of(cluster) == ("abc", "abc")
