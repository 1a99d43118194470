"""A leader starts a mirror only from a reply that reflects all the changes that it has sent."""

from amqbroker.cluster.replication.follow import FollowReply, FollowRequest
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from tests.support.cluster.access import broker, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import bodies, declared


def reply_of(mirror, *fields):
    return FollowRequest("b", Unpacker(pack_integers(mirror.id, *fields)), 0.0).reply(mirror).take()


def test_a_reply_that_precedes_the_removal_of_a_mirror_is_ignored():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    mirror, leaders = queue(cluster, "c"), broker(cluster, "b").cluster.queue_leaders
    late_reply = reply_of(mirror, 0, 0)
    ch.fill("q", b"acknowledged", b"kept")
    leaders.queues[mirror.id].remove_mirror("c")
    cluster.late = {("c", "b")}
    ch.must_get("q", no_ack=True)
    leaders.on_mirror_ranges("c", Unpacker(late_reply))
    cluster.late = set()
    cluster.advance(2.0)
    assert bodies(cluster, "c") == [b"kept"]
    assert mirror.line.log.stored_count() == 1


def test_a_request_without_a_round_gets_a_reply_without_one():
    cluster = MemoryCluster()
    declared(cluster, "b").fill("q", b"1", b"2")
    mirror = queue(cluster, "c")
    body = reply_of(mirror, 0)
    assert body == pack_integers(mirror.id, 0, 0, 1, 0, 1)
    assert FollowReply(Unpacker(body)).answers(0, 7)


def test_a_refused_round_ends_even_if_the_leader_has_no_mirror():
    cluster = MemoryCluster()
    declared(cluster, "b")
    leaders = broker(cluster, "b").cluster.queue_leaders
    led = leaders.queues[queue(cluster, "b").id]
    led.remove_mirror("c")
    for refused, expected in ((0, 1), (1, 2)):
        leaders.on_not_following("c", Unpacker(pack_integers(led.queue.id, refused)))
        assert led.follow_rounds["c"] == expected
