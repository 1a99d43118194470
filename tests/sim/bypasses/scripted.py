"""Short scripted runs with a late mirror. Each loses a message if one rule of the bypass is broken.

Unless a run says otherwise, `a` is the controller, `b` leads, and `c` is late. Of two possible
successors, the controller prefers `c` to `d`.
"""

from pamqp.commands import Basic, Queue

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.replication.bypass import SWEEP_INTERVAL_S
from amqbroker.cluster.replication.replica_states import DAMAGED
from amqbroker.management.policies import set_policy
from amqbroker.server.cluster.probe import NodeReport, Probe
from amqbroker.server.cluster.renewal import newest_bypasses
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.disk_faults import HEAL_S, contents, revert, snapshot
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import in_sync
from tests.support.messages import PERSISTENT
from tests.support.node import items

LOST = "confirmed and lost"


class Cluster(MemoryCluster):
    """A queue with three replicas, and a publisher on its leader. No demotion ends a lag."""

    demotes_lagging_nodes = True

    def __init__(self, replicas="bcd", names="abcd"):
        super().__init__(names)
        self.front.is_draining = self.front.node.broker.cluster.is_draining = False
        self.leader, self.confirmed, self._count = replicas[0], [], 0
        nodes = {"ha-mode": "nodes", "ha-params": [f"node-{name}" for name in replicas]}
        set_policy(self.administered, "/", "replicas", "^q$", nodes)
        self.advance(0.2)
        self.publisher = channel(self, self.leader)
        self.publisher.declare_queue("q", durable=True)
        self.publisher.confirm()
        self.advance(1.0)
        assert (queue(self, "a").leader, in_sync(self)) == (self.leader, "".join(sorted(replicas)))

    def before_turn(self, node):
        for name in self.nodes:
            node.node.broker.cluster.laggards._record_of(name).excused_at = self.now

    def publish(self, seconds=0.15):
        """Publish a message, and return whether it is confirmed in this time."""
        self.publisher.publish(b"message %d" % self._count, key="q", properties=PERSISTENT)
        self._count += 1
        self.wait(seconds)
        return self._count - 1 in self.confirmed

    def wait(self, seconds):
        self.advance(seconds)
        for frame in items(self.publisher):
            if isinstance(frame, Basic.Ack):
                first = 0 if frame.multiple else frame.delivery_tag - 1
                self.confirmed += range(first, frame.delivery_tag)

    def bypass(self, mirror="c"):
        """Delay the leader's packets to a mirror, and confirm a message without it."""
        self.late.add((self.leader, mirror))
        assert self.publish(), "the confirm waits for the late mirror"

    def kill(self, names):
        for name in names:
            self.nodes[name].stop()

    def restart_node(self, name):
        self.kill(name)
        self.nodes[name].start()

    def check(self):
        """End all faults, start the stopped nodes one by one, and read the queue."""
        self.late, self.cuts, self.without_register = set(), set(), set()
        self.advance(HEAL_S)
        for node in self.nodes.values():
            if not node.is_up:
                node.start()
                self.advance(HEAL_S)
        assert set(self.confirmed) <= set(contents(self, "a")), LOST
        self.advance(2 * SWEEP_INTERVAL_S)
        assert not self.register.bypasses, "an entry stays"


# Rule 1: record first.


def no_confirm_precedes_the_entry(_seed=0):
    cluster = Cluster()
    cluster.without_register, cluster.late = {"b"}, {("b", "c")}
    cluster.publish()
    cluster.kill("b")
    cluster.check()


# Rule 2: a bypassed mirror does not succeed.


def a_bypassed_mirror_does_not_lead(_seed=0):
    cluster = Cluster()
    cluster.bypass()
    cluster.kill("b")
    cluster.check()


def the_controller_waits_for_the_register_of_a_restarted_leader(_seed=0):
    cluster = Cluster()
    cluster.without_register = {"a", "c"}
    cluster.late = {("b", "a"), ("d", "a"), ("d", "c")}
    cluster.bypass()
    cluster.without_register.add("b")
    cluster.late -= {("b", "a")}
    cluster.restart_node("b")
    cluster.advance(0.5)
    cluster.check()


# Rule 3: repay, then erase.


def the_entry_stays_until_the_mirror_has_caught_up(_seed=0):
    cluster = Cluster()
    cluster.bypass()
    broker(cluster, "b").cluster.laggards.is_enabled = False
    cluster.advance(0.3)
    cluster.kill("b")
    cluster.check()


def an_entry_whose_erasure_is_unanswered_is_not_used(_seed=0):
    cluster = Cluster()
    cluster.bypass()
    cluster.late, cluster.without_register = set(), {"b"}
    election = broker(cluster, "b").cluster.nodes.election
    assert cluster.publish(0.0)
    cluster.until(lambda: election.proposal is not None)
    erasure, cluster.late = election.proposal, {("b", "c")}
    cluster.publish()
    cluster.kill("b")
    cluster.register = erasure
    cluster.check()


def a_deletion_that_may_be_undone_ends_no_debt(_seed=0):
    """The controller leads the queue."""
    cluster = Cluster("acd")
    cluster.bypass()
    cluster.late |= {("a", "b"), ("a", "d")}
    channel(cluster, "a").send(Queue.Delete(queue="q"))
    cluster.advance(0.3)
    cluster.kill("a")
    cluster.check()


# Rule 4: only the leader shrinks an in-sync set below three.


def a_bypassed_mirror_does_not_become_the_only_one(_seed=0):
    cluster = Cluster()
    cluster.bypass()
    cluster.kill("d")
    cluster.advance(0.6)
    cluster.kill("b")
    cluster.check()


