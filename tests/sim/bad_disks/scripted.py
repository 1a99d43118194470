"""Short scripted runs with one bad disk. Each loses data if one rule of the repair is broken."""

from pamqp.commands import Basic

from amqbroker.cluster.replication.catch_up import IN_FLIGHT_BYTES_MAX
from amqbroker.cluster.replication.planner import REPLACE_AFTER_S
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.management.policies import set_policy
from amqbroker.queues.paging.damage import report_damaged_segment
from amqbroker.queues.replication.replica import attach
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import (
    HEAL_S,
    LEAVE_S,
    confirmed,
    contents,
    damage_journal,
    damage_segment,
    lead,
    page_out,
    power_cut,
    revert,
    snapshot,
    start_in_turn,
    stop_in_turn,
)
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.cluster.replicas import declared, in_sync
from tests.support.messages import PERSISTENT

LOST = "confirmed and lost"


def with_messages(names="abc", **arguments):
    """Return a cluster whose queue is led by `b` and holds the messages 0 to 2."""
    cluster = MemoryCluster(names)
    declared(cluster, "b", **arguments)
    confirmed(cluster, "b", range(3))
    return cluster


def forwarded_publishes_survive_an_io_error_on_the_leader(_seed=0):
    cluster = with_messages()
    ch = channel(cluster, "c")
    ch.confirm()
    cluster.nodes["b"].fail_disk()
    ch.publish(b"message 3", key="q", properties=PERSISTENT)
    cluster.advance(HEAL_S)
    ch.expect_confirms(1)
    assert contents(cluster, "c") == [0, 1, 2, 3], LOST


def the_publishes_of_a_reverted_node_are_not_taken_for_resent_ones(_seed=0):
    cluster = with_messages()
    stop_in_turn(cluster, "c")
    files = snapshot(cluster, "c")
    for number in (3, 4):
        revert(cluster, "c", files)
        start_in_turn(cluster, "c")
        confirmed(cluster, "c", [number])
        stop_in_turn(cluster, "c")
    assert contents(cluster, "a") == [0, 1, 2, 3, 4], LOST


def a_leader_with_a_damaged_segment_is_replaced_and_repaired(_seed=0):
    cluster = with_messages()
    page_out(cluster, "a")
    lead(cluster, "a")
    damage_segment(cluster, "a")
    ch = channel(cluster, "c")
    ch.send(Basic.Consume(queue="q"))
    cluster.advance(HEAL_S)
    ch.peer.transport.close()
    cluster.advance(1.0)
    assert in_sync(cluster) == "abc"
    lead(cluster, "a")
    assert contents(cluster, "c") == [0, 1, 2], LOST


def a_reverted_replica_does_not_lead_after_a_power_cut(_seed=0):
    """Node `a` restarts with a reverted disk, and at first only `d` is running with it.

    Node `d` can vouch for the definitions, but not for the queue, of which it has no replica.
    """
    cluster = MemoryCluster("abcd")
    declared(cluster, "b")
    assert in_sync(cluster) == "abc"
    files = snapshot(cluster, "a")
    confirmed(cluster, "b", range(3))
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "adbc")
    assert contents(cluster, "c") == [0, 1, 2], LOST


def a_reverted_controller_reports_only_once_it_has_the_placements(_seed=0):
    """The disk of node `b` reverts to a state from before the queue was replicated.

    The node then becomes the controller before it has committed the current definitions.
    """
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.advance(1.0)
    files = snapshot(cluster, "b")
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    cluster.advance(2.0)
    confirmed(cluster, "a", range(3))
    power_cut(cluster)
    revert(cluster, "b", files)
    for node in cluster.nodes.values():
        node.start()
    cluster.slow_disks = {"c"}
    successor = cluster.nodes["b"].node.cluster
    cluster.until(lambda: successor.commits.log.pending_entries)
    cluster.nodes["a"].stop()
    cluster.until(lambda: successor.nodes.is_controller)
    cluster.advance(0.3)
    cluster.slow_disks = set()
    cluster.advance(HEAL_S)
    assert contents(cluster, "c") == [0, 1, 2], LOST


