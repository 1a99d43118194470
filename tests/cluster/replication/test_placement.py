"""The controller's placement of replicas. See also test_mirrored.py."""

import pytest
from pamqp.commands import Basic

from amqbroker.admin.commands.cluster import refused_publishes_warning
from amqbroker.cluster.replication.placement import REPLACE_AFTER_S
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.cluster.replicas import QUORUM, bodies, declared, in_sync
from tests.support.messages import PERSISTENT


def test_a_decision_that_came_to_nothing_is_forgotten():
    cluster = MemoryCluster()
    declared(cluster, "b")
    placements, found = broker(cluster, "a").cluster.placements, queue(cluster, "a")
    cluster.cuts = {frozenset("ab"), frozenset("ac")}
    cluster.run()
    placement = found.placement
    # More of them than the next controllers make.
    for _ in range(20):
        placement = placement.next_version(["b"], ["b"])
        placements.propose(found, placement)
    assert placements.latest_placement(found).replicas == ["b"]
    cluster.advance(10.0)
    cluster.cuts = set()
    cluster.advance(10.0)
    own = cluster.nodes["a"].node.cluster.nodes
    while not own.is_controller:
        stopped = cluster.nodes[cluster.register.controller]
        stopped.stop()
        cluster.until(lambda: any(node.node.cluster.nodes.is_controller for node in cluster.up()))
        if not own.is_controller:
            stopped.start()
            cluster.advance(5.0)
    assert placements.latest_placement(found).replicas == found.placement.replicas != ["b"]


def test_a_node_keeps_its_copy_until_those_that_are_to_have_one_do():
    cluster = MemoryCluster("abcd", front="a")

    def place(*names):
        definition = {"ha-mode": "nodes", "ha-params": [f"node-{name}" for name in names]}
        set_policy(cluster.administered, "/", "ha", "^q", definition)

    place("b", "c")
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"m")
    cluster.advance(1.0)
    cluster.cuts = {frozenset("bd")}
    place("b", "d")
    cluster.advance(1.0)
    assert queue(cluster, "a").placement.replicas == ["b", "d", "c"]
    cluster.cuts = set()
    cluster.advance(2.0)
    assert queue(cluster, "a").placement.replicas == ["b", "d"]


def test_a_new_controller_decides_again_what_the_one_before_did_not_commit():
    """A mirror is in sync again."""
    cluster = MemoryCluster("abcd", front="d")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert in_sync(cluster) == "b"
    cluster.nodes["c"].start()
    cluster.until(lambda: broker(cluster, "b").cluster.cluster.commits.log.pending_entries)
    cluster.nodes["a"].stop()
    assert in_sync(cluster, "b") == "b"
    cluster.advance(8.0)
    assert in_sync(cluster, "b") == "bc"


def test_the_last_node_in_sync_leads_what_is_left_if_it_has_lost_messages():
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q", durable=True)
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "exactly", "ha-params": 1})
    placements = broker(cluster, "a").cluster.placements
    placements.force_leader(queue(cluster, "a"), "b")
    cluster.advance(1.0)
    placement = queue(cluster, "a").placement
    assert placement.in_sync == ["b"]
    for _ in range(2):
        # It says so until it hears of the decision.
        placements._handle_lost_replica("b", queue(cluster, "a").id)
    cluster.advance(1.0)
    assert queue(cluster, "a").placement.term == placement.term + 1
    channel(cluster, "c").fill("q", b"m")


# Absent nodes count among the copies of a queue, however long they are away.

POLICIES = [
    {"ha-mode": "all"},
    {"ha-mode": "exactly", "ha-params": 5},
    {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-c"]},
]


def lose(cluster, names):
    """Stop these nodes, and wait until their copies are due to be replaced."""
    for name in names:
        cluster.nodes[name].stop()
        cluster.advance(1.0)
    cluster.advance(REPLACE_AFTER_S + 5.0)


def is_confirmed(cluster, body=b"m"):
    ch = channel(cluster, "a")
    ch.confirm()
    ch.publish(body, key="q", properties=PERSISTENT)
    return isinstance(ch.expect((Basic.Ack, Basic.Nack)), Basic.Ack)


def copy_nodes(cluster):
    return "".join(sorted(queue(cluster, "a").placement.replicas))


def lacking(cluster):
    return broker(cluster, "a").cluster.statuses.status_of("a").under_replicated_count


def test_a_quorum_queue_never_confirms_with_one_disk_of_three():
    cluster = MemoryCluster()
    declared(cluster, "a")
    lose(cluster, "c")
    assert is_confirmed(cluster, b"1")
    assert (copy_nodes(cluster), lacking(cluster)) == ("abc", 1)
    lose(cluster, "b")
    assert not is_confirmed(cluster)
    cluster.nodes["c"].start()
    cluster.advance(3.0)
    assert is_confirmed(cluster, b"2")
    assert bodies(cluster, "c") == [b"1", b"2"]


@pytest.mark.parametrize("policy", [None, *POLICIES])
def test_a_queue_that_is_declared_on_the_last_node_waits_for_a_second_one(policy):
    cluster = MemoryCluster()
    if policy:
        set_policy(cluster.administered, "/", "ha", "^q", policy)
    lose(cluster, "bc")
    channel(cluster, "a").declare_queue("q", durable=True, arguments={} if policy else QUORUM)
    assert not is_confirmed(cluster)
    cluster.nodes["b"].start()
    cluster.advance(3.0)
    assert is_confirmed(cluster)
    assert (copy_nodes(cluster), in_sync(cluster), lacking(cluster)) == ("abc", "ab", 1)


@pytest.mark.parametrize("remedy", ["forget", "policy"])
def test_an_operator_lets_the_last_node_confirm(remedy):
    cluster = MemoryCluster()
    ch = declared(cluster, "a")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.declare_queue("classic", durable=True)
    lose(cluster, "bc")
    home = broker(cluster, "a")
    warning = refused_publishes_warning(home, "a")
    assert "1 queues (q) and 1 delayed-message exchanges (later) refuse publishes" in warning
    if remedy == "forget":
        for node in "bc":
            home.cluster.nodes.forget(node)
    else:
        set_policy(home, "/", "alone", "^q", {"min-in-sync": 1})
    cluster.advance(2.0)
    assert is_confirmed(cluster)
    if remedy == "forget":
        assert (copy_nodes(cluster), lacking(cluster), refused_publishes_warning(home, "a")) == (
            "a",
            0,
            "",
        )


def test_a_node_that_joins_takes_the_place_of_an_absent_one():
    cluster = MemoryCluster()
    declared(cluster, "a")
    lose(cluster, "c")
    cluster.nodes["d"] = ClusterNode(cluster, "d")
    cluster.nodes["d"].now = cluster.now
    cluster.advance(5.0)
    assert (copy_nodes(cluster), in_sync(cluster), lacking(cluster)) == ("abd", "abd", 0)


def test_one_node_of_two_confirms_alone():
    cluster = MemoryCluster("ab", front="b")
    declared(cluster, "a")
    lose(cluster, "b")
    assert is_confirmed(cluster)
    assert lacking(cluster) == 1
