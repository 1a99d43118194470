"""The columns that list the nodes of a queue's replicas."""

from amqbroker.management.listings.queues import QUEUES
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.node import MemoryNode

COLUMNS = ["leader", "members", "online", "slave_pids", "synchronised_slave_pids", "policy"]
QUORUM = {"x-queue-type": "quorum"}


def test_replica_columns_list_the_members_and_drop_stopped_nodes() -> None:
    cluster = MemoryCluster()
    broker(cluster, "b").name = "node-b"
    set_policy(cluster.administered, "/", "ha-all", "^m", {"ha-mode": "all"})
    ch = channel(cluster, "b")
    ch.declare_queue("m", durable=True)
    ch.declare_queue("s", durable=True, arguments=QUORUM)
    ch.declare_queue("t", durable=True)
    cluster.advance(1.0)

    def rows() -> dict[str, list[object]]:
        found = QUEUES.rows(broker(cluster, "b"), ["name", *COLUMNS])
        return {str(name): row for name, *row in found}

    all_nodes, others = ["node-a", "node-b", "node-c"], ["node-a", "node-c"]
    assert rows() == {
        "m": ["node-b", [], [], others, others, "ha-all"],
        "s": ["node-b", all_nodes, all_nodes, [], [], ""],
        "t": ["node-b", [], [], [], [], ""],
    }
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert rows()["m"] == ["node-b", [], [], ["node-a"], ["node-a"], "ha-all"]
    assert rows()["s"] == ["node-b", all_nodes, ["node-a", "node-b"], [], [], ""]


def test_a_standalone_broker_is_the_only_member_of_its_quorum_queues() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("s", durable=True, arguments=QUORUM)
    ch.declare_queue("t")
    own = node.broker.name
    assert list(QUEUES.rows(node.broker, COLUMNS)) == [
        [own, [own], [own], [], [], ""],
        [own, [], [], [], [], ""],
    ]
