"""Scripted runs, for sequences of events that random runs produce too rarely."""

from pamqp import commands

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import QUORUM, bodies, declared, in_sync
from tests.support.messages import PERSISTENT


def mirrored(nodes):
    """Return a cluster with controller `a`, and a queue on `nodes` that `b` leads."""
    cluster = MemoryCluster("abcd", front="d")
    names = [f"node-{node}" for node in nodes]
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "nodes", "ha-params": names})
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(3.0)
    assert queue(cluster, "a").leader == "b"
    assert "".join(sorted(queue(cluster, "a").placement.in_sync)) == nodes
    return cluster


def publish(ch, *messages):
    for body in messages:
        ch.publish(body, key="q", properties=PERSISTENT)


def a_new_leader_starts_between_two_publishes(_seed=0):
    """Node `c` learns that it is the new leader after it has ignored the first of two publishes."""
    cluster = mirrored("bc")
    ch = channel(cluster, "d")
    ch.confirm()
    cluster.nodes["b"].stop()
    cluster.until(
        lambda: (
            queue(cluster, "c").id in broker(cluster, "c").cluster.mirrored_queues._pending_terms
        )
    )
    cluster.late = {("a", "c"), ("c", "d")}
    cluster.until(lambda: queue(cluster, "d").leader == "c")
    publish(ch, b"1")
    cluster.late = {("c", "d")}
    cluster.run()
    assert queue(cluster, "c").leader == "c"
    publish(ch, b"2")
    cluster.late = set()
    cluster.advance(5.0)
    ch.expect_confirms(2)
    assert ch.get_bodies("q") == [b"1", b"2"], "confirmed and lost"


def a_deposed_leader_keeps_replicating(_seed=0):
    """The deposed leader `b` does not know of its successor, and reconnects to a former mirror."""
    cluster = mirrored("bcd")
    ch = channel(cluster, "a")
    ch.confirm()
    cluster.cuts = {frozenset("ab"), frozenset("bc"), frozenset("bd")}
    cluster.without_register = {"b"}
    cluster.until(lambda: queue(cluster, "a").leader == "c")
    publish(ch, b"1")
    ch.expect_confirms(1)
    cluster.cuts.remove(frozenset("bd"))
    cluster.advance(1.0)
    cluster.nodes["c"].stop()
    cluster.advance(10.0)
    assert ch.get_bodies("q") == [b"1"], "confirmed and lost"


def a_leader_dies_before_it_learns_the_in_sync_set(_seed=0):
    """The controller records that mirror `c` is in sync, as the leader `b` proposed.

    Before `b` learns of that, it accepts one more message and dies.
    """
    cluster = mirrored("b")
    names = ["node-b", "node-c"]
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "nodes", "ha-params": names})
    ch = channel(cluster, "d")
    ch.confirm()
    led = broker(cluster, "b").cluster.queue_leaders.queues
    cluster.until(lambda: any("c" in lead.mirrors for lead in led.values()))
    cluster.until(lambda: broker(cluster, "b").cluster.cluster.commits.log.pending_entries)
    cluster.late = {("a", "b"), ("b", "c")}
    cluster.until(lambda: sorted(queue(cluster, "a").placement.in_sync) == ["b", "c"])
    publish(ch, b"1")
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(5.0)
    ch.expect_confirms(1)
    assert ch.get_bodies("q") == [b"1"], "confirmed and lost"


def a_leader_dies_while_its_mirror_catches_up(_seed=0):
    """`c` has returned and follows `b`, but has not received the message that it missed."""
    cluster = mirrored("bc")
    cluster.nodes["c"].stop()
    cluster.advance(2.0)
    ch = channel(cluster, "d")
    ch.confirm()
    publish(ch, b"1")
    ch.expect_confirms(1)
    cluster.nodes["c"].start()
    led = broker(cluster, "b").cluster.queue_leaders.queues
    cluster.until(lambda: any("c" in lead.mirrors for lead in led.values()))
    cluster.late = {("b", "c")}
    cluster.advance(1.0)
    cluster.nodes["b"].stop()
    cluster.late = set()
    cluster.advance(3.0)
    cluster.nodes["b"].start()
    cluster.advance(5.0)
    assert ch.get_bodies("q") == [b"1"], "confirmed and lost"


