"""One node's view of the other nodes."""

from amqbroker.cluster.membership.election import Election
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from tests.support.cluster.memory import MemoryCluster


def test_a_name_that_two_members_share_resolves_to_the_running_or_the_absent_one_as_requested():
    """After a disk replacement, the absent old member has the same name as the new one."""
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


def test_a_node_knows_its_own_name_before_it_reads_the_register():
    nodes = Nodes(Election(Member("a", "node-a", "a:1", 0), 1, None, 0.0))
    assert nodes.name_of("a") == "node-a"
    assert nodes.name_of("b") == "b"
