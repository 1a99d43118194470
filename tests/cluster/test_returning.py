"""After a node or the controller fails, clients reconnect to another node and continue at once."""

import pytest
from pamqp import commands
from pamqp.commands import Basic

from amqbroker.cluster.definitions.log import (
    Change,
    DefinitionLog,
    Definitions,
    LogEntry,
    Version,
    pack_changes,
)
from amqbroker.queues.statistics import reasons
from tests.support.cluster.access import broker, channel, queue
from tests.support.messages import PERSISTENT

KINDS = ({"exclusive": True}, {"auto_delete": True}, {})
QUORUM = {"x-queue-type": "quorum"}


def mirrored(cluster, leader):
    """Declare a quorum queue that `leader` leads."""
    channel(cluster, leader).declare_queue("q", durable=True, arguments=QUORUM)
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == leader


def publish(cluster, node, *bodies):
    ch = channel(cluster, node)
    ch.confirm()
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)
    ch.expect_confirms(len(bodies))


def test_acks_are_applied_after_a_controller_failover(cluster):
    mirrored(cluster, "b")
    publish(cluster, "b", *[b"%d" % number for number in range(6)])
    ch = channel(cluster, "c")
    ch.qos(2)
    ch.consume("q")
    first, second = ch.expect_delivery(b"0"), ch.expect_delivery(b"1")
    cluster.nodes["a"].stop()
    cluster.advance(2.0)
    ch.ack(first.method.delivery_tag)
    ch.ack(second.method.delivery_tag)
    for number in range(2, 6):
        ch.ack(ch.expect_delivery(b"%d" % number).method.delivery_tag)
    cluster.advance(1.0)
    assert queue(cluster, "b").unacked_count == 0


@pytest.mark.parametrize("is_back", [False, True])
def test_an_ack_that_a_failed_leader_missed_is_applied_by_the_new_leader(cluster, is_back):
    mirrored(cluster, "b")
    publish(cluster, "b", b"1")
    ch = channel(cluster, "c")
    ch.consume("q")
    tag = ch.expect_delivery(b"1").method.delivery_tag
    cluster.is_busy = True
    ch.ack(tag)
    cluster.nodes["c"].turn()
    cluster.nodes["b"].stop()
    if is_back:
        cluster.nodes["b"].start()
    cluster.is_busy = False
    cluster.advance(5.0)
    assert queue(cluster, "a").leader != "b"
    assert ch.peer.waiting() == []
    ch.peer.drop()
    assert channel(cluster, "a").get_bodies("q") == []


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("victim", "ab")
def test_a_transient_queue_of_a_failed_node_can_be_redeclared_at_once(cluster, kind, victim):
    channel(cluster, victim).declare_queue("reply", **kind)
    cluster.nodes[victim].stop()
    ch = channel(cluster, "c")
    ch.send(commands.Queue.Declare(queue="reply", **kind))
    cluster.advance(1.0)
    assert ch.expect(commands.Queue.DeclareOk).queue == "reply"
    assert queue(cluster, "c", "reply").leader == "c"


def test_transient_queue_of_a_dead_node_is_not_found(cluster):
    channel(cluster, "a").declare_queue("reply")
    cluster.nodes["a"].stop()
    ch = channel(cluster, "c")
    ch.send(Basic.Consume(queue="reply"))
    cluster.advance(1.0)
    ch.expect_channel_close(404, "NOT_FOUND - no queue 'reply' in vhost '/'")


@pytest.mark.parametrize("dial_s", [0.0, 0.15])
def test_a_quick_controller_restart_keeps_other_nodes_transient_definitions(cluster, dial_s):
    cluster.dial_s = dial_s
    ch = channel(cluster, "c")
    ch.declare_exchange("x", "fanout")
    ch.declare_queue("reply", exclusive=True)
    ch.bind("reply", "x")
    ch.consume("reply")
    mine = channel(cluster, "a")
    mine.declare_queue("old")
    cluster.nodes["a"].stop()
    cluster.nodes["a"].start()
    cluster.advance(5.0)
    assert set(cluster.register.members) == set("abc")
    for name in "abc":
        assert list(broker(cluster, name).vhosts["/"].queues) == ["reply"]
    ch.publish(b"1", exchange="x")
    ch.expect_delivery(b"1")


