"""A few scheduled messages do not keep the disk space of the settled ones around them."""

import pytest

from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared, kill_leader
from tests.support.disk_nodes import SmallDiskNode
from tests.support.queues.paging import press
from tests.support.queues.schedules import SCHEDULE, counts, declare, schedule

SIZE = 20_000
DELAYS = [delay for late in (60, 61, 62) for delay in (*[0] * 5, late, *[0] * 5)]
LATE = [(b"%d" % delay).ljust(SIZE) for delay in DELAYS if delay]
# The state of the outbox just before each batch of a rewrite.
BATCHES = {
    "copy": lambda outbox: outbox.writes,
    "replacement": lambda outbox: len(outbox.in_use) == 2 and not outbox.writes,
    "deletion": lambda outbox: outbox.unlinks,
}


def stored_bytes(of):
    return sum(segment.size for segment in of.line.log.backlog.segments)


def make_sparse(node):
    ch = declare(node)
    schedule(node, ch, *DELAYS, size=SIZE)
    press(node)
    assert len(ch.get_bodies("q")) == 30
    assert stored_bytes(node.queue("q")) > 30 * SIZE


@pytest.mark.parametrize("fault", ["crash", "full disk", "full disk and crash"])
@pytest.mark.parametrize("batch", ["copy", "replacement", "deletion"])
def test_a_sparse_segment_is_rewritten_despite_a_fault(batch, fault):
    node = SmallDiskNode()
    make_sparse(node)
    write, is_reached = node._write_journal, BATCHES[batch]
    outbox = node.broker.memory.outbox

    def stop_at_batch():
        if is_reached(outbox):
            raise InterruptedError
        return write()

    node._write_journal = stop_at_batch
    with pytest.raises(InterruptedError):
        node.advance(25.0)
    del node._write_journal
    if "full disk" in fault:
        node.leave_room(0)
        node.advance(7.0)
        node.leave_room(1 << 30)
    if "crash" in fault:
        node.restart(clean=False)
    node.advance(25.0)
    node.restart(clean=False)
    assert stored_bytes(node.queue("q")) < 4 * SIZE
    assert counts(node.queue("q")) == (0, 3)
    node.advance(40.0)
    assert node.channel().get_bodies("q") == LATE


def test_long_retry_delays_keep_only_their_own_space(node, ch):
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}
    ch.declare_queue("q", durable=True, arguments=retries)
    schedule(node, ch, *DELAYS, size=SIZE, headers={"task": None})
    press(node)
    for delay in DELAYS:
        (ch.reject if delay else ch.ack)(ch.must_get("q").tag)
    node.advance(25.0)
    node.restart(clean=False)
    assert stored_bytes(node.queue("q")) < 4 * SIZE
    node.advance(40.0)
    retried = [node.channel().must_get("q") for _ in LATE]
    assert [each.body for each in retried] == LATE
    assert [each.properties.headers["x-delivery-count"] for each in retried] == [1, 1, 1]


@pytest.mark.long
def test_mirrors_rewrite_their_segments_too():
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **SCHEDULE)
    for name in "ac":
        broker(cluster, name).memory.replica_journal_bytes_max = 30 * SIZE
    schedule(cluster, ch, *DELAYS, size=SIZE)
    cluster.advance(0.1)
    assert stored_bytes(queue(cluster, "a")) > 20 * SIZE
    ch.get_bodies("q")
    cluster.advance(25.0)
    assert all(stored_bytes(queue(cluster, name)) < 4 * SIZE for name in "ac")
    kill_leader(cluster)
    cluster.advance(40.0)
    assert channel(cluster, "c").get_bodies("q") == LATE
