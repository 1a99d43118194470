"""Nothing irreversible happens to a silent node's clients and queues before the deadline."""

import pytest
from pamqp.commands import Basic, Queue, Tx

from amqbroker.cluster.clients.parked import GRACE_S
from amqbroker.cluster.membership.absences import CANCEL_AFTER_S
from amqbroker.cluster.membership.election import CUT_OFF_MIN_S, FAILURE_TIMEOUT_S
from amqbroker.management.parameters import set_parameter
from amqbroker.management.policies import set_policy
from amqbroker.queues.replication.consumer_records import PREFIX
from amqbroker.queues.stored_state import state_names
from tests.support.cases import long_after
from tests.support.cluster.absences import (
    DEADLINE_S,
    TIMEOUT_S,
    declare_dead,
    pause,
    seen,
    set_timeout,
    wake,
)
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT

QUORUM = {"x-queue-type": "quorum"}
# The leader and the arguments of a queue whose worker is on b.
HOMES = {"classic": ("a", {}), "quorum": ("a", QUORUM), "quorum led by b": ("b", QUORUM)}


def declare(cluster, home, arguments=None, name="q"):
    ch = channel(cluster, home)
    ch.declare_queue(name, durable=True, arguments=arguments)
    cluster.advance(0.3)
    assert queue(cluster, home, name).leader == home
    return ch


def confirming(cluster, node="c"):
    ch = channel(cluster, node)
    ch.confirm()
    return ch


def send(cluster, *bodies):
    publisher = channel(cluster, "c")
    for body in bodies:
        publisher.publish(body, key="q", properties=PERSISTENT)
    cluster.advance(0.2)


def hold_job(cluster, kind, **options):
    """Return a worker on b that holds one job, and the job's delivery tag."""
    declare(cluster, *HOMES[kind])
    worker = channel(cluster, "b")
    worker.qos(1)
    worker.consume("q", **options)
    send(cluster, b"job")
    return worker, worker.expect_delivery().tag


def consuming(cluster, node="c"):
    ch = channel(cluster, node)
    ch.consume("q")
    return ch


# The deadline.


@pytest.mark.parametrize("kind", HOMES)
@pytest.mark.parametrize("acks_in_pause", [False, True])
def test_a_worker_keeps_its_job_while_its_node_is_paused(cluster, kind, acks_in_pause):
    worker, tag = hold_job(cluster, kind)
    colleague = consuming(cluster)
    pause(cluster)
    if acks_in_pause:
        worker.ack(tag)
    wake(cluster)
    if not acks_in_pause:
        worker.ack(tag)
    worker.close()
    cluster.advance(0.3)
    assert seen(colleague) == []


@long_after(1, "returns", [True, False])
def test_a_durable_queues_consumer_waits_a_minute_whatever_the_deadline(cluster, returns):
    set_timeout(cluster.administered, 0)
    declare(cluster, "b")
    worker = consuming(cluster)
    pause(cluster, seconds=8.0 if returns else CANCEL_AFTER_S)
    assert seen(worker) == []
    wake(cluster) if returns else cluster.advance(FAILURE_TIMEOUT_S + 1.0)
    send(cluster, b"job")
    assert seen(worker) == [b"job" if returns else Basic.Cancel]


@pytest.mark.parametrize("order", ["bc", "cb"])
def test_workers_keep_their_jobs_if_their_nodes_and_the_leader_are_silent_together(cluster, order):
    first, tag = hold_job(cluster, "quorum led by b")
    second = consuming(cluster, "c")
    send(cluster, b"other")
    second_tag = second.expect_delivery().tag
    colleague = consuming(cluster, "a")
    pause(cluster, "bc", 8.0)
    assert queue(cluster, "a").leader == "a"
    for node in order:
        cluster.hung.remove(node)
        cluster.advance(1.5)
    first.ack(tag)
    second.ack(second_tag)
    cluster.advance(0.5)
    assert [seen(each) for each in (first, second, colleague)] == [[], [], []]
    assert queue(cluster, "a").unacked_count == 0


def test_a_deposed_leaders_ack_survives_the_failovers_that_it_applies_first(cluster):
    cluster.steps_per_turn = lambda _: 1
    for name in "123456":
        declare(cluster, "b", QUORUM, name)
    worker, tag = hold_job(cluster, "quorum led by b")
    pause(cluster)
    worker.ack(tag)
    wake(cluster)
    assert seen(worker) == []


