"""Members store the controller's changes. See also tests/cluster/test_members.py."""

from amqbroker.cluster.definitions.log import Change, Version, pack_changes
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.management.policies import set_policy
from tests.support.cluster.memory import MemoryCluster


def test_a_member_ignores_changes_from_a_node_that_is_not_the_controller():
    commits = MemoryCluster().nodes["c"].node.cluster.commits
    connections = commits._nodes.connections
    before = commits.log.known_version()
    packer = Packer()
    before.pack(packer)
    after = Version(before.epoch, before.number + 1)
    after.pack(packer)
    packer.number(0)
    packer.blob(pack_changes([Change(b"key", b"value", False)]))
    data = packer.take()
    commits.on_change(connections["b"], Unpacker(data))
    assert commits.log.known_version().is_same(before)
    commits.on_change(connections["a"], Unpacker(data))
    assert commits.log.known_version().is_same(after)


def test_a_node_is_admissible_only_once_it_has_applied_the_committed_changes(cluster):
    commits = cluster.nodes["a"].node.cluster.commits
    before = commits.controller.committed_version
    set_policy(cluster.administered, "/", "p", "q", {"max-length": 1})
    cluster.until(lambda: before.is_before(commits.controller.committed_version))
    assert "c" not in commits.admissible_nodes()
    cluster.run()
    assert "c" in commits.admissible_nodes()
