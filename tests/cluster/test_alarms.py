"""How a memory or disk alarm on one node appears to the clients and logs of the others."""

import pytest
from pamqp.commands import Basic, Connection, Tx

from amqbroker.queues.paging.memory import SPILL_WRITES_MAX
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer

PERSISTENT = Basic.Properties(delivery_mode=2)


def channel(cluster, node):
    peer = Peer(cluster.nodes[node].transport())
    peer.handshake()
    return peer.open_channel()


def alarm_log_lines(cluster, node):
    """Return a node's log lines about alarms."""
    return [line for line in cluster.nodes[node].log_lines if "publishers" in line]


@pytest.mark.long
def test_client_waiting_on_a_remote_full_disk_is_notified(cluster):
    """The queue is unreplicated, so clients stay blocked even after its node leaves the cluster."""
    channel(cluster, "b").declare_queue("q", durable=True)
    publisher, committer = channel(cluster, "a"), channel(cluster, "c")
    publisher.confirm()
    committer.call(Tx.Select(), Tx.SelectOk)
    committer.publish(b"1", key="q", properties=PERSISTENT)
    cluster.nodes["b"].disk_is_full = True
    publisher.publish(b"2", key="q", properties=PERSISTENT)
    committer.send(Tx.Commit())
    cluster.advance(3.0)
    for ch in (publisher, committer):
        assert ch.peer.expect(Connection.Blocked).reason == "low on disk"
    cluster.advance(10.0)
    assert set(cluster.register.members) == {"a", "c"}
    late = channel(cluster, "a")
    late.confirm()
    late.publish(b"3", key="q", properties=PERSISTENT)
    cluster.advance(3.0)
    late.peer.expect(Connection.Blocked)
    for ch in (publisher, committer, late):
        assert not ch.peer.waiting()
    cluster.nodes["b"].disk_is_full = False
    cluster.advance(20.0)
    for ch in (publisher, committer, late):
        ch.peer.expect(Connection.Unblocked)
    publisher.expect_confirms(1)
    committer.expect(Tx.CommitOk)
    late.expect_confirms(1)


def test_an_alarm_is_cleared_when_its_node_stops(cluster):
    """A stale alarm would send connection.blocked to a client that later waits for a slow disk."""
    ch = channel(cluster, "c")
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.nodes["b"].measured(disk_is_low=True)
    cluster.advance(0.5)
    cluster.nodes["b"].stop()
    cluster.advance(0.5)
    ch.confirm()
    cluster.disks_are_slow = True
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.advance(3.0)
    assert not ch.peer.waiting()
    cluster.disks_are_slow = False
    cluster.advance(0.1)
    ch.expect_confirms(1)


def test_a_starting_node_learns_of_existing_alarms(cluster):
    cluster.nodes["a"].stop()
    cluster.nodes["b"].measured(memory_is_low=True)
    cluster.advance(2.0)
    cluster.nodes["a"].start()
    cluster.advance(3.0)
    ch = channel(cluster, "a")
    ch.publish(b"m")
    assert ch.peer.expect(Connection.Blocked).reason == "low on memory"


@pytest.mark.long
def test_a_node_that_loses_cluster_membership_to_a_full_disk_blocks_all_its_clients(cluster):
    """The node has stopped reading from clients, so it cannot tell which of them publish."""
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    cluster.nodes["b"].disk_is_full = True
    channel(cluster, "b").publish(b"1", key="q", properties=PERSISTENT)
    cluster.advance(1.0)
    newcomer = Peer(cluster.nodes["b"].transport())
    newcomer.greet()
    newcomer.log_in()
    newcomer.expect(Connection.Tune)
    cluster.advance(7.0)
    ch.peer.expect(Connection.Blocked)
    # connection.blocked must not precede connection.open-ok.
    assert not newcomer.waiting()
    cluster.nodes["b"].disk_is_full = False
    cluster.advance(20.0)
    ch.peer.expect(Connection.Unblocked)


def test_the_alarm_log_line_names_the_affected_node(cluster):
    cluster.nodes["b"].measured(memory_is_low=True)
    cluster.advance(0.5)
    assert alarm_log_lines(cluster, "a") == [
        "the cluster is low on memory: publishers are blocked (node node-b: see its log)"
    ]
    assert "memory in use: 2,147.5 MB of 1,073.7 MB" in alarm_log_lines(cluster, "b")[0]
    cluster.nodes["b"].measured()
    cluster.advance(0.5)
    assert alarm_log_lines(cluster, "a")[1:] == [
        "the cluster is no longer low on memory: publishers resume (node node-b: see its log)"
    ]


def test_the_alarm_log_line_names_all_affected_nodes(cluster):
    cluster.nodes["b"].measured(memory_is_low=True)
    cluster.nodes["c"].measured(disk_is_low=True)
    cluster.advance(0.5)
    assert alarm_log_lines(cluster, "a")[-1] == (
        "the cluster is low on memory & disk: publishers are blocked (the nodes node-b, node-c: "
        "see their logs)"
    )


def test_a_failed_journal_is_not_logged_as_low_disk_space():
    cluster = MemoryCluster()
    cluster.nodes["b"].node.journal_failed("Input/output error")
    cluster.advance(5.0)
    own, other = cluster.nodes["b"].log_lines, cluster.nodes["a"].log_lines
    assert "publishers are blocked because the journal has failed" in own
    assert "publishers are blocked because writes fail on node node-b: see its log" in other
    assert not [line for line in own + other if "low on disk" in line]


@pytest.mark.long
@pytest.mark.parametrize("bytes_max", [2_000_000, 50_000_000])
def test_one_measurement_pages_out_all_the_mirrors_that_sustain_a_memory_alarm(bytes_max):
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    for number in range(3 * SPILL_WRITES_MAX):
        ch.declare_queue(f"q{number}", durable=True, arguments={"x-queue-type": "quorum"})
        ch.publish(bytes(12_000), key=f"q{number}", properties=PERSISTENT)
    cluster.advance(0.5)
    node = cluster.nodes["b"].node
    memory, watermark = node.broker.memory, 100_000_000
    node.limit_memory(watermark, bytes_max)
    node.memory_measured(watermark + memory.bytes - 1000, cluster.now)
    assert node.broker.alarms.memory_is_low
    cluster.advance(0.1)
    assert memory.bytes == 0
    cluster.nodes["a"].stop()
    cluster.nodes["c"].stop()
    cluster.advance(8.0)
    assert channel(cluster, "b").get_bodies("q95") == [bytes(12_000)]
