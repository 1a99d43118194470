"""Mixed-release clusters refuse the arguments and settings that older releases would ignore."""

import pytest
from pamqp import commands

from amqbroker import __version__
from amqbroker.exchanges import federation_upstream
from amqbroker.management.errors import ManagementError
from amqbroker.management.policies import set_policy
from amqbroker.releases import FIRST_RELEASE_BY_FEATURE
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.versions import CURRENT_RELEASE, PREVIOUS_VERSION, run_version
from tests.support.interpreted import needs_interpreted

ARGUMENTS = {"x-max-length": 3}
OLD = f"node 'node-b' runs the older version {PREVIOUS_VERSION}"


@pytest.fixture(autouse=True)
def new_argument(monkeypatch):
    """Pretend that `max-length` was introduced in this release."""
    monkeypatch.setitem(FIRST_RELEASE_BY_FEATURE, "max-length", CURRENT_RELEASE)


@pytest.mark.parametrize("node", "ab")
def test_a_new_argument_is_refused_until_all_nodes_support_it(node):
    """The client's node may or may not be the controller."""
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    ch = channel(cluster, "c" if node == "b" else "a")
    declare = commands.Queue.Declare(queue="q", durable=True, arguments=ARGUMENTS)
    refusal = f"PRECONDITION_FAILED - invalid arg 'x-max-length' for queue 'q' in vhost '/': {OLD}"
    ch.fails(declare, 406, refusal)
    run_version(cluster, "b", __version__)
    channel(cluster, node).declare_queue("q", durable=True, arguments=ARGUMENTS)
    assert queue(cluster, "c").arguments == ARGUMENTS


def test_partition_arguments_are_refused_without_asking_the_controller():
    """A real controller of an older release would accept them."""
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    arguments = {"x-partitions": 2, "x-partition-arguments": ARGUMENTS}
    declare = commands.Exchange.Declare(
        exchange="x", exchange_type="x-consistent-hash", durable=True, arguments=arguments
    )
    refusal = f"invalid arg 'x-max-length' for exchange 'x' in vhost '/': {OLD}"
    channel(cluster, "c").fails(declare, 406, f"PRECONDITION_FAILED - {refusal}")


def test_a_new_policy_key_is_refused_while_an_older_node_runs():
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    with pytest.raises(ManagementError, match=OLD):
        set_policy(cluster.administered, "/", "p", ".*", {"max-length": 3})


@pytest.mark.parametrize("away_s", [0, 1])
def test_an_older_node_cannot_join_while_a_queue_needs_a_newer_release(away_s):
    """This holds even if the node restarts so quickly that the cluster does not see it leave."""
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True, arguments=ARGUMENTS)
    run_version(cluster, "b", PREVIOUS_VERSION, away_s)
    assert set(cluster.register.members) == set("ac")
    refusal = cluster.nodes["b"].node.cluster.refusal_reason
    assert "which does not support all settings of queue 'q' in vhost '/'" in refusal
    ch.declare_queue("others go on", durable=True)
    ch.delete_queue("q")
    run_version(cluster, "b", PREVIOUS_VERSION)
    assert set(cluster.register.members) == set("abc")


@needs_interpreted
def test_the_federation_exchange_type_is_refused_until_all_nodes_support_it(monkeypatch):
    monkeypatch.setattr(federation_upstream, "LINKS_RELEASE", CURRENT_RELEASE)
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    declare = commands.Exchange.Declare(
        exchange="x", exchange_type="x-federation-upstream", arguments={"x-max-hops": 1}
    )
    refusal = (
        "PRECONDITION_FAILED - unsupported exchange type 'x-federation-upstream': "
        f"node 'node-b' runs the older version {PREVIOUS_VERSION}"
    )
    channel(cluster, "a").fails(declare, 406, refusal)
    run_version(cluster, "b", __version__)
    channel(cluster, "a").call(declare, commands.Exchange.DeclareOk)
    run_version(cluster, "b", PREVIOUS_VERSION)
    assert "exchange 'x'" in cluster.nodes["b"].node.cluster.refusal_reason


def test_a_feature_is_refused_while_a_stopped_node_last_ran_an_older_release():
    cluster = MemoryCluster()
    run_version(cluster, "b", PREVIOUS_VERSION)
    cluster.nodes["b"].stop()
    cluster.advance(4.0)
    # The register, not the memory of a process, must supply the stopped node's version.
    for node in "ac":
        cluster.nodes[node].stop()
        cluster.nodes[node].start()
        cluster.advance(4.0)
    declare = commands.Queue.Declare(queue="s", durable=True, arguments=ARGUMENTS)
    refusal = (
        "PRECONDITION_FAILED - invalid arg 'x-max-length' for queue 's' in vhost '/': node "
        f"'node-b' is stopped, and last ran the older version {PREVIOUS_VERSION}: "
        "upgrade it, or remove it with `amqbroker ctl forget_cluster_node`"
    )
    channel(cluster, "c").fails(declare, 406, refusal)
    cluster.administered.cluster.nodes.forget("b")
    cluster.advance(2.0)
    channel(cluster, "c").call(declare, commands.Queue.DeclareOk)


@pytest.mark.parametrize("away_s", [0, 1])
@pytest.mark.parametrize("version", ["0.2.0", "0.6.9", "nonsense"])
def test_every_node_refuses_a_peer_before_the_previous_release(version, away_s):
    cluster = MemoryCluster()
    run_version(cluster, "b", version, away_s)
    assert set(cluster.register.members) == set("ac")
    refusal = cluster.nodes["b"].node.cluster.refusal_reason
    assert f"node 'node-b' runs version {version}" in refusal
    assert f"install release {PREVIOUS_VERSION.removesuffix('.0')} on" in refusal
    for node in "ac":
        assert any(refusal in line for line in cluster.nodes[node].log_lines)
    channel(cluster, "c").declare_queue("s", durable=True, arguments={"x-queue-type": "stream"})


def test_a_node_that_skips_a_release_gives_up_and_leaves_the_cluster_alone():
    cluster = MemoryCluster()
    cluster.nodes["b"].stop()
    cluster.advance(4.0)
    for node in "ac":
        running = cluster.nodes[node].node.cluster
        running.version = running.election.own_member.version = "0.5.0"
        for neighbour in running.election.neighbours.values():
            neighbour.version = neighbour.member.version = "0.5.0"
        cluster.register.members[node].version = "0.5.0"
    cluster.nodes["b"].start()
    cluster.advance(0.5)
    assert "runs version 0.5.0" in cluster.nodes["b"].node.cluster.refusal_reason
    assert [cluster.nodes[node].node.cluster.refusal_reason for node in "ac"] == ["", ""]