@long_after(1, "kind", HOMES)
def test_a_colleague_gets_the_job_at_the_deadline_and_the_worker_is_closed(cluster, kind):
    worker, _ = hold_job(cluster, kind)
    colleague = consuming(cluster)
    pause(cluster, seconds=DEADLINE_S - 1.0)
    assert seen(colleague) == []
    cluster.advance(1.5)
    assert seen(colleague) == [b"job"]
    wake(cluster)
    assert seen(worker) == [320]


@pytest.mark.parametrize("kind", HOMES)
def test_an_operator_ends_the_wait_and_the_node_can_still_rejoin(cluster, kind):
    worker, _ = hold_job(cluster, kind)
    colleague = consuming(cluster)
    pause(cluster)
    declare_dead(cluster)
    assert seen(colleague) == [b"job"]
    wake(cluster)
    assert seen(worker) == [320]
    assert "b" in cluster.register.members


def test_a_late_worker_continues_if_nobody_has_taken_its_job(cluster):
    worker, tag = hold_job(cluster, "quorum")
    pause(cluster)
    declare_dead(cluster)
    wake(cluster)
    worker.ack(tag)
    send(cluster, b"next")
    assert seen(worker) == [b"next"]


def test_the_controllers_timeout_applies_to_all_nodes(cluster):
    declare(cluster, "a")
    set_timeout(cluster.administered, 0)
    cluster.advance(0.5)
    elections = [each.node.cluster.election for each in cluster.up()]
    assert [each.absence_timeout_s() for each in elections] == [0, 0, 0]
    assert {each.cut_off_timeout_s() for each in elections} == {CUT_OFF_MIN_S}
    worker, colleague = consuming(cluster, "b"), channel(cluster, "c")
    send(cluster, b"job")
    colleague.consume("q")
    pause(cluster, seconds=2 * FAILURE_TIMEOUT_S + 0.5)
    assert (seen(worker), seen(colleague)) == ([b"job"], [b"job"])


@pytest.mark.long
def test_without_zookeeper_only_a_client_with_something_to_lose_is_closed_first(cluster):
    declare(cluster, "b")
    declare(cluster, "b", name="idle")
    worker, idle = consuming(cluster), channel(cluster, "c")
    idle.consume("idle")
    send(cluster, b"job")
    worker.expect_delivery()
    colleague = consuming(cluster, "a")
    cluster.register_is_away, cluster.cuts = True, {frozenset("bc")}
    cluster.advance(TIMEOUT_S + 1.0)
    assert (seen(worker), seen(colleague)) == ([320], [])
    cluster.advance(FAILURE_TIMEOUT_S)
    assert (seen(idle), seen(colleague)) == ([], [b"job"])


@pytest.mark.long
def test_without_zookeeper_a_worker_outlasts_any_pause_of_its_queue(cluster):
    declare(cluster, "b")
    worker = consuming(cluster)
    send(cluster, b"job")
    cluster.register_is_away = True
    pause(cluster, seconds=DEADLINE_S + 2.0)
    wake(cluster)
    assert seen(worker) == [b"job"]


# Order and exclusive use.


@pytest.mark.parametrize("kind", HOMES)
def test_a_sole_worker_that_moves_gets_its_jobs_in_order(cluster, kind):
    hold_job(cluster, kind)
    pause(cluster)
    moved = consuming(cluster)
    send(cluster, b"later")
    assert seen(moved) == []
    declare_dead(cluster)
    assert seen(moved) == [b"job", b"later"]


def test_a_new_worker_starts_when_the_sole_one_returns(cluster):
    hold_job(cluster, "classic")
    pause(cluster)
    second = consuming(cluster)
    send(cluster, b"later")
    wake(cluster)
    assert seen(second) == [b"later"]


def test_one_of_several_workers_that_moves_resumes_at_once(cluster):
    hold_job(cluster, "classic")
    consuming(cluster, "b")
    pause(cluster)
    moved = consuming(cluster)
    send(cluster, b"later")
    assert seen(moved) == [b"later"]


@pytest.mark.parametrize("home", "ab")
@pytest.mark.parametrize("returns", [True, False])
def test_a_standby_waits_for_the_exclusive_consumer_of_a_mirrored_queue(cluster, home, returns):
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    declare(cluster, home)
    channel(cluster, "b").consume("q", exclusive=True)
    pause(cluster)
    standby = channel(cluster, "c")
    standby.send(Basic.Consume(queue="q", exclusive=True))
    cluster.advance(0.5)
    assert seen(standby) == []
    (wake if returns else declare_dead)(cluster)
    assert seen(standby) == [403 if returns else Basic.ConsumeOk]


