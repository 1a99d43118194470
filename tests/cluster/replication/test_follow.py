"""A leader starts a mirror only from a reply that reflects all the changes that it has sent."""

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.follow import FollowRequest
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from tests.support.cluster.access import broker, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import bodies, declared


def reply_of(mirror, follow_round):
    return FollowRequest(mirror.id, 0, follow_round, 0).reply(mirror).pack()


def test_a_reply_that_precedes_the_removal_of_a_mirror_is_ignored():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    mirror, leaders = queue(cluster, "c"), broker(cluster, "b").cluster.queue_leaders
    late_reply = reply_of(mirror, 0)
    ch.fill("q", b"acknowledged", b"kept")
    leaders.queues[mirror.id].remove_mirror("c")
    cluster.late = {("c", "b")}
    ch.must_get("q", no_ack=True)
    leaders.on_mirror_ranges("c", Unpacker(late_reply))
    cluster.late = set()
    cluster.advance(2.0)
    assert bodies(cluster, "c") == [b"kept"]
    assert mirror.line.log.stored_count() == 1


def test_a_refused_round_ends_even_if_the_leader_has_no_mirror():
    cluster = MemoryCluster()
    declared(cluster, "b")
    leaders = broker(cluster, "b").cluster.queue_leaders
    led = leaders.queues[queue(cluster, "b").id]
    led.remove_mirror("c")
    for refused, expected in ((0, 1), (1, 2)):
        leaders.on_not_following("c", Unpacker(pack_integers(led.queue.id, refused)))
        assert led.follow_rounds["c"] == expected


def removed_and_added(placement):
    """Return the next two versions of a placement, which remove node c and assign it again."""
    removed = placement.next_version(["a", "b"], ["a", "b"])
    return removed, removed.next_version(["a", "b"], ["a", "b", "c"])


def apply(cluster, node, *placements):
    for placement in placements:
        broker(cluster, node).cluster.failover.apply_placement(queue(cluster, node), "b", placement)
    cluster.advance(2.0)


def test_a_mirror_that_learns_of_its_removal_first_stops_following():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    ch.fill("q", b"before")
    apply(cluster, "c", removed_and_added(queue(cluster, "b").placement)[0])
    assert list(queue(cluster, "b").replicator.mirrors) == ["a"]
    ch.publish(b"after", key="q")
    assert bodies(cluster, "c") == []


def test_a_mirror_that_learns_of_its_removal_last_does_not_join_before_then():
    cluster = MemoryCluster()
    declared(cluster, "b").fill("q", b"kept")
    placements = removed_and_added(queue(cluster, "b").placement)
    apply(cluster, "b", *placements)
    assert list(queue(cluster, "b").replicator.mirrors) == ["a"]
    apply(cluster, "c", *placements)
    assert bodies(cluster, "c") == [b"kept"]


def test_a_late_reply_does_not_start_a_removed_mirror():
    cluster = MemoryCluster()
    declared(cluster, "b")
    late_reply = reply_of(queue(cluster, "c"), 0)
    apply(cluster, "b", removed_and_added(queue(cluster, "b").placement)[0])
    broker(cluster, "b").cluster.queue_leaders.on_mirror_ranges("c", Unpacker(late_reply))
    assert list(queue(cluster, "b").replicator.mirrors) == ["a"]


def test_a_reply_that_precedes_the_removal_of_a_rejoining_replica_is_ignored(cluster):
    declared(cluster, "b").fill("q", b"kept")
    led = queue(cluster, "b").replicator
    cluster.late = {("b", "a"), ("b", "c")}
    led.remove_mirror("c")
    late_reply = reply_of(queue(cluster, "c"), led.follow_rounds["c"])
    for placement in removed_and_added(led.placement):
        broker(cluster, "b").cluster.failover.apply_placement(led.queue, "b", placement)
    broker(cluster, "b").cluster.queue_leaders.on_mirror_ranges("c", Unpacker(late_reply))
    assert list(led.mirrors) == ["a"]


def test_a_repeated_request_does_not_restart_a_finished_catch_up(cluster):
    declared(cluster, "b").fill("q", b"kept")
    mirror = queue(cluster, "c")
    placement = mirror.placement.next_version(["a", "b", "c"], ["a", "b", "c"])
    repeated = FollowRequest(mirror.id, placement.term, 0, placement.version)
    broker(cluster, "b").cluster.nodes.send("c", protocol.FOLLOW, repeated.pack())
    cluster.run()
    apply(cluster, "c", placement)
    assert mirror.id not in broker(cluster, "c").cluster.mirrored_queues._unconfirmed_state
