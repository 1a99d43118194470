"""The number of inter-node packets and disk writes that a definition change takes."""

from collections import Counter

import pytest

from tests.support.cluster.access import channel
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.messages import PERSISTENT

QUORUM = {"x-queue-type": "quorum"}


class CountingCluster(MemoryCluster):
    """Counts packets by sender and receiver."""

    def __init__(self):
        self.packets = Counter()
        super().__init__()

    def packets_of(self, node):
        found = super().packets_of(node)
        self.packets.update(f"{node.name}{peer}" for peer, _ in found)
        return found


@pytest.fixture
def writes(monkeypatch):
    """Count the journal batches that each node writes."""
    found = Counter()
    write = ClusterNode._write_journal

    def counted(node):
        has_written = write(node)
        found[node.name] += has_written
        return has_written

    monkeypatch.setattr(ClusterNode, "_write_journal", counted)
    return found


def test_a_declaration_takes_ten_packets_and_one_write_per_node(writes):
    cluster = CountingCluster()
    ch = channel(cluster, "b")
    ch.declare_queue("first", durable=True, arguments=QUORUM)
    cluster.advance(2.0)
    cluster.packets.clear()
    writes.clear()
    ch.declare_queue("second", durable=True, arguments=QUORUM)
    # The command, then three rounds: stored, committed and applied, and the answer.
    assert cluster.packets == {"ba": 3, "ab": 3, "ac": 2, "ca": 2}
    assert writes == {"a": 1, "b": 1, "c": 1}


def test_the_first_publish_to_a_new_quorum_queue_is_confirmed_without_delay():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    ch.confirm()
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    # No time passes.
    ch.publish(b"1", key="q", properties=PERSISTENT)
    ch.expect_confirms(1)
    assert all(cluster.nodes[node].has_on_disk(b"1") for node in "abc")
