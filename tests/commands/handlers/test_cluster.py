"""Cluster commands on in-memory nodes. tests/server/cluster runs them on real ones."""

import anyio
import pytest

from amqbroker.commands.handlers.cluster import ClusterCommands
from amqbroker.commands.registry import Commands
from amqbroker.management.errors import ManagementError
from amqbroker.management.policies import set_policy
from tests.sim.administrators import Hand
from tests.support.cluster.access import channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.disk_faults import (
    HEAL_S,
    LEAVE_S,
    confirmed,
    contents,
    power_cut,
    revert,
    snapshot,
    start_in_turn,
    stop_in_turn,
)
from tests.support.cluster.replicas import declared, in_sync
from tests.support.cluster.slow_disk import restore_speed, slow_down

pytestmark = pytest.mark.long


class HealthyNetwork:
    """ZooKeeper responds, and every running node is connected."""

    def is_available(self):
        return True

    async def find_running(self, _nodes, **_options):
        return ""


class Runner(Hand):
    """Runs the whole cluster while a command waits."""

    @property
    def now(self):
        return self.home.now

    async def wait_turn(self):
        self.home.cluster.advance(0.1)
        await anyio.lowlevel.checkpoint()


def run(home, command, *arguments):
    node, network = home.node, HealthyNetwork()
    commands = ClusterCommands(
        Runner(home), Commands(), node.cluster, node.broker.cluster, network, None, network, None
    )
    result = anyio.run(getattr(commands, command), *arguments)
    home.cluster.advance(HEAL_S)
    return result


def refusal(home, command, *arguments):
    with pytest.raises(ManagementError) as raised:
        run(home, command, *arguments)
    return raised.value.text


def takeover_refusal(home):
    return refusal(home, "take_over")


def advice(cluster, node):
    return cluster.nodes[node].node.cluster.disk_versions.describe_wait().rpartition("` on ")[2]


def place(cluster, name, nodes, **settings):
    """Declare a queue with replicas on `nodes`, led by the first."""
    policy = {"ha-mode": "nodes", "ha-params": [f"node-{each}" for each in nodes], **settings}
    set_policy(cluster.administered, "/", name, f"^{name}$", policy)
    cluster.advance(0.2)
    channel(cluster, nodes[0]).declare_queue(name, durable=True)
    cluster.advance(1.0)
    assert queue(cluster, "a", name).leader == nodes[0]


def controller(cluster):
    return cluster.nodes[cluster.register.controller]


@pytest.mark.parametrize("is_behind", [False, True])
def test_take_over_refers_to_another_node_only_if_that_has_newer_definitions(cluster, is_behind):
    stop_in_turn(cluster, "c")
    if is_behind:
        channel(cluster, "a").declare_queue("late", durable=True)
    stop_in_turn(cluster, "ba")
    # Both nodes wait for their witness, `b`.
    start_in_turn(cluster, "ac")
    assert "use --force" in takeover_refusal(cluster.nodes["a"])
    advice = "'node-a' is running and has newer definitions" if is_behind else "use --force"
    assert advice in takeover_refusal(cluster.nodes["c"])


@pytest.mark.parametrize("kind", ["quorum", "stream"])
@pytest.mark.parametrize("node", "bc")
def test_take_over_continues_from_the_newest_replica_on_either_node(node, kind):
    cluster = DefaultCluster()
    declared(cluster, "a", **{"x-queue-type": kind})
    confirmed(cluster, "a", [0])
    for each in cluster.up():
        each.node.broker.cluster.laggards.is_enabled = True
    slow_down(cluster.nodes["c"], 0.7)
    confirmed(cluster, "a", [1])
    cluster.advance(4.0)
    assert (cluster.register.demoted, in_sync(cluster)) == ({"c"}, "ab")
    confirmed(cluster, "a", [2])
    power_cut(cluster)
    restore_speed(cluster.nodes["c"])
    start_in_turn(cluster, "bc")
    assert advice(cluster, node) == "this node"
    run(cluster.nodes[node], "take_over", True)
    for each in "bc":
        assert queue(cluster, each).line.log.stored_count() == 3
        assert not cluster.nodes[each].set_aside_reasons


def each_ahead_on_one_queue(**settings):
    """Leave d and e with the same definitions. Only d has all of `on-d`, and e all of `on-e`."""
    cluster = DefaultCluster("abcde", **settings)
    place(cluster, "on-d", "bde", replication="async")
    place(cluster, "on-e", "cde", replication="async")
    place(cluster, "only-e", "ace")
    confirmed(cluster, "a", [0], "only-e")
    cluster.late = {("b", "e"), ("c", "d")}
    confirmed(cluster, "b", [1], "on-d")
    confirmed(cluster, "c", [2], "on-e")
    cluster.advance(0.2)
    power_cut(cluster)
    cluster.late = set()
    return cluster