def offsets_that_a_lone_node_has_delivered_are_not_reused(_seed=0):
    """The last running node confirms a message alone, and then its disk loses that write."""
    cluster = MemoryCluster()
    files = snapshot(cluster, "a")
    declared(cluster, "a", **{"x-queue-type": "stream"})
    stop_in_turn(cluster, "cb")
    set_policy(cluster.administered, "/", "one", "^q", {"min-in-sync": 1})
    cluster.advance(1.0)
    confirmed(cluster, "a", [0])
    assert queue(cluster, "a").stream.last_offset() == 0
    cluster.nodes["a"].stop()
    revert(cluster, "a", files)
    start_in_turn(cluster, "abc")
    confirmed(cluster, "b", [1])
    leader = queue(cluster, queue(cluster, "b").leader)
    assert leader.stream.last_offset() > 0, "offset 0 names two messages"


def a_replica_with_a_damaged_journal_does_not_lead(_seed=0):
    cluster = with_messages()
    confirmed(cluster, "b", [3])
    power_cut(cluster)
    damage_journal(cluster, "a", b"message 1")
    start_in_turn(cluster, "acb")
    assert contents(cluster, "c") == [0, 1, 2, 3], LOST


def a_reverted_node_does_not_undo_definitions(_seed=0):
    cluster = MemoryCluster()
    files = snapshot(cluster, "a")
    declared(cluster, "b")
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "abc")
    assert channel(cluster, "c").queue_exists("q"), "declared and lost"


def a_disk_that_is_not_mounted_is_no_witness(_seed=0):
    """Node `b` restarts on an empty directory, and therefore gets the new id `d`."""
    cluster = MemoryCluster()
    files = snapshot(cluster, "a")
    declared(cluster, "b")
    power_cut(cluster)
    revert(cluster, "a", files)
    cluster.nodes["d"] = ClusterNode(cluster, "d")
    cluster.nodes["d"].node.cluster.election.own_member.name = "node-b"
    start_in_turn(cluster, "a")
    cluster.advance(HEAL_S)
    start_in_turn(cluster, "c")
    assert channel(cluster, "c").queue_exists("q"), "declared and lost"


def a_node_with_damaged_definitions_does_not_become_the_controller(_seed=0):
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("first-queue", durable=True)
    cluster.advance(0.2)
    channel(cluster, "b").declare_queue("second-queue", durable=True)
    stop_in_turn(cluster, "cba")
    damage_journal(cluster, "a", b"first-queue")
    start_in_turn(cluster, "abc")
    assert channel(cluster, "c").queue_exists("first-queue"), "declared and lost"


def the_node_that_stopped_last_is_not_the_only_authority(_seed=0):
    cluster = MemoryCluster()
    files = snapshot(cluster, "a")
    declared(cluster, "b")
    stop_in_turn(cluster, "cba")
    revert(cluster, "a", files)
    start_in_turn(cluster, "abc")
    assert channel(cluster, "c").queue_exists("q"), "declared and lost"


def the_last_in_sync_replica_is_not_the_only_authority(_seed=0):
    cluster = with_messages()
    confirmed(cluster, "b", [3])
    stop_in_turn(cluster, "cba")
    damage_journal(cluster, "a", b"message 1")
    start_in_turn(cluster, "abc")
    assert contents(cluster, "c") == [0, 1, 2, 3], LOST


def an_eligible_replica_keeps_its_place_beside_spare_nodes(_seed=0):
    """Two replicas stay down past the replacement timeout, and the third has a damaged segment."""
    cluster = with_messages("abcde")
    assert in_sync(cluster) == "abc"
    page_out(cluster, "a")
    stop_in_turn(cluster, "c")
    # A spare node would copy an intact replica as soon as b has stopped.
    damage_segment(cluster, "a")
    stop_in_turn(cluster, "b")
    cluster.advance(REPLACE_AFTER_S + HEAL_S)
    start_in_turn(cluster, "b")
    assert contents(cluster, "d") == [0, 1, 2], LOST


def order_survives_a_restart_during_a_catch_up(_seed=0):
    """Mirror `a` stores a new message while it still lacks older ones.

    The leader then dies, and both mirrors restart.
    """
    cluster = MemoryCluster("abcd", front="d")
    declared(cluster, "b")
    publisher, count = channel(cluster, "d"), IN_FLIGHT_BYTES_MAX // 100_000 + 20
    publisher.confirm()
    cluster.cuts, cluster.late = {frozenset("ab")}, {("b", "c")}
    for number in range(count):
        publisher.publish(b"message %d " % number + bytes(100_000), key="q", properties=PERSISTENT)
    cluster.slow_disks, cluster.cuts = {"a"}, set()
    replica = attach(queue(cluster, "a").line, None)
    cluster.until(lambda: replica.missing_until != 0)
    publisher.publish(b"message %d " % count, key="q", properties=PERSISTENT)
    cluster.until(lambda: max(replica.entries, default=0) >= replica.missing_until)
    cluster.nodes["b"].stop()
    cluster.slow_disks = set()
    while cluster.nodes["a"].turn():
        pass
    for node in "ac":
        cluster.nodes[node].stop()
        cluster.nodes[node].start()
    cluster.advance(2 * HEAL_S)
    assert queue(cluster, "d").leader == "a"
    assert contents(cluster, "d") == list(range(count + 1)), "out of order"


