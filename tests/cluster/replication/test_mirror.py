"""A mirror follows its leader. See also test_mirrored.py."""

import pytest

from amqbroker.cluster.replication.mirror import _is_settling
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import bodies, declared, in_sync
from tests.support.messages import PERSISTENT


@pytest.fixture
def cluster():
    """A cluster in which `b` leads a queue with a mirror on `c`.

    The mirror has received a FOLLOW request, but cannot answer until its slow disk has caught up.
    """
    cluster = MemoryCluster()
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    leading = channel(cluster, "b")
    leading.declare_queue("q", durable=True)
    cluster.advance(1.0)
    leading.fill("q", b"1", b"2")
    tags = [leading.must_get("q").tag for _ in range(2)]
    cluster.slow_disks = {"c"}
    for tag in tags:
        leading.ack(tag)
        cluster.advance(0.1)
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    cluster.cuts = set()
    cluster.advance(0.3)
    assert _is_settling(queue(cluster, "c"))
    return cluster


def test_a_mirror_answers_a_follow_request_as_soon_as_its_disk_catches_up(cluster):
    """The answer comes before the leader would repeat the request."""
    ch = channel(cluster, "b")
    ch.confirm()
    ch.publish(b"3", key="q", properties=PERSISTENT)
    assert ch.peer.transport.output == b""
    cluster.slow_disks = set()
    cluster.advance(0.1)
    ch.expect_confirms(1)


def test_a_mirror_keeps_its_publish_numbers_after_a_repeated_follow_request(cluster):
    """Once promoted, the mirror needs these numbers to recognize and drop a resent publish."""
    copied = queue(cluster, "c")
    cluster.slow_disks = set()
    cluster.until(lambda: not _is_settling(copied))
    broker(cluster, "c").cluster.mirrored_queues.on_follow(
        "b", Unpacker(pack_integers(copied.id, 0, 1, 0))
    )
    channel(cluster, "b").fill("q", b"3")
    cluster.advance(1.0)
    ch = channel(cluster, "a")
    cluster.late = {("b", "a")}
    ch.publish(b"4", key="q", properties=PERSISTENT)
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(5.0)
    assert copied.leader == "c"
    assert ch.get_bodies("q") == [b"3", b"4"]


def test_a_mirror_that_lost_its_messages_is_out_of_sync_until_it_catches_up():
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    copied = queue(cluster, "c")
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    copied.line.log.observer.clear()
    broker(cluster, "c").cluster.repairs.queue_created(copied, from_snapshot=True)
    cluster.advance(0.2)
    assert in_sync(cluster) == "ab"
    cluster.cuts = set()
    cluster.advance(2.0)
    assert (in_sync(cluster), bodies(cluster, "c")) == ("abc", [b"m"])
