"""A queue that becomes replicated keeps its transient messages, whatever their state."""

from datetime import UTC, datetime
from random import Random

import pytest

from amqbroker.management.policies import set_policy
from amqbroker.message import WRITTEN, Entry, Message
from amqbroker.queues.due_times import PAGE_INDEXES
from amqbroker.queues.replication.transient_messages import SYNC_BYTES
from amqbroker.store.format.segment_file import SegmentWriter
from amqbroker.store.journal.journal import Journal
from tests.support.cases import nightly_after
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.paging import small_memory, without_memory
from tests.support.cluster.replicas import in_sync, kill_leader
from tests.support.queues.transient import OPTIONS, Application
from tests.support.transports import WALL_AT_ZERO


@pytest.mark.long
@nightly_after(1, "seed", range(4))
@pytest.mark.parametrize("name", OPTIONS)
def test_messages_from_before_the_policy_survive(name, seed):
    cluster, random = MemoryCluster(), Random(f"{name} {seed}")
    random.choice((small_memory, without_memory))(cluster)
    broker(cluster, "b").memory.outbox.messages_max = random.choice((5, 1000))
    application, durable = Application(cluster, channel(cluster, "b"), random), seed % 4 != 3
    application.ch.declare_queue("q", durable=durable, arguments=OPTIONS[name])
    application.work(80)
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    cluster.advance(1.5)
    assert in_sync(cluster) == "abc"
    application.work(random.choice((0, 30)))
    cluster.advance(0.3)
    at_rest.check_copies(cluster)
    if seed % 4 == 0:
        kill_leader(cluster)
    elif seed % 4 == 1:
        cluster.restart(clean=False)
        cluster.advance(2.0)
        controller = cluster.administered
        controller.cluster.handovers.move(controller.vhosts["/"].queues["q"], "b")
    else:
        cluster.drain("b")
    cluster.advance(9.0)
    ch = channel(cluster, "a")
    found = list(iter(lambda: ch.get("q", no_ack=True), None))
    assert sorted(int(each.body) for each in found) == sorted(application.remaining)
    assert all(each.redelivered for each in found if int(each.body) in application.delivered)
    cluster.advance(0.5)
    at_rest.check_accounts(cluster)
    for node in cluster.up():
        assert node.broker.context.damage.found_count == 0
        assert not any(line.log.backlog.segments for line in queue(cluster, node.name).lines())


@pytest.mark.long
@pytest.mark.parametrize("limit_memory", [small_memory, without_memory])
def test_a_schedule_from_before_the_policy_survives_a_failover(limit_memory):
    cluster = MemoryCluster()
    limit_memory(cluster)
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True, arguments=OPTIONS["schedule"])
    at = datetime.fromtimestamp(WALL_AT_ZERO + cluster.now + 3600, UTC).isoformat()
    ch.publish(b"ready", key="q")
    for _ in range(3 * PAGE_INDEXES):
        ch.publish(bytes(2000), key="q", headers={"at": at})
    cluster.advance(0.5)
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    cluster.advance(1.5)
    kill_leader(cluster)
    cluster.advance(2.0)
    ch = channel(cluster, "a")
    assert ch.declare_queue("q", passive=True).message_count == 1
    assert ch.get_bodies("q") == [b"ready"]


def test_no_mirror_is_in_sync_before_a_long_backlog_is_stored():
    cluster = MemoryCluster()
    without_memory(cluster)
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    for _ in range(20):
        ch.publish(bytes(4 * SYNC_BYTES), key="q")
    cluster.advance(0.5)
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    cluster.until(lambda: queue(cluster, "b").placement)
    assert queue(cluster, "b").id in broker(cluster, "b").transient_storage.queues
    cluster.until(lambda: in_sync(cluster) == "abc")
    assert [queue(cluster, node).line.log.stored_count() for node in "abc"] == [20] * 3


def test_holes_among_transient_messages_do_not_hide_later_durable_ones():
    log, writer = Journal().open_queue(1), SegmentWriter()
    entries = [Entry(Message(0, b"\0\0", 0, b"", b"m", False), 1, index) for index in (0, 2, 3)]
    log.settle_ranges(log.backlog.append(writer, entries[:2]))
    entries[2].state = WRITTEN
    log.backlog.append(writer, entries[2:])
    log.apply_pending_settlements()
    assert log.backlog.live_ranges() == [(3, 3)]
    assert log.backlog.segments[0].unread_ranges() == [(0, 0), (2, 2)]