def a_dead_letter_stays_in_its_source_until_two_replicas_have_it(_seed=0):
    """The target queue's mirrors die while the dead letter is in flight.

    The copy on the target's leader is then damaged.
    """
    cluster = MemoryCluster()
    declared(cluster, "a")
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch = declared(cluster, "a", "source", **arguments)
    confirmed(cluster, "a", [0], "source")
    tag = ch.must_get("source").tag
    cluster.hung = {"b", "c"}
    ch.nack(tag, requeue=False)
    for node in "bc":
        cluster.nodes[node].stop()
    cluster.hung = set()
    cluster.advance(2 * LEAVE_S)
    cluster.nodes["a"].stop()
    start_in_turn(cluster, "a")
    page_out(cluster, "a")
    damage_segment(cluster, "a")
    start_in_turn(cluster, "bc")
    assert contents(cluster, "c", "source") + contents(cluster, "c") == [0], LOST


def a_stream_delivers_no_offset_that_only_one_disk_has(_seed=0):
    """Both mirrors die while a message is in flight."""
    cluster = MemoryCluster()
    declared(cluster, "a", **{"x-queue-type": "stream"})
    confirmed(cluster, "a", [0])
    for node in "bc":
        cluster.nodes[node].stop()
    channel(cluster, "a").publish(b"message 1", key="q", properties=PERSISTENT)
    cluster.advance(2 * LEAVE_S)
    seen = []
    queue(cluster, "a").stream.peek(0, 10, 1000, seen.extend)
    cluster.advance(0.2)
    assert [message.body for message in seen] == [b"message 0"], "offset 1 can be reused"


def messages_that_the_cluster_lacks_are_set_aside(_seed=0):
    """A replica with a reverted disk leads once its wait for a witness has timed out.

    The old leader then returns, and must keep a copy of the messages that it discards.
    """
    cluster = MemoryCluster("abcd")
    declared(cluster, "b")
    files = snapshot(cluster, "a")
    confirmed(cluster, "b", range(3))
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "ad")
    cluster.advance(broker(cluster, "a").config.cluster.witness_timeout_s)
    assert queue(cluster, "a").leader == "a"
    start_in_turn(cluster, "b")
    assert len(cluster.nodes["b"].set_aside_reasons) == 1, "discarded without a copy"


def definitions_that_the_cluster_lacks_are_set_aside(_seed=0):
    """A node with a reverted disk becomes controller once its wait for a witness has timed out.

    A node with newer definitions then returns, and must keep a copy of them.
    """
    cluster = MemoryCluster()
    files = snapshot(cluster, "a")
    declared(cluster, "b")
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "a")
    cluster.advance(broker(cluster, "a").config.cluster.witness_timeout_s)
    start_in_turn(cluster, "b")
    assert not channel(cluster, "b").queue_exists("q")
    assert len(cluster.nodes["b"].set_aside_reasons) == 1, "discarded without a copy"


def damage_between_two_follow_requests_is_repaired(_seed=0):
    """The leader uses the first reply, which still lists the messages of the damaged segment."""
    cluster = with_messages()
    page_out(cluster, "a")
    led = broker(cluster, "b").cluster.queue_leaders.queues[queue(cluster, "b").id]
    led.remove_mirror("a")
    cluster.late = {("a", "b")}
    cluster.advance(0.3)
    report_damaged_segment(queue(cluster, "a"), damage_segment(cluster, "a"), 0, "damaged")
    repeated = pack_integers(led.queue.id, led.placement.term, led.follow_rounds["a"], 0)
    broker(cluster, "a").cluster.mirrored_queues.on_follow("b", Unpacker(repeated))
    cluster.advance(0.3)
    cluster.late = set()
    cluster.advance(HEAL_S)
    lead(cluster, "a")
    assert contents(cluster, "a") == [0, 1, 2], LOST