def the_controller_dies_while_a_node_returns(_seed=0):
    """Node `b` has reconnected to the controller `a`, but has not caught up on definitions yet."""
    cluster = MemoryCluster("ab", front="b")
    cluster.nodes["b"].stop()
    cluster.advance(2.0)
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.nodes["b"].start()
    neighbours = cluster.nodes["a"].node.cluster.election.neighbours
    cluster.until(lambda: "b" in neighbours and neighbours["b"].is_connected)
    cluster.late = {("a", "b")}
    cluster.advance(1.5)
    cluster.nodes["a"].stop()
    cluster.late = set()
    cluster.advance(5.0)
    cluster.nodes["a"].start()
    cluster.advance(5.0)
    assert channel(cluster, "a").queue_exists("q"), "declared and lost"


def an_old_leader_returns_to_a_node_that_took_over(_seed=0):
    """Node `c` is forced to take over without a message that only `b` has, and then `b` returns."""
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all", "min-in-sync": 1})
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    ch.confirm()
    ch.publish(b"1", key="q", properties=PERSISTENT)
    ch.expect_confirms(1)
    cluster.nodes["c"].stop()
    cluster.advance(4.0)
    cluster.nodes["a"].stop()
    cluster.advance(4.0)
    ch.publish(b"given up", key="q", properties=PERSISTENT)
    ch.expect_confirms(2, first=2)
    cluster.nodes["b"].stop()
    cluster.nodes["c"].start()
    cluster.advance(2.0)
    cluster.nodes["c"].node.cluster.election.take_over(cluster.now)
    cluster.advance(1.0)
    other = channel(cluster, "c")
    other.confirm()
    other.publish(b"2", key="q", properties=PERSISTENT)
    other.expect_confirms(1)
    cluster.nodes["b"].start()
    cluster.advance(5.0)
    assert in_sync(cluster, "b") == in_sync(cluster, "c") == "bc"
    other.publish(b"3", key="q", properties=PERSISTENT)
    other.expect_confirms(2, first=2)
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert channel(cluster, "b").get_bodies("q") == [b"1", b"2", b"3"]


def the_controller_dies_while_a_queue_is_deleted(_seed=0):
    """The old controller received the deletion request, and the new one did not."""
    cluster = MemoryCluster(front="a")
    ch = declared(cluster, "c")
    other = channel(cluster, "c")
    channel(cluster, "b").declare_queue("on-b", durable=True)
    cluster.hung.add("a")
    ch.send(commands.Queue.Delete(queue="q"))
    # The new controller acknowledges this packet without having seen the deletion.
    other.publish(b"m", key="on-b")
    cluster.advance(8.0)
    assert ch.expect(commands.Queue.DeleteOk)
    assert not other.queue_exists("q")
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    cluster.hung.clear()
    cluster.advance(3.0)
    assert queue(cluster, "b").id == queue(cluster, "c").id
    ch.send(commands.Queue.Delete(queue="q"))
    assert ch.expect(commands.Queue.DeleteOk)
    cluster.advance(3.0)
    assert not any("q" in broker(cluster, node).vhosts["/"].queues for node in "abc")


def a_queue_is_deleted_during_a_leader_change(_seed=0):
    """The new placement is proposed before the deletion, and committed after it."""
    cluster = MemoryCluster(front="c")
    ch = declared(cluster, "a")
    other = channel(cluster, "a")
    placements = broker(cluster, "a").cluster.placements
    cluster.late = {("a", "c")}
    placements.force_leader(queue(cluster, "a"), "a")
    ch.send(commands.Queue.Delete(queue="q"))
    cluster.run()
    other.send(commands.Queue.Declare(queue="q", durable=True, arguments=QUORUM))
    new = queue(cluster, "a").id
    cluster.late = set()
    cluster.advance(1.0)
    assert ch.expect(commands.Queue.DeleteOk)
    assert other.expect(commands.Queue.DeclareOk)
    assert {queue(cluster, node).id for node in "abc"} == {new}