@pytest.mark.parametrize("node", "de")
def test_take_over_decides_queue_by_queue(node):
    cluster = each_ahead_on_one_queue()
    for each in "de":
        cluster.nodes[each].start()
    cluster.until(lambda: cluster.nodes[node].node.cluster.election.witnesses.peer_versions)
    run(cluster.nodes[node], "take_over", True)
    found = [contents(cluster, node, name) for name in ("only-e", "on-d", "on-e")]
    assert found == [[0], [1], [2]]


def test_former_members_find_each_other_and_agree_on_the_node_that_takes_over():
    cluster = DefaultCluster("abcde")
    stop_in_turn(cluster, "e")
    place(cluster, "q", "abd")
    confirmed(cluster, "a", [0])
    stop_in_turn(cluster, "dcba")
    start_in_turn(cluster, "ed")
    assert (advice(cluster, "d"), advice(cluster, "e")) == ("this node", "node 'node-d'")
    assert "on node 'node-d'" in refusal(cluster.nodes["e"], "take_over", True)
    run(cluster.nodes["d"], "take_over", True)
    assert contents(cluster, "e") == [0]


def test_the_advice_is_to_upgrade_an_older_node_before_it_takes_over():
    cluster = DefaultCluster()
    declared(cluster, "a")
    stop_in_turn(cluster, "cba")
    start_in_turn(cluster, "bc")
    cluster.nodes["c"].node.cluster.election.neighbours["b"].version = "0.11.0"
    assert advice(cluster, "c") == "node 'node-b', after upgrading it"


def test_two_witnesses_of_a_missing_node_both_give_advice():
    cluster = DefaultCluster()
    for each in "bc":
        cluster.nodes[each].stop()
    cluster.advance(LEAVE_S)
    assert cluster.register.last_left == ["b", "c"]
    power_cut(cluster)
    start_in_turn(cluster, "bc")
    assert [advice(cluster, each) for each in "bc"] == ["this node"] * 2


def outdated_replicas(is_restarted):
    """Leave a queue with the outdated replicas d and e, of which d has more."""
    cluster = DefaultCluster("abcde")
    place(cluster, "q", "bde", **{"min-in-sync": 1})
    for number, node in enumerate("ed"):
        confirmed(cluster, "b", [number])
        if is_restarted:
            stop_in_turn(cluster, node)
        else:
            cluster.cuts |= {frozenset((node, other)) for other in "abcde"}
            cluster.advance(2 * LEAVE_S)
    confirmed(cluster, "b", [2])
    stop_in_turn(cluster, "b")
    cluster.cuts = set()
    start_in_turn(cluster, "de") if is_restarted else cluster.advance(HEAL_S)
    return cluster


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("node", "de")
def test_let_lead_yields_to_a_newer_replica(node, is_restarted):
    cluster = outdated_replicas(is_restarted)
    result = run(controller(cluster), "let_lead", f"node-{node}", True)
    assert result["queues"] == (node == "d")
    assert ("node 'node-d' has the newest" in str(result)) == (node == "e")
    assert contents(cluster, "a") == [0, 1]
    assert not any(each.set_aside_reasons for each in cluster.up())


def test_let_lead_waits_for_a_running_replica_that_has_not_joined():
    cluster = outdated_replicas(is_restarted=True)
    stop_in_turn(cluster, "d")
    cluster.register_is_away = True
    cluster.nodes["d"].start()
    cluster.nodes["d"].node.cluster.on_register_read(cluster.register, cluster.now)
    cluster.advance(1.0)
    assert "has not joined" in refusal(controller(cluster), "let_lead", "node-e", True)


def test_forgetting_a_node_does_not_delete_a_queue_that_a_running_node_has():
    cluster = outdated_replicas(is_restarted=True)
    assert "let_lead node-" in refusal(controller(cluster), "forget_cluster_node", "node-b", True)
    run(controller(cluster), "let_lead", "node-e", True)
    assert run(controller(cluster), "forget_cluster_node", "node-b")["queues"] == 0
    assert contents(cluster, "a") == [0, 1]


@pytest.mark.parametrize("ends_by", ["timeout", "forget_cluster_node"])
def test_a_lone_source_that_has_lost_writes_yields_to_an_outdated_replica(ends_by):
    cluster = DefaultCluster("abcde", witness_timeout_s=30 if ends_by == "timeout" else 0)
    place(cluster, "q", "bcd")
    files = snapshot(cluster, "c")
    confirmed(cluster, "b", [0])
    stop_in_turn(cluster, "d")
    for each in "bc":
        cluster.nodes[each].stop()
    revert(cluster, "c", files)
    cluster.advance(LEAVE_S)
    start_in_turn(cluster, "cd")
    cluster.advance(30.0) if ends_by == "timeout" else run(controller(cluster), ends_by, "node-b")
    assert contents(cluster, "a") == [0]