def a_leaving_mirror_does_not_count_as_the_second_disk(_seed=0):
    """Node `d` is removed, but still follows the leader, whose proposal to drop it is in flight."""
    cluster = Cluster()
    led = queue(cluster, "b").replicator
    cluster.cuts, cluster.without_register = {frozenset("ad")}, {"d"}
    cluster.until(lambda: "d" not in cluster.register.members)
    cluster.late = {("b", "a")}
    cluster.until(lambda: led._leaving_nodes)
    cluster.late.add(("b", "c"))
    cluster.publish()
    cluster.late.remove(("b", "a"))
    cluster.advance(0.3)
    cluster.kill("b")
    cluster.check()


def a_bypassed_mirror_does_not_become_eligible(_seed=0):
    """Both mirrors die, and then the leader's disk loses the message."""
    cluster = Cluster()
    files = snapshot(cluster, "b")
    cluster.bypass()
    cluster.kill("cd")
    cluster.advance(1.0)
    assert in_sync(cluster) == "b"
    cluster.kill("b")
    revert(cluster, "b", files)
    cluster.check()


# Rule 5: no bypass begins once a successor may be chosen.


def a_damaged_leader_begins_no_bypass(_seed=0):
    """The controller chooses `c` while the leader's entry is in flight."""
    cluster = Cluster()
    cluster.without_register, cluster.late = {"b"}, {("b", "c"), ("a", "d")}
    cluster.publish()
    broker(cluster, "b").cluster.repairs._doubt(queue(cluster, "b"), DAMAGED)
    cluster.advance(0.15)
    cluster.without_register = set()
    cluster.wait(0.15)
    cluster.check()


# Rule 6: an entry outlives its leader.


def the_entry_of_a_dead_leader_stays(_seed=0):
    """The late mirror has missed its entry, and so does not doubt its own replica."""
    cluster = Cluster()
    cluster.without_register, cluster.late = {"c"}, {("a", "c"), ("d", "c")}
    cluster.bypass()
    cluster.kill("bd")
    cluster.advance(FAILURE_TIMEOUT_S + 2 * SWEEP_INTERVAL_S)
    broker(cluster, "a").cluster.placements.nodes_changed()
    cluster.check()


# Faults of ZooKeeper.


def a_lost_register_is_renewed_with_the_newest_entries(_seed=0):
    """The late mirror `a` has missed its entry. The other two nodes restart without a register."""
    cluster = Cluster("bac", "abc")
    cluster.without_register, cluster.late = {"a"}, {("c", "a")}
    cluster.bypass("a")
    copies = {name: broker(cluster, name).cluster.nodes.election.register for name in "abc"}
    cluster.kill("bc")
    cluster.register = None
    own, *others = (
        NodeReport("c1", False, False, (1, 1), {}, each.write_count, _entries_of(each))
        for each in copies.values()
    )
    found = {Member(str(n), "", "", n): Probe(report=each) for n, each in enumerate(others)}
    election = broker(cluster, "a").cluster.nodes.election
    election.restore_register(cluster.now, newest_bypasses(own, found))
    cluster.check()


def _entries_of(register):
    return [[*run, mirror] for run, mirror in register.bypasses.items()]


def a_controller_that_missed_a_reverted_entry_does_not_lead(_seed=0):
    """The late mirror is the controller. Node `c` distrusts ZooKeeper, as it has seen the entry."""
    cluster = Cluster("bac", "abc")
    before = cluster.register
    cluster.without_register, cluster.cuts = {"a"}, {frozenset("ac")}
    cluster.bypass("a")
    cluster.kill("b")
    cluster.register, cluster.without_register = before, {"c"}
    cluster.until(lambda: "b" not in cluster.register.members)
    cluster.cuts = set()
    cluster.advance(HEAL_S)
    assert queue(cluster, "a").leader != "a", LOST


# Horizons and comparisons.


def a_bypassed_mirror_that_must_lead_marks_what_was_delivered(_seed=0):
    cluster = Cluster()
    for _ in range(1500):
        cluster.publisher.publish(b"backlog", key="q", properties=PERSISTENT)
    cluster.advance(0.5)
    cluster.bypass()
    consumer = channel(cluster, "b")
    consumer.consume("q")
    cluster.advance(0.5)
    assert len(items(consumer)) == 1501, "deliveries wait for the late mirror"
    cluster.kill("bd")
    cluster.advance(1.0)
    assert cluster.administered.cluster.placements.force_lead_leaderless_queues("c") == 1
    cluster.advance(1.0)
    consumer = channel(cluster, "c")
    consumer.consume("q")
    cluster.advance(0.5)
    assert [each.redelivered for each in items(consumer)] == [True] * 1500, "delivered unmarked"


def a_compared_replica_follows_no_removed_leader(_seed=0):
    """No mirror is bypassed. Both restart, and the disk of `c` loses a message that `d` is about to
    receive. The controller then compares their reports, in which neither has it.
    """
    cluster = Cluster()
    broker(cluster, "b").cluster.laggards.is_enabled = False
    led, files = queue(cluster, "b").replicator, snapshot(cluster, "c")
    cluster.late = {("b", "d")}
    cluster.restart_node("d")
    cluster.advance(0.4)
    cluster.late = set()
    cluster.until(lambda: "d" in led.mirrors)
    cluster.late = {("b", "d")}
    assert not cluster.publish()
    cluster.without_register = {"b"}
    cluster.cuts, cluster.refuses = {frozenset("ab"), frozenset("bc")}, True
    cluster.kill("c")
    revert(cluster, "c", files)
    cluster.nodes["c"].start()
    planner = cluster.administered.cluster.placements
    cluster.late.add(("a", "d"))
    cluster.until(lambda: planner.latest_placement(queue(cluster, "a")).leader == "c")
    cluster.late.remove(("b", "d"))
    cluster.wait(0.1)
    cluster.check()