def a_leader_dies_while_a_mirror_gets_messages_that_were_in_flight(_seed=0):
    """Mirror `c` gets a message in a catch-up that the leader's death interrupts.

    The publisher's node then resends the message.
    """
    cluster = mirrored("bc")
    ch = channel(cluster, "a")
    cluster.late = {("b", "c")}
    publish(ch, b"1")
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    assert (bodies(cluster, "b"), bodies(cluster, "c")) == ([b"1"], [])
    cluster.late, cluster.cuts, cluster.slow_disks = set(), set(), {"c"}
    cluster.advance(0.3)
    assert bodies(cluster, "c") == [b"1"]
    cluster.nodes["b"].stop()
    cluster.slow_disks = set()
    cluster.advance(5.0)
    assert ch.get_bodies("q") == [b"1"], "duplicated"


def has_received(ch, kind):
    return any(isinstance(item, kind) for _, item in ch.peer.waiting())


def a_leader_loses_its_mirror_in_the_turn_of_a_publish(_seed=0):
    """Leader `b` reads a publish, and notices in the same turn that it is cut off."""
    cluster = mirrored("bc")
    ch = channel(cluster, "b")
    ch.confirm()
    cluster.is_busy = True
    publish(ch, b"1")
    cluster.nodes["b"].hear_clients()
    cluster.cuts = {frozenset("ab"), frozenset("bc"), frozenset("bd")}
    cluster.is_busy = False
    cluster.advance(0.5)
    is_confirmed = has_received(ch, commands.Basic.Ack)
    cluster.nodes["b"].stop()
    cluster.advance(10.0)
    found = channel(cluster, "a").get_bodies("q")
    assert found == [b"1"] or not is_confirmed, "confirmed and lost"


def a_controller_is_deposed_during_a_declaration(_seed=0):
    """Controller `a` reads a declaration just before a freeze, or after it but before the register.

    A controller that has just woken makes no change, so only the first leaves one uncommitted.
    """
    for is_read_before in True, False:
        cluster = MemoryCluster()
        ch = channel(cluster, "a")
        declaration = commands.Queue.Declare(queue="q", durable=True)
        if is_read_before:
            cluster.late = {("a", "b"), ("a", "c")}
            ch.send(declaration)
        cluster.hung = {"a"}
        cluster.advance(6.0)
        if not is_read_before:
            ch.peer.send(ch.number, declaration)
        cluster.late = set()
        cluster.wake()
        cluster.advance(6.0)
        is_declared = has_received(ch, commands.Queue.DeclareOk)
        assert channel(cluster, "b").queue_exists("q") or not is_declared, "declared and gone"


# Each break (breaks.py), with the scripted run that detects it.
SCRIPTED = {
    "leader-counts-late": a_leader_dies_before_it_learns_the_in_sync_set,
    "leader-adds-behind": a_leader_dies_while_its_mirror_catches_up,
    "controller-adds-behind": the_controller_dies_while_a_node_returns,
    "stale-stream": a_deposed_leader_keeps_replicating,
    "terms-again": an_old_leader_returns_to_a_node_that_took_over,
    "any-answer": the_controller_dies_while_a_queue_is_deleted,
    "plan-outlives": a_queue_is_deleted_during_a_leader_change,
    "take-gaps": a_new_leader_starts_between_two_publishes,
    "forget-recent-origins": a_leader_dies_while_a_mirror_gets_messages_that_were_in_flight,
    "lose-a-turn": a_leader_loses_its_mirror_in_the_turn_of_a_publish,
    "promise-uncommitted": a_controller_is_deposed_during_a_declaration,
}
