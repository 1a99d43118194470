"""A cluster node keeps the messages of queues whose definitions its disk has lost."""

import pytest
from pamqp.commands import Basic

from amqbroker.core.definitions.encoding import queue_key
from amqbroker.core.recovery.orphans import LOST_VHOST, has_orphans
from amqbroker.management.policies import set_policy
from amqbroker.store.format.records import SNAPSHOT_NAMES, journal_number
from tests.sim.bad_disks.network import Cluster
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.deduplication import ONCE, confirmed
from tests.support.messages import PERSISTENT
from tests.support.queues.streams import Reader, publish


def make_cluster(names="abc"):
    cluster = Cluster(1, names, is_encrypted=False, verifies=False, log=lambda *_: None)
    cluster.is_busy, cluster.is_well = False, True
    cluster.advance(1.0)
    return cluster


def restart(cluster, name):
    cluster.nodes[name].shut_down()
    cluster.nodes[name].start()
    cluster.advance(6.0)


def declare(cluster, name, arguments=None):
    """Declare the queue `q` on a node, write a snapshot, and return a channel.

    Afterwards only the snapshot contains the queue's definition.
    """
    channel(cluster, name).declare_queue("q", durable=True, arguments=arguments or {})
    cluster.advance(1.0)
    broker(cluster, name).journal.replace_files()
    cluster.advance(1.0)
    return channel(cluster, name)


def lose_definitions(cluster, name):
    node = cluster.nodes[name]
    cluster.advance(1.0)
    node.shut_down()
    for snapshot in SNAPSHOT_NAMES:
        node.disk.remove(snapshot)
    node.start()
    assert broker(cluster, name).context.damage.orphans


def assert_repaired(cluster, name):
    assert LOST_VHOST not in broker(cluster, name).vhosts
    assert not has_orphans(broker(cluster, name))


def test_an_unreplicated_queue_adopts_its_orphaned_messages_of_all_priorities():
    cluster = make_cluster()
    ch = declare(cluster, "b", {"x-max-priority": 5})
    for priority in (0, 5, 2):
        properties = Basic.Properties(delivery_mode=2, priority=priority)
        ch.publish(b"%d" % priority, key="q", properties=properties)
    lose_definitions(cluster, "b")
    cluster.advance(6.0)
    assert_repaired(cluster, "b")
    assert not broker(cluster, "b").journal.health.is_repairing()
    restart(cluster, "b")
    assert channel(cluster, "a").get_bodies("q") == [b"5", b"2", b"0"]


def test_a_node_reports_lost_records_once_the_controllers_snapshot_restores_its_queue():
    cluster = make_cluster()
    declare(cluster, "b").fill("q", b"1", properties=PERSISTENT)
    lose_definitions(cluster, "b")
    damage = broker(cluster, "b").context.damage
    assert not damage.has_lost_records
    cluster.advance(6.0)
    assert damage.has_lost_records


def test_a_segment_with_lost_journal_records_is_kept_as_a_damaged_file():
    cluster = make_cluster()
    node, ch = cluster.nodes["b"], declare(cluster, "b")
    memory = node.node.broker.memory
    memory.segment_messages_min = 2
    for batch in range(2):
        ch.fill("q", *[b"%100d" % number for number in range(5)], properties=PERSISTENT)
        memory.spill(queue(cluster, "b").line, 0)
        cluster.advance(1.0)
        if batch == 0:
            journal = max(name for name in node.disk.names() if journal_number(name))
            intact = node.disk.content(journal)
    (segment,) = queue(cluster, "b").line.log.backlog.segments
    node.shut_down()
    node.disk.change(journal, intact)
    node.start()
    cluster.advance(6.0)
    assert len(channel(cluster, "a").get_bodies("q")) == 5
    cluster.advance(1.0)
    assert f"{segment.name}.damaged" in node.disk.names()


@pytest.mark.parametrize("is_clean", [False, True])
def test_orphaned_messages_survive_restarts_before_the_snapshot_arrives(is_clean):
    cluster = make_cluster()
    ch = declare(cluster, "b")
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    lose_definitions(cluster, "b")
    node = cluster.nodes["b"]
    for _ in range(2):
        node._finish_writes()
        node.shut_down() if is_clean else node.lose_power()
        node.start()
    cluster.advance(6.0)
    assert_repaired(cluster, "b")
    assert channel(cluster, "a").get_bodies("q") == [b"1", b"2"]