def test_a_new_controller_delays_declare_ok_until_the_queue_is_committed(cluster):
    """The old controller sent the declaration to both other nodes, but one has not stored it."""
    cluster.slow_disks = {"c"}
    ch = channel(cluster, "b")
    ch.send(commands.Queue.Declare(queue="new", durable=True))
    cluster.run()
    cluster.nodes["a"].stop()
    cluster.advance(1.0)
    assert "new" in broker(cluster, "b").vhosts["/"].queues
    assert ch.peer.waiting() == []
    cluster.slow_disks = set()
    cluster.advance(0.5)
    ch.expect(commands.Queue.DeclareOk)


def test_a_restarted_controller_replies_only_once_it_has_all_definitions(cluster):
    ch = channel(cluster, "c")
    ch.declare_exchange("x", "fanout")
    ch.declare_queue("q")
    cluster.nodes["a"].stop()
    cluster.nodes["a"].start()
    cluster.run()
    ch.send(commands.Queue.Bind(queue="q", exchange="x"))
    cluster.advance(3.0)
    ch.expect(commands.Queue.BindOk)


def test_pending_transient_changes_are_dropped_on_restart():
    changes = [Change(b"kept", b"1", False), Change(b"gone", b"1", True)]
    records = {}
    kept = DefinitionLog(Records(records), Version(1, 1), [])
    kept._needs_snapshot = False
    kept.append(Version(1, 1), LogEntry(Version(1, 2), pack_changes(changes), False))
    [pending] = DefinitionLog.recover(Records({}), records).pending_entries
    assert pending.changes == pack_changes(changes[:1])


class Records(Definitions):
    """Stores a node's local records in a dictionary."""

    def __init__(self, records):
        self._records = records

    def write_local_record(self, name, value, can_wait=False):
        self._records[name] = value
        return 1

    def on_pending(self, changes, is_whole):
        pass


@pytest.mark.long
def test_a_segment_with_index_gaps_survives_role_changes(cluster):
    """The node writes the segment as the leader, restarts as a mirror, and then leads again."""
    mirrored(cluster, "b")
    publish(cluster, "b", *(b"%d" % number for number in range(6)))
    ch = channel(cluster, "b")
    messages = [ch.must_get("q") for _ in range(6)]
    for message in messages[1:5]:
        ch.ack(message.tag)
    cluster.advance(1.0)
    cluster.nodes["b"].stop()
    cluster.advance(8.0)
    leader = queue(cluster, "a").leader
    line = queue(cluster, leader).line
    line.memory.spill(line, 0)
    cluster.advance(1.0)
    assert len(line.log.backlog.segments) == 1
    cluster.nodes["b"].start()
    cluster.advance(8.0)
    cluster.nodes[leader].stop()
    cluster.advance(8.0)
    cluster.nodes[leader].start()
    cluster.advance(8.0)
    for name in "abc":
        if name != leader:
            cluster.nodes[name].stop()
            cluster.advance(8.0)
    assert channel(cluster, leader).get_bodies("q") == [b"0", b"5"]


def test_a_segment_never_spans_a_message_that_is_still_in_the_journal(cluster):
    """Recovery treats every index that is missing from a segment's range as settled."""
    mirrored(cluster, "b")
    publish(cluster, "b", *(b"%d" % number for number in range(4)))
    line = queue(cluster, "b").line
    first, second, third, fourth = line.ready.entries()
    assert line._segment_run_length([first, second, fourth]) == 2
    line.settle(third, reasons.ACKNOWLEDGED)
    assert line._segment_run_length([first, second, fourth]) == 3