def test_a_silent_standby_holds_no_message_of_the_active_consumer(cluster):
    declare(cluster, "b", QUORUM | {"x-single-active-consumer": True})
    active = channel(cluster, "c")
    active.qos(1)
    active.consume("q")
    consuming(cluster, "b")
    send(cluster, b"1", b"2", b"3")
    tag = active.expect_delivery().tag
    pause(cluster)
    active.ack(tag)
    cluster.advance(0.2)
    assert seen(active) == [b"2"]


# A silent leader's own clients.


@pytest.mark.parametrize("is_lowered", [False, True])
def test_the_estimate_follows_the_channels_limit_and_closes_nobody(cluster, is_lowered):
    """Celery raises its prefetch limit for each scheduled task."""
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    worker = declare(cluster, "b")
    worker.qos(1, global_=True)
    worker.consume("q")
    worker.qos(5, global_=True)
    send(cluster, b"1", b"2", b"3")
    if is_lowered:
        worker.qos(1, global_=True)
    colleague = consuming(cluster)
    pause(cluster)
    wake(cluster)
    assert (seen(worker), seen(colleague)) == ([b"1", b"2", b"3"], [b"3"] * is_lowered)


@pytest.mark.long
def test_a_worker_without_a_prefetch_limit_keeps_a_backlog(cluster):
    declare(cluster, "b", QUORUM)
    worker = consuming(cluster, "b")
    send(cluster, *[b"job"] * 1500)
    colleague = consuming(cluster)
    pause(cluster)
    wake(cluster)
    assert (seen(worker), seen(colleague)) == ([b"job"] * 1500, [])


def test_a_shovel_moves_with_its_queue_at_once(cluster):
    declare(cluster, "b", QUORUM)
    declare(cluster, "a", name="target")
    shovel = {"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://", "dest-queue": "target"}
    set_parameter(cluster.administered, "/", "shovel", "s", shovel)
    cluster.advance(1.0)
    assert queue(cluster, "b").consumers.all
    pause(cluster, seconds=5.0)
    send(cluster, b"job")
    assert channel(cluster, "a").get_bodies("target") == [b"job"]


def test_a_new_leader_does_not_take_a_delayed_message_for_a_delivery(cluster):
    declare(cluster, "b", QUORUM | {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000})
    worker = consuming(cluster, "b")
    send(cluster, b"delayed", b"job")
    worker.reject(worker.expect_delivery().tag, requeue=True)
    colleague = consuming(cluster)
    cluster.advance(0.3)
    pause(cluster)
    declare_dead(cluster)
    assert seen(colleague) == [b"job"]


def test_a_delivery_that_no_mirror_has_closes_nobody(cluster):
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    publisher = declare(cluster, "b")
    worker = consuming(cluster, "b")
    cluster.advance(0.2)
    cluster.late = {("b", "a"), ("b", "c")}
    publisher.publish(b"job", key="q")
    pause(cluster)
    cluster.late = set()
    wake(cluster)
    # The publish is resent.
    assert seen(worker) == [b"job", b"job"]


def test_a_leader_that_is_cut_off_delivers_no_forwarded_message(cluster):
    set_policy(cluster.administered, "/", "ha", "", {"ha-mode": "all"})
    declare(cluster, "b")
    worker = consuming(cluster, "b")
    cluster.cuts = {frozenset("ab")}
    cluster.advance(2.5)
    send(cluster, b"job")
    assert seen(worker) == []
    cluster.advance(2.0)
    cluster.cuts = set()
    cluster.advance(2.0)
    assert seen(worker) == [b"job"]


def test_a_reservation_survives_a_drain_of_the_leader(cluster):
    worker, _ = hold_job(cluster, "quorum")
    colleague = consuming(cluster)
    broker(cluster, "c").cluster.is_draining = False
    pause(cluster)
    cluster.drain("a")
    assert queue(cluster, "c").leader == "c"
    wake(cluster)
    assert (seen(worker), seen(colleague)) == ([], [])


def test_no_record_outlasts_its_consumer(cluster):
    worker, _ = hold_job(cluster, "quorum led by b")
    assert len(state_names(queue(cluster, "a"), PREFIX)) == 1
    pause(cluster)
    wake(cluster)
    worker.close()
    cluster.advance(0.5)
    assert not any(state_names(queue(cluster, node), PREFIX) for node in "abc")