def test_orphaned_segments_survive_a_new_snapshot_and_a_restart():
    cluster = make_cluster()
    ch = channel(cluster, "b")
    node = cluster.nodes["b"]
    memory = node.node.broker.memory
    memory.bytes_max, memory.segment_messages_min, memory.eager_spill_bytes = 2000, 2, 500
    ch.declare_queue("q", durable=True)
    bodies = [b"%100d" % number for number in range(20)]
    ch.fill("q", *bodies, properties=PERSISTENT)
    cluster.advance(1.0)
    node.shut_down()
    for name in node.disk.names():
        data = node.disk.content(name)
        node.disk.change(name, data.replace(queue_key("/", "q"), queue_key("/", "?")))
    for _ in range(2):
        node.start()
        assert any(state.segments for state in node.node.broker.journal.queue_states.values())
        node.shut_down()
    node.start()
    cluster.advance(6.0)
    assert_repaired(cluster, "b")
    assert channel(cluster, "a").get_bodies("q") == bodies


def test_an_unreplicated_queue_adopts_its_orphaned_deduplication_ids():
    cluster = make_cluster()
    ch = declare(cluster, "b", ONCE | {"x-queue-type": "classic"})
    confirmed(cluster, "b", 1)
    assert ch.get_bodies("q") == [b"1"]
    lose_definitions(cluster, "b")
    cluster.advance(6.0)
    confirmed(cluster, "b", 1, 2)
    assert channel(cluster, "b").get_bodies("q") == [b"2"]


@pytest.mark.long
def test_a_replicated_stream_adopts_orphaned_messages_without_offset_gaps():
    cluster = make_cluster()
    publish(declare(cluster, "b", {"x-queue-type": "stream"}), range(3), name="q")
    lose_definitions(cluster, "b")
    cluster.advance(8.0)
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), cluster.nodes["b"].id)
    cluster.advance(2.0)
    assert queue(cluster, "a").leader == cluster.nodes["b"].id
    publish(channel(cluster, "b"), [3], name="q")
    reader = Reader(channel(cluster, "b"), name="q")
    cluster.advance(1.0)
    assert (reader.numbers(), reader.offsets()) == ([0, 1, 2, 3], [0, 1, 2, 3])


@pytest.mark.long
def test_a_replica_adopts_its_orphaned_messages_and_can_become_leader():
    cluster = make_cluster()
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    ch = declare(cluster, "b")
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    lose_definitions(cluster, "b")
    cluster.advance(6.0)
    assert_repaired(cluster, "b")
    assert len(queue(cluster, "a").placement.in_sync) == 3
    for name in "ac":
        cluster.nodes[name].stop()
        cluster.advance(8.0)
    assert channel(cluster, "b").get_bodies("q") == [b"1", b"2"]


def test_orphaned_messages_of_a_queue_deleted_meanwhile_are_dropped():
    cluster = make_cluster()
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    declare(cluster, "b").fill("q", b"1", properties=PERSISTENT)
    lose_definitions(cluster, "b")
    cluster.nodes["b"].stop()
    cluster.advance(6.0)
    channel(cluster, "a").delete_queue("q")
    cluster.nodes["b"].start()
    cluster.advance(6.0)
    assert_repaired(cluster, "b")
    assert "q" not in broker(cluster, "b").vhosts["/"].queues


def test_a_controller_moves_its_orphaned_messages_to_lost_and_found():
    cluster = make_cluster("a")
    declare(cluster, "a").fill("q", b"1", b"2", properties=PERSISTENT)
    lose_definitions(cluster, "a")
    cluster.advance(70.0)
    restart(cluster, "a")
    (found,) = broker(cluster, "a").vhosts[LOST_VHOST].queues.values()
    assert found.leader == cluster.nodes["a"].id
    assert [entry.message.body for entry in found.line.ready.entries()] == [b"1", b"2"]
