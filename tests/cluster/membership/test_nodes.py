"""One node's view of the other nodes."""

from amqbroker.cluster.membership.election import Election
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from tests.support.cluster.memory import MemoryCluster


def test_of_two_nodes_with_one_name_the_running_one_is_meant_or_the_other():
    """The disk of a node was replaced: the old member is away, and has the same name."""
    cluster = MemoryCluster()
    nodes = cluster.nodes["b"].node.cluster.nodes
    register = nodes.election.register
    for old in ("0", "z"):
        register.absent_members = {old: Member(old, "node-a", old, 0)}
        assert nodes.member_named("node-a", is_running=True) == "a"
        assert nodes.member_named("node-a", is_running=False) == old
        assert nodes.name_of(old) == "node-a"
    assert nodes.member_named("z", is_running=True) == "z"
    assert nodes.member_named("node-d", is_running=True) == ""


def test_a_node_has_a_name_before_it_knows_any_other():
    nodes = Nodes(Election(Member("a", "node-a", "a:1", 0), 1, None, 0.0))
    assert nodes.name_of("a") == "node-a"
    assert nodes.name_of("b") == "b"