# Commands and publishes for a silent node's queues.


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize("mandatory", [True, False])
def test_a_declare_and_a_publish_wait_and_the_backlog_stays(cluster, durable, mandatory):
    channel(cluster, "b").declare_queue("q", durable=durable)
    send(cluster, b"backlog")
    pause(cluster)
    publisher, declarer = confirming(cluster), channel(cluster, "a")
    publisher.publish(b"job", key="q", mandatory=mandatory)
    declarer.send(Queue.Declare(queue="q", durable=durable))
    cluster.advance(0.5)
    assert seen(publisher) == seen(declarer) == []
    wake(cluster)
    assert (seen(publisher), seen(declarer)) == ([Basic.Ack], [Queue.DeclareOk])
    assert channel(cluster, "a").get_bodies("q") == [b"backlog", b"job"]


@pytest.mark.parametrize(("durable", "reply"), [(True, 404), (False, Queue.DeclareOk)])
def test_a_declare_and_a_publish_are_answered_when_the_node_is_dead(cluster, durable, reply):
    channel(cluster, "b").declare_queue("q", durable=durable)
    publisher, declarer = confirming(cluster), channel(cluster, "a")
    cluster.hung = {"b"}
    publisher.publish(b"in flight", key="q")
    cluster.advance(4.0)
    publisher.publish(b"later", key="q")
    declarer.send(Queue.Declare(queue="q", durable=durable))
    declare_dead(cluster)
    assert (set(seen(publisher)), seen(declarer)) == ({Basic.Nack}, [reply])


def test_a_publish_waits_for_the_only_in_sync_replica(cluster):
    policy = {"ha-mode": "nodes", "ha-params": ["node-b"]}
    set_policy(cluster.administered, "/", "ha", "", policy)
    declare(cluster, "b")
    pause(cluster)
    publisher = confirming(cluster)
    publisher.publish(b"job", key="q")
    wake(cluster)
    assert seen(publisher) == [Basic.Ack]


@pytest.mark.parametrize("returns", [True, False])
def test_an_auto_delete_queue_outlasts_a_pause_of_its_only_replica(cluster, returns):
    policy = {"ha-mode": "nodes", "ha-params": ["node-b"]}
    set_policy(cluster.administered, "/", "ha", "", policy)
    subscriber, publisher = channel(cluster, "b"), confirming(cluster)
    subscriber.declare_queue("q", auto_delete=True)
    subscriber.bind("q", "amq.fanout")
    subscriber.consume("q")
    pause(cluster)
    publisher.publish(b"event", exchange="amq.fanout")
    assert seen(publisher) == [Basic.Ack]
    if not returns:
        declare_dead(cluster)
    wake(cluster)
    assert seen(subscriber) == [b"event" if returns else 320]


@pytest.mark.parametrize("confirms", [True, False])
@pytest.mark.parametrize("returns", [True, False])
def test_a_mandatory_job_is_delivered_or_returned(cluster, returns, confirms):
    worker, publisher = channel(cluster, "b"), channel(cluster, "c")
    worker.declare_queue("q")
    worker.consume("q", no_ack=True)
    if confirms:
        publisher.confirm()
    pause(cluster)
    publisher.publish(b"job", key="q", mandatory=True)
    assert seen(publisher) == []
    (wake if returns else declare_dead)(cluster)
    cluster.advance(GRACE_S)
    assert seen(publisher) == [b"job"] * (not returns) + [Basic.Ack] * confirms
    assert seen(worker) == [b"job"] * returns


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("operation", ["publish", "ack"])
def test_a_commit_waits_and_delays_no_confirm(cluster, operation, returns):
    declare(cluster, "b")
    declare(cluster, "a", name="healthy")
    send(cluster, b"job")
    ch, other = channel(cluster, "c"), confirming(cluster)
    ch.call(Tx.Select(), Tx.SelectOk)
    tag = ch.must_get("q").tag
    pause(cluster)
    ch.publish(b"next", key="q") if operation == "publish" else ch.ack(tag)
    ch.send(Tx.Commit())
    other.publish(b"job", key="healthy", properties=PERSISTENT)
    cluster.advance(0.5)
    assert (seen(ch), seen(other)) == ([], [Basic.Ack])
    (wake if returns else declare_dead)(cluster)
    assert seen(ch) == [Tx.CommitOk if returns else 406]


@pytest.mark.parametrize("node", "ac")
def test_a_commit_waits_until_a_node_that_was_cut_off_has_rejoined(cluster, node):
    declare(cluster, "b")
    ch = channel(cluster, node)
    ch.call(Tx.Select(), Tx.SelectOk)
    cluster.cuts = {frozenset("ab"), frozenset("bc")}
    cluster.advance(5.0)
    ch.publish(b"job", key="q")
    ch.send(Tx.Commit())
    # The first attempt to rejoin fails.
    cluster.cuts, cuts = {frozenset(("b", "ac".replace(node, "")))}, cluster.cuts
    cluster.until(lambda: broker(cluster, node).cluster.is_up("b"))
    cluster.late = {(node, "b")}
    cluster.advance(0.3)
    cluster.cuts = cuts
    cluster.advance(0.3)
    cluster.cuts, cluster.late = set(), set()
    cluster.advance(1.0)
    assert seen(ch) == [Tx.CommitOk]


