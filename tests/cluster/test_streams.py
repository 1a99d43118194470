"""Streams keep their offsets and consumers through failovers and forced recoveries."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.management.policies import set_policy
from amqbroker.queues.replication.placement import OFFSETS_PER_RESERVATION
from amqbroker.queues.streams.checkpoint import BODIES_ONLY
from amqbroker.queues.streams.stamps import offset_of
from amqbroker.store.format.features import STREAMS
from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import power_cut, revert, snapshot, start_in_turn
from tests.support.cluster.memory import MemoryCluster
from tests.support.end_checks import check_accounts
from tests.support.node import items
from tests.support.queues.streams import BILLING, Reader, declare, publish, write_directly

FAILOVER_S = 4.0


@pytest.fixture
def cluster():
    """Three nodes with the stream `s`. `b` leads it, and `a` is the next leader."""
    cluster = MemoryCluster()
    declare(channel(cluster, "b"))
    cluster.advance(0.5)
    yield cluster
    for node in cluster.up():
        for connection_id in list(node._connections):
            node.lose(connection_id)
    cluster.advance(0.2)
    for node in cluster.up():
        check_accounts(node.node.broker)


def stream(cluster, node):
    return queue(cluster, node, "s").stream


def kill(cluster, *nodes):
    for node in nodes:
        cluster.nodes[node].stop()
    cluster.late = set()
    cluster.advance(FAILOVER_S)


def hand_over(cluster, node):
    cluster.administered.cluster.handovers.move(queue(cluster, "a", "s"), node)
    cluster.advance(1.0)
    assert queue(cluster, "a", "s").leader == node


def contents(cluster, node):
    """Return the (offset, number) pairs that a new consumer on `node` receives."""
    reader = Reader(channel(cluster, node))
    cluster.advance(0.2)
    return list(zip(reader.offsets(), reader.numbers(), strict=True))


def numbered(numbers, first_offset=0):
    return list(enumerate(numbers, first_offset))


@pytest.mark.parametrize(("is_old_leader", "kept"), [(False, 3), (True, 10)])
def test_a_new_stream_leader_counts_header_bytes_in_the_size_only_if_the_old_leader_did(
    cluster, is_old_leader, kept
):
    publish(channel(cluster, "b"), range(10), headers={"context": "x" * 1000})
    if is_old_leader:
        # Release 0.4 sends its checkpoints without this field.
        stream(cluster, "b").checkpoint.full_size_from = BODIES_ONLY
    cluster.advance(1.5)
    kill(cluster, "b")
    set_policy(cluster.administered, "/", "p", "^s$", {"max-length-bytes": 3000}, 0, "streams")
    cluster.advance(2.5)
    assert [stream(cluster, node).storage.count() for node in "ac"] == [kept, kept]


def test_every_node_records_the_streams_feature_in_its_data_directory(cluster):
    for node in "abc":
        cluster.nodes[node].stop()
        assert cluster.nodes[node]._disk.open()[1].features == STREAMS


@pytest.mark.parametrize("queue_type", ["quorum", "stream"])
def test_a_mirror_is_paged_out_under_memory_pressure(cluster, queue_type):
    memory = broker(cluster, "c").memory
    memory.bytes_max = 100_000
    ch = declare(channel(cluster, "b"), {"x-queue-type": queue_type}, name="q")
    for number in range(3):
        publish(ch, [number], 80_000, name="q")
    assert memory.bytes <= memory.bytes_max


def test_stream_delivery_waits_for_all_replicas_despite_an_async_policy(cluster):
    set_policy(cluster.administered, "/", "p", "^s$", {"replication": "async"}, 0, "all")
    reader = Reader(channel(cluster, "b"))
    cluster.advance(0.2)
    cluster.slow_disks = {"c"}
    publish(channel(cluster, "b"), [0])
    cluster.advance(0.5)
    assert reader.numbers() == []
    cluster.slow_disks = set()
    assert reader.numbers() == [0]


@pytest.mark.parametrize("node", "ac")
def test_consumers_continue_through_a_failover_with_consecutive_offsets(cluster, node):
    # Each node divides the messages into segments differently.
    for name, size in zip("abc", (3000, 4000, 5000), strict=True):
        broker(cluster, name).memory.replica_journal_bytes_max = size
    publisher = channel(cluster, "c")
    publish(publisher, range(20))
    shared = channel(cluster, node)
    slow, caught_up = Reader(shared, prefetch=3), Reader(channel(cluster, node))
    waiting, future = Reader(channel(cluster, node), "next"), Reader(channel(cluster, node), 22)
    cluster.nodes["b"].stop()
    publish(publisher, range(20, 25))
    cluster.advance(FAILOVER_S)
    assert slow.drain() == slow.offsets() == list(range(25))
    assert caught_up.numbers() == caught_up.offsets() == list(range(25))
    assert (waiting.numbers(), future.numbers()) == (list(range(20, 25)), [22, 23, 24])


def test_two_consumers_of_one_channel_hold_the_same_offset_through_a_failover(cluster):
    publish(channel(cluster, "c"), range(3))
    first = Reader(channel(cluster, "c"), prefetch=1)
    second = Reader(first.ch, prefetch=1)
    kill(cluster, "b")
    assert sorted(second.drain()) == [0, 0, 1, 1, 2, 2]


@pytest.mark.parametrize("node", "abc")
def test_consumers_continue_through_handovers(cluster, node):
    publisher = channel(cluster, node)
    reader, named = Reader(channel(cluster, node)), Reader(channel(cluster, node), 0, BILLING)
    for number, leader in enumerate("ab"):
        publish(publisher, [number])
        named.drain()
        hand_over(cluster, leader)
    publish(publisher, [2])
    assert reader.offsets() == reader.numbers() == named.numbers() == [0, 1, 2]


@pytest.mark.parametrize("node", "abc")
def test_a_named_consumer_keeps_its_deliveries_through_handovers(cluster, node):
    publish(channel(cluster, "b"), range(8))
    named = Reader(channel(cluster, node), arguments=BILLING, prefetch=3)
    named.ch.ack(2)
    for leader in "aba":
        hand_over(cluster, leader)
    assert named.numbers() == [0, 1, 2, 3]
    named.ch.ack(1)
    assert named.numbers() == [0, 1, 2, 3, 4]
    assert not any(each.redelivered for each in named.messages)
    named.ch.call(Basic.Recover(requeue=True), Basic.RecoverOk)
    assert sorted(named.numbers()[5:]) == [2, 3, 4]
    named.ch.close()
    assert Reader(channel(cluster, "c"), arguments=BILLING).numbers() == [2, 3, 4, 5, 6, 7]


@pytest.mark.parametrize("node", "ca")
def test_an_ack_of_a_delivery_from_before_a_handover_advances_the_stored_offset(cluster, node):
    publish(channel(cluster, "b"), range(3))
    named = Reader(channel(cluster, node), arguments=BILLING)
    hand_over(cluster, "a")
    named.ch.ack(2, multiple=True)
    (bookmark,) = stream(cluster, "a").checkpoint.bookmarks.values()
    assert bookmark.progress.resume_offset() == 2
    named.ch.close()
    assert Reader(channel(cluster, "b"), arguments=BILLING).numbers() == [2]


@pytest.mark.parametrize("node", "ac")
def test_deliveries_from_before_a_handover_time_out(cluster, node):
    publish(channel(cluster, "b"), [0])
    Reader(channel(cluster, node), arguments=BILLING | {"x-consumer-timeout": 3000})
    standby = Reader(channel(cluster, node), arguments=BILLING)
    hand_over(cluster, "a")
    assert standby.numbers() == []
    cluster.advance(3.0)
    assert standby.numbers() == [0]


def test_a_handover_keeps_the_latest_offset_of_a_closed_named_consumer(cluster):
    publish(channel(cluster, "b"), range(3))
    reader = Reader(channel(cluster, "b"), arguments=BILLING)
    reader.ch.ack(2, multiple=True)
    reader.ch.close()
    hand_over(cluster, "a")
    assert Reader(channel(cluster, "c"), arguments=BILLING).numbers() == [2]


@pytest.mark.parametrize("node", "ac")
def test_a_named_consumer_stays_active_and_gets_redeliveries_after_a_failover(cluster, node):
    publish(channel(cluster, "c"), range(4))
    active = Reader(channel(cluster, node), arguments=BILLING)
    standbys = [Reader(channel(cluster, name), arguments=BILLING) for name in "ac"]
    active.receive()
    cluster.late = {(node, "b")}
    active.ch.ack(1)
    # The leader dies before it delivers this message again.
    active.ch.nack(2)
    active.ch.ack(3)
    kill(cluster, "b")
    assert [(int(each.body), each.redelivered) for each in active.receive()] == [
        (number, True) for number in (1, 2, 3)
    ]
    assert [standby.numbers() for standby in standbys] == [[], []]
    active.drain()
    assert stream(cluster, "a").named_offsets()[0].offset == 4


def test_a_new_consumer_name_is_replicated_before_consume_ok(cluster):
    ch = channel(cluster, "b")
    publish(ch, [0])
    ch.qos(1)
    cluster.slow_disks = {"a"}
    ch.send(Basic.Consume(queue="s", arguments=BILLING))
    assert items(ch) == []
    cluster.slow_disks = set()
    ch.expect(Basic.ConsumeOk)
    kill(cluster, "b")
    publish(channel(cluster, "c"), [1])
    assert Reader(channel(cluster, "c"), "next", BILLING).numbers() == [1]


@pytest.mark.parametrize("was_used", [False, True])
def test_a_new_leader_replicates_an_unused_name_before_consume_ok(cluster, was_used):
    if was_used:
        Reader(channel(cluster, "b"), "next", BILLING)
        cluster.advance(1.5)
    else:
        cluster.late = {("b", "c")}
        stream(cluster, "b").set_named_offset("billing", 0)
        cluster.advance(0.01)
    ch = channel(cluster, "a")
    ch.qos(1)
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.until(lambda: queue(cluster, "a", "s").leader == "a")
    cluster.slow_disks = {"c"}
    cluster.until(lambda: queue(cluster, "a", "s").is_replicated_leader())
    ch.send(Basic.Consume(queue="s", arguments=BILLING))
    assert len(items(ch)) == was_used
    cluster.slow_disks = set()
    assert len(items(ch)) == (not was_used)


def test_the_only_in_sync_replica_refuses_a_new_name_but_serves_a_used_one(cluster):
    Reader(channel(cluster, "b"), "next", BILLING).ch.peer.drop()
    publish(channel(cluster, "b"), [0])
    kill(cluster, "a")
    kill(cluster, "c")
    assert Reader(channel(cluster, "b"), "next", BILLING).numbers() == [0]
    consume = Basic.Consume(queue="s", arguments={"x-stream-consumer-name": "new"})
    ch = channel(cluster, "b")
    ch.qos(1)
    assert "only one replica of the stream is in sync" in ch.fails(consume, 406).reply_text
    cluster.nodes["c"].start()
    cluster.advance(FAILOVER_S)
    ch = channel(cluster, "b")
    ch.qos(1)
    ch.call(consume, Basic.ConsumeOk)


def test_a_consumer_on_the_only_in_sync_replica_starts_before_unreplicated_messages(cluster):
    publisher = channel(cluster, "b")
    publish(publisher, [0])
    kill(cluster, "a")
    cluster.late = {("b", "c")}
    publish(publisher, [1])
    kill(cluster, "c")
    reader = Reader(channel(cluster, "b"), "next")
    cluster.nodes["c"].start()
    cluster.advance(FAILOVER_S)
    assert reader.numbers() == [1]


def test_a_connection_reset_skips_no_messages_and_keeps_the_active_consumer(cluster):
    publisher = channel(cluster, "b")
    plain, active = Reader(channel(cluster, "c")), Reader(channel(cluster, "c"), 0, BILLING)
    standby = Reader(channel(cluster, "b"), arguments=BILLING)
    publish(publisher, [0])
    active.drain()
    cluster.cuts = {frozenset("bc")}
    publish(publisher, [1])
    cluster.advance(0.3)
    cluster.cuts = set()
    cluster.advance(2.0)
    assert (plain.numbers(), active.numbers(), standby.numbers()) == ([0, 1], [0, 1], [])


def test_a_transaction_can_acknowledge_a_delivery_of_the_previous_leader(cluster):
    publish(channel(cluster, "c"), [0])
    ch = Reader(channel(cluster, "c")).ch
    ch.call(Tx.Select(), Tx.SelectOk)
    kill(cluster, "b")
    ch.ack(1)
    publish(ch, [1])
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert contents(cluster, "c") == numbered([0, 1])


def leave_uncommitted_message_on_c(cluster):
    """Kill the leader when only the mirror `c` has received message 99, at offset 1."""
    publisher = channel(cluster, "b")
    publish(publisher, [0])
    cluster.advance(1.1)
    cluster.late = {("b", "a")}
    publish(publisher, [99])
    assert cluster.nodes["c"].has_on_disk(b"x-stream-offsetl" + (1).to_bytes(8, "big"))


@pytest.mark.parametrize("is_in_segment", [False, True])
def test_a_mirror_drops_an_uncommitted_message_whose_offset_was_reused(cluster, is_in_segment):
    leave_uncommitted_message_on_c(cluster)
    if is_in_segment:
        stream(cluster, "c").storage.replica().move_to_segments(0)
    kill(cluster, "b")
    publish(channel(cluster, "a"), [1])
    assert contents(cluster, "a") == numbered([0, 1])
    broker(cluster, "c").cluster.is_draining = False
    hand_over(cluster, "c")
    publish(channel(cluster, "a"), [2])
    assert contents(cluster, "a") == numbered([0, 1, 2])


@pytest.mark.parametrize("resent", [[], [1]])
def test_a_new_leader_delivers_inherited_messages_only_once_replicated(cluster, resent):
    reader, publisher = Reader(channel(cluster, "a")), channel(cluster, "b")
    cluster.late = {("b", "c")}
    publish(publisher, [0])
    other = channel(cluster, "c")
    cluster.nodes["b"].stop()
    publish(other, resent)
    cluster.until(lambda: queue(cluster, "c", "s").leader == "a")
    cluster.slow_disks = {"c"}
    cluster.advance(0.8)
    assert queue(cluster, "a", "s").consumers.all
    assert reader.numbers() == []
    cluster.slow_disks = set()
    cluster.advance(0.2)
    assert reader.numbers() == [0, *resent]


@long_after(
    2,
    ("committed", "is_in_segment", "restarts"),
    [([0, 1], False, False), ([0, 1], False, True), ([0, 1], True, True), ([], False, True)],
)
def test_a_new_leader_drops_the_messages_after_an_unfinished_catch_up(
    cluster, committed, is_in_segment, restarts
):
    publisher = channel(cluster, "b")
    publish(publisher, committed)
    cluster.cuts = {frozenset("ab")}
    cluster.run()
    # The leader can never send message 98, because its segment is not written.
    cluster.late = {("b", "c")} if restarts else set()
    cluster.slow_disks = {"b"}
    publish(publisher, [98])
    stream(cluster, "b").storage.replica().move_to_segments(0)
    cluster.cuts = set()
    replica = stream(cluster, "a").storage.replica()
    cluster.until(lambda: replica.missing_until != 0)
    publish(publisher, [99])
    cluster.until(lambda: stream(cluster, "a").storage.count() == len(committed) + 1)
    if is_in_segment:
        replica.move_to_segments(0)
        cluster.advance(0.1)
    cluster.nodes["b"].stop()
    for node in "ac" if restarts else "":
        cluster.nodes[node].stop()
        cluster.nodes[node].start()
    cluster.advance(2 * FAILOVER_S)
    assert queue(cluster, "a", "s").leader == "a"
    publish(channel(cluster, "a"), [2])
    assert contents(cluster, "a") == numbered([*committed, 2])
    broker(cluster, "c").cluster.is_draining = False
    hand_over(cluster, "c")
    assert contents(cluster, "a") == numbered([*committed, 2])


@pytest.mark.long
def test_a_returning_mirror_catches_up_with_retention_and_named_offsets(cluster):
    set_policy(cluster.administered, "/", "p", "^s$", {"max-age": "2s"}, 0, "streams")
    publish(channel(cluster, "b"), range(2))
    cluster.nodes["c"].stop()
    cluster.advance(FAILOVER_S)
    publish(channel(cluster, "b"), range(2, 5))
    stream(cluster, "b").set_named_offset("billing", 5)
    cluster.advance(4.0)
    cluster.nodes["c"].start()
    cluster.advance(FAILOVER_S)
    hand_over(cluster, "c")
    publish(channel(cluster, "a"), [5])
    assert contents(cluster, "a") == [(5, 5)]
    assert [row.offset for row in stream(cluster, "c").named_offsets()] == [5]


def test_a_stream_leader_delivers_only_reserved_offsets_and_reserves_more_when_they_run_out(
    cluster,
):
    stream(cluster, "b").checkpoint.committed_offset = OFFSETS_PER_RESERVATION - 1
    stream(cluster, "b").begin_term()
    reader = Reader(channel(cluster, "b"))
    publish(channel(cluster, "b"), [0, 1])
    assert reader.numbers() == [0]
    cluster.advance(1.5)
    assert reader.offsets() == [OFFSETS_PER_RESERVATION - 1, OFFSETS_PER_RESERVATION]
    assert queue(cluster, "c", "s").placement.offsets.limit > 2 * OFFSETS_PER_RESERVATION


def test_a_forced_takeover_skips_the_stream_offsets_that_other_nodes_may_have_used(cluster):
    publish(channel(cluster, "b"), [0])
    cluster.advance(1.1)
    kill(cluster, "c")
    publish(channel(cluster, "b"), [1])
    assert contents(cluster, "b") == numbered([0, 1])
    kill(cluster, "a", "b")
    cluster.nodes["c"].start()
    cluster.advance(2.0)
    cluster.nodes["c"].node.cluster.election.take_over(cluster.now)
    cluster.advance(2.0)
    set_policy(cluster.administered, "/", "p", "^s$", {"min-in-sync": 1}, 0, "streams")
    cluster.advance(0.2)
    publish(channel(cluster, "c"), [2])
    kept, (offset, number) = contents(cluster, "c")
    assert (kept, number) == ((0, 0), 2)
    assert OFFSETS_PER_RESERVATION < offset < 2**53
    stream(cluster, "c").set_named_offset("billing", 0)
    assert stream(cluster, "c").named_offsets()[0].lag == 2


@pytest.mark.long
def test_no_offset_is_reused_after_all_nodes_were_reverted(cluster):
    publish(channel(cluster, "b"), [0])
    cluster.advance(1.1)
    snapshots = {node: snapshot(cluster, node) for node in "abc"}
    publish(channel(cluster, "b"), [1])
    used = 1
    for _ in range(2):
        power_cut(cluster)
        for node, files in snapshots.items():
            revert(cluster, node, files, is_noticed=True)
        start_in_turn(cluster, "abc")
        publish(channel(cluster, "b"), [2])
        kept, (offset, number) = contents(cluster, "b")
        assert (kept, number, used < offset < 2**53) == ((0, 0), 2, True)
        used = offset
    power_cut(cluster)
    start_in_turn(cluster, "abc")
    publish(channel(cluster, "b"), [3])
    assert contents(cluster, "c") == [(0, 0), *numbered([2, 3], used)]


@pytest.mark.long
def test_one_reverted_node_leaves_no_gap_in_a_running_stream(cluster):
    files = snapshot(cluster, "a")
    publish(channel(cluster, "b"), [0])
    kill(cluster, "a")
    revert(cluster, "a", files, is_noticed=True)
    start_in_turn(cluster, "a")
    kill(cluster, "b")
    publish(channel(cluster, "a"), [1])
    assert contents(cluster, "a") == numbered([0, 1])


def test_the_offset_jump_of_a_forced_recovery_is_not_counted_as_missed(cluster):
    reader = Reader(channel(cluster, "a"))
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a", "s"), "c")
    cluster.advance(3.0)
    publish(channel(cluster, "a"), [0])
    assert reader.offsets() == [OFFSETS_PER_RESERVATION]
    assert stream(cluster, "c").cursors.overtaken_count == 0


def test_a_forced_leader_reissues_uncommitted_messages_at_unused_offsets(cluster):
    leave_uncommitted_message_on_c(cluster)
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a", "s"), "c")
    cluster.late = set()
    cluster.advance(3.0)
    publish(channel(cluster, "a"), [2])
    expected = [(0, 0), *numbered([99, 2], OFFSETS_PER_RESERVATION)]
    assert contents(cluster, "a") == expected
    assert not any("missed" in line for line in cluster.nodes["c"].log_lines)
    hand_over(cluster, "b")
    assert contents(cluster, "a") == expected


def test_no_publish_overtakes_the_messages_that_a_forced_leader_reissues(cluster):
    set_policy(cluster.administered, "/", "p", "^s$", {"min-in-sync": 1}, 0, "streams")
    leave_uncommitted_message_on_c(cluster)
    stream(cluster, "c").storage.replica().move_to_segments(0)
    cluster.late.add(("c", "b"))
    publish(channel(cluster, "c"), [2])
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a", "s"), "c")
    cluster.late = set()
    cluster.advance(3.0)
    assert [number for _, number in contents(cluster, "a")] == [0, 99, 2]


def test_a_publish_to_a_stream_with_a_failed_journal_is_not_counted_as_stored():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    arguments = {"x-queue-type": "stream", "x-initial-cluster-size": 1}
    ch.declare_queue("alone", durable=True, arguments=arguments)
    cluster.nodes["b"].fail_disk()
    ch.publish(key="alone")
    assert queue(cluster, "b", "alone").ledger.entered == 0


def test_stream_readers_skip_the_old_offsets_of_reissued_messages(cluster):
    reader = Reader(channel(cluster, "a"), arguments=BILLING, prefetch=1)
    leave_uncommitted_message_on_c(cluster)
    forced, peeked = stream(cluster, "c"), []
    forced.storage.replica().move_to_segments(0)
    assert [segment.count for segment in forced.storage.segments()] == [2]
    broker(cluster, "a").cluster.placements.force_leader(queue(cluster, "a", "s"), "c")
    cluster.late = set()
    # The peek's disk read will complete in the turn in which the copy is committed.
    cluster.until(lambda: forced._reissue and forced._reissue.reader._piece)
    forced.peek(0, 10, 1000, peeked.extend)
    cluster.advance(3.0)
    reader.drain()
    assert (reader.offsets(), [offset_of(message) for message in peeked]) == (
        [0, 0, OFFSETS_PER_RESERVATION],
        [0, OFFSETS_PER_RESERVATION],
    )


def damage_message_97(cluster):
    """Publish 97 and 98 on the leader `b`, and damage the segment that holds only 97."""
    publisher, storage = channel(cluster, "b"), stream(cluster, "b").storage
    publisher.confirm()
    storage.replica().move_to_segments(0)
    publish(publisher, [97])
    storage.replica().move_to_segments(0)
    publish(publisher, [98])
    cluster.nodes["b"]._disk.segments[storage.segments()[-1].name][-1] ^= 1
    return publisher


def test_damage_found_during_a_catch_up_fails_the_stream_over_to_a_mirror(cluster):
    publish(channel(cluster, "b"), [0])
    cluster.cuts = {frozenset("ab")}
    publisher = damage_message_97(cluster)
    cluster.cuts = set()
    cluster.advance(FAILOVER_S)
    publisher.expect_confirms(2)
    assert queue(cluster, "a", "s").leader != "b"
    assert contents(cluster, "a") == numbered([0, 97, 98])
    hand_over(cluster, "b")
    assert contents(cluster, "a") == numbered([0, 97, 98])


def test_a_mirror_keeps_the_stream_messages_that_follow_one_its_leader_cannot_read(cluster):
    set_policy(cluster.administered, "/", "p", "^s$", {"min-in-sync": 1}, 0, "streams")
    publish(channel(cluster, "b"), [0])
    kill(cluster, "a", "c")
    damage_message_97(cluster).expect_confirms(2)
    cluster.nodes["a"].start()
    cluster.advance(FAILOVER_S)
    assert any("has unreadable messages" in line for line in cluster.nodes["b"].log_lines)
    kill(cluster, "b")
    publish(channel(cluster, "a"), [2])
    assert contents(cluster, "a") == [(0, 0), (2, 98), (3, 2)]


@pytest.mark.long
def test_all_replicas_write_a_busy_stream_directly_and_a_mirror_catches_up_from_it(cluster):
    for name in "abc":
        write_directly(broker(cluster, name).memory, 1000)
    publisher = channel(cluster, "a")
    reader = Reader(channel(cluster, "a"))
    for first in range(0, 120, 4):
        if first == 40:
            assert not any(stream(cluster, name).storage.entries() for name in "abc")
            cluster.nodes["c"].stop()
        if first == 80:
            cluster.nodes["c"].start()
            write_directly(broker(cluster, "c").memory, 1000)
        publish(publisher, range(first, first + 4), 1000)
        cluster.advance(0.1 if first < 40 else 0.4)
    cluster.advance(2.0)
    hand_over(cluster, "c")
    assert reader.numbers() == list(range(120))
    assert contents(cluster, "c") == numbered(range(120))