@pytest.mark.parametrize("silent_s", [0.1, 4.0])
@pytest.mark.parametrize("follows_publish", [False, True])
def test_an_ack_overtakes_a_waiting_command_but_no_publish(cluster, silent_s, follows_publish):
    declare(cluster, "b", name="away")
    ch = declare(cluster, "a")
    send(cluster, b"job")
    tag = ch.must_get("q").tag
    pause(cluster, seconds=silent_s)
    ch.send(Queue.Declare(queue="away", durable=True))
    if follows_publish:
        ch.publish(b"result", key="away")
    ch.ack(tag)
    cluster.advance(4.0)
    assert queue(cluster, "a").unacked_count == follows_publish


def test_a_silent_node_does_not_keep_a_channels_only_prefetch_slot(cluster):
    declare(cluster, "b")
    other, worker = declare(cluster, "a", name="healthy"), channel(cluster, "c")
    worker.qos(1, global_=True)
    worker.consume("q")
    worker.consume("healthy")
    send(cluster, b"first", b"second")
    tag = worker.expect_delivery().tag
    pause(cluster, seconds=0.1)
    worker.ack(tag)
    other.publish(b"job", key="healthy")
    cluster.advance(FAILURE_TIMEOUT_S + 0.5)
    assert seen(worker) == [b"job"]


def test_deleting_a_non_durable_queue_does_not_wait(cluster):
    channel(cluster, "b").declare_queue("q")
    pause(cluster)
    ch = channel(cluster, "c")
    ch.send(Queue.Delete(queue="q"))
    cluster.advance(0.3)
    assert seen(ch) == [Queue.DeleteOk]


# A wrong MTU.


class NarrowCluster(MemoryCluster):
    """A connection between these senders and receivers hangs at its first large packet."""

    narrow = ()

    def packets_of(self, node):
        packets = super().packets_of(node)
        self.late |= {(node.name, to) for to, data in packets if len(data) > 1400} & {*self.narrow}
        return packets

    def _forget_sent(self, pair):
        super()._forget_sent(pair)
        self.late = {each for each in self.late if set(each) != pair}


@long_after(1, "narrow", [[("b", "c"), ("c", "b")], [("b", "c")], [("c", "b")]])
def test_a_path_that_loses_large_packets_counts_as_broken(narrow):
    cluster = NarrowCluster()
    declare(cluster, "b", QUORUM)
    broker(cluster, "c").cluster.is_draining = False
    cluster.advance(0.3)
    declare(cluster, "c", name="on c")
    near, far = confirming(cluster, "b"), confirming(cluster, "c")
    cluster.narrow, before = narrow, cluster.register.write_count
    near.publish(bytes(4000), key="q", properties=PERSISTENT)
    far.publish(bytes(4000), key="q", properties=PERSISTENT)
    cluster.advance(8.0)
    assert seen(near) == [Basic.Ack]
    assert cluster.administered.cluster.nodes.election.partitioned_pairs() == [("b", "c")]
    stranded = confirming(cluster, "b")
    stranded.publish(bytes(4000), key="on c")
    cluster.advance(DEADLINE_S - 4.0)
    assert (cluster.register.write_count, sorted(cluster.register.members)) == (before + 1, [*"ab"])
    assert cluster.nodes["c"].node.cluster.election.must_close_clients(cluster.now)
    assert seen(stranded) == [Basic.Nack]


@pytest.mark.parametrize("operation", [MemoryCluster.drain, MemoryCluster.stop_cleanly])
def test_a_no_ack_delivery_to_a_silent_node_does_not_delay_maintenance(cluster, operation):
    set_policy(cluster.administered, "/", "mirrored", "q", {"ha-mode": "all"})
    publisher = declare(cluster, "b")
    channel(cluster, "c").consume("q", no_ack=True)
    pause(cluster, "c", seconds=0.1)
    publisher.publish(b"job", key="q", properties=PERSISTENT)
    cluster.advance(4.0)
    assert queue(cluster, "b").unacked_count == 1
    began_at = cluster.now
    operation(cluster, "b")
    assert cluster.now - began_at < 1.0
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == "a"
    assert queue(cluster, "a").ready_count() + queue(cluster, "a").unacked_count == 1
