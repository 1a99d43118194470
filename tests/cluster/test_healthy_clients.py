"""The clients of healthy nodes do not pay for what is reserved for a silent one."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.management.policies import set_policy
from amqbroker.queues.replication.consumer_records import CANCELLED_PREFIX, STREAM_PREFIX
from amqbroker.queues.stored_state import state_names
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.leader_changes import note_hang_up
from tests.support.cluster.absences import declare_dead, pause, seen, wake
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.paging import without_memory

QUORUM = {"x-queue-type": "quorum"}
UNIQUE = {"x-message-deduplication": True, "x-deduplication-mode": "until-finished"}
NAMED = {"x-stream-consumer-name": "billing", "x-stream-offset": "first"}


def declare(cluster, home, arguments, name="q"):
    channel(cluster, home).declare_queue(name, durable=True, arguments=arguments)
    cluster.advance(0.3)
    assert queue(cluster, home, name).leader == home


def publish(ch, *bodies, name="q"):
    """Publish messages whose first byte is their group and their deduplication id."""
    for body in bodies:
        headers = dict.fromkeys(("group", "x-deduplication-header"), body[0])
        ch.publish(body, key=name, properties=Basic.Properties(delivery_mode=2, headers=headers))


def consuming(cluster, node, prefetch=0, name="q", **options):
    ch = channel(cluster, node)
    ch.qos(prefetch)
    ch.consume(name, **options)
    cluster.advance(0.2)
    return ch


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_every_group_continues_in_order_after_its_leader_has_died(cluster, is_on_disk):
    if is_on_disk:
        without_memory(cluster)
    declare(cluster, "b", QUORUM | {"x-group-header": "group"})
    bodies = [b"a0", b"b0", b"a1", b"b1", b"a2", b"b2"]
    publish(channel(cluster, "c"), *bodies)
    cluster.advance(0.5)
    assert seen(consuming(cluster, "b", 1)) == [b"a0"]
    pause(cluster)
    worker, done = consuming(cluster, "a", 1), []
    for _ in bodies:
        job = worker.expect_delivery()
        done.append(job.body)
        worker.ack(job.tag)
        cluster.advance(0.1)
    assert sorted(done, key=lambda body: body[0]) == sorted(bodies)


@pytest.mark.parametrize("mode", ["plain", "confirms", "transaction"])
@pytest.mark.parametrize(("home", "kind"), [("a", {}), ("a", QUORUM), ("b", QUORUM)])
def test_a_duplicate_of_a_reserved_job_runs_once_and_delays_nothing(cluster, home, kind, mode):
    declare(cluster, home, kind | UNIQUE)
    declare(cluster, "a", QUORUM, "other")
    worker, publisher, bystander = consuming(cluster, "b"), *(channel(cluster, "a") for _ in "12")
    publish(publisher, b"1 old")
    cluster.advance(0.2)
    tag = worker.expect_delivery().tag
    pause(cluster)
    worker.ack(tag)
    bystander.confirm()
    if mode == "confirms":
        publisher.confirm()
    elif mode == "transaction":
        publisher.call(Tx.Select(), Tx.SelectOk)
    publish(publisher, b"1 new", b"1 again")
    if mode == "transaction":
        publisher.send(Tx.Commit())
    publish(bystander, b"order", name="other")
    cluster.advance(0.3)
    assert seen(bystander) == [Basic.Ack]
    assert set(seen(publisher)) == {"confirms": {Basic.Ack}, "transaction": {Tx.CommitOk}}.get(
        mode, set()
    )
    wake(cluster)
    assert seen(worker) == [b"1 new"]
    assert queue(cluster, queue(cluster, "a").leader).unacked_count == 1


@pytest.mark.parametrize(("before_s", "after_s"), [(0, 1.5), (0, 4), (2, 0), (2, 2)])
@pytest.mark.parametrize(("home", "kind"), [("a", {}), ("a", QUORUM), ("b", QUORUM)])
def test_a_late_ack_does_not_end_a_duplicate_from_the_start_of_a_silence(
    cluster, home, kind, before_s, after_s
):
    declare(cluster, home, kind | UNIQUE)
    worker, publisher = consuming(cluster, "b", 1), channel(cluster, "a")
    publish(publisher, b"1 old")
    cluster.advance(0.2)
    tag = worker.expect_delivery().tag
    cluster.hung = {"b"}
    worker.ack(tag)
    cluster.advance(before_s)
    publish(publisher, b"1 new", b"1 new")
    cluster.advance(after_s)
    wake(cluster)
    job = worker.expect_delivery()
    worker.ack(job.tag)
    cluster.advance(0.3)
    assert (job.body, seen(worker)) == (b"1 new", [])


def test_a_silence_admits_no_duplicate_of_a_healthy_workers_job(cluster):
    declare(cluster, "a", QUORUM | UNIQUE)
    worker, publisher = consuming(cluster, "c"), channel(cluster, "a")
    publish(publisher, b"1 old")
    cluster.hung = {"b"}
    for _ in range(8):
        publish(publisher, b"1 new")
        cluster.advance(0.5)
    wake(cluster)
    assert seen(worker) == [b"1 old"]
    assert not broker(cluster, "a").cluster.forwarding._duplicates.recent


@pytest.mark.parametrize("seconds", [0.8, 1.2])
def test_a_pause_of_the_leader_admits_no_duplicate_of_a_healthy_workers_job(cluster, seconds):
    declare(cluster, "b", QUORUM | UNIQUE)
    worker, publisher = consuming(cluster, "c"), channel(cluster, "b")
    publish(publisher, b"1 old")
    pause(cluster, seconds=seconds)
    publish(publisher, b"1 new")
    wake(cluster)
    assert seen(worker) == [b"1 old"]


def cancelling(cluster, node):
    """Return a worker that has cancelled its consumer, and the tag of the job that it holds."""
    worker = consuming(cluster, node, 1, tag="worker")
    publish(channel(cluster, "c"), b"1")
    cluster.advance(0.2)
    tag = worker.expect_delivery().tag
    worker.call(Basic.Cancel("worker"), Basic.CancelOk)
    return worker, tag


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("home", "ba")
def test_a_cancelled_consumer_keeps_its_job_when_its_leader_is_silent(cluster, home, returns):
    declare(cluster, home, QUORUM)
    worker, tag = cancelling(cluster, "b")
    if home != "b":
        cluster.nodes[home].stop()
        cluster.advance(1.0)
        cluster.nodes[home].start()
        cluster.advance(5.0)
    assert queue(cluster, "a").leader == "b"
    successor = consuming(cluster, "a")
    pause(cluster)
    assert seen(successor) == []
    assert len(queue(cluster, queue(cluster, "a").leader).consumers.all) == 1
    worker.ack(tag)
    (wake if returns else declare_dead)(cluster)
    assert seen(successor) == ([] if returns else [b"1"])
    assert state_names(queue(cluster, "a"), CANCELLED_PREFIX) == []


@pytest.mark.parametrize("node", "ab")
@pytest.mark.parametrize("acks", [True, False])
def test_a_cancelled_consumers_record_ends_with_its_last_job(cluster, node, acks):
    declare(cluster, "b", QUORUM)
    worker, tag = cancelling(cluster, node)
    cluster.advance(0.3)
    assert len(state_names(queue(cluster, "c"), CANCELLED_PREFIX)) == 1
    worker.ack(tag) if acks else worker.close()
    cluster.advance(0.3)
    assert state_names(queue(cluster, "c"), CANCELLED_PREFIX) == []


def test_deliveries_lost_in_transit_do_not_wait_for_a_queue_that_has_moved(cluster):
    declare(cluster, "a", {})
    declare(cluster, "b", QUORUM, "moving")
    worker, publisher = consuming(cluster, "b", 2), channel(cluster, "a")
    consuming(cluster, "b", name="moving")
    cluster.late = {("a", "b")}
    publish(publisher, b"1", b"2", b"3", b"4")
    pause(cluster)
    assert queue(cluster, "a", "moving").leader == "a"
    cluster.late = set()
    wake(cluster)
    assert seen(worker) == [b"1", b"2"]


@pytest.mark.parametrize("kind", [{}, QUORUM])
def test_nothing_is_claimed_for_a_client_that_has_hung_up(cluster, kind):
    declare(cluster, "a", kind)
    declare(cluster, "a", kind, "auto")
    consuming(cluster, "b", 2)
    consuming(cluster, "b", name="auto", no_ack=True)
    publisher = channel(cluster, "a")
    publish(publisher, b"1", b"2", b"3")
    cluster.advance(0.2)
    pause(cluster)
    successor = consuming(cluster, "c", 2)
    publish(publisher, b"event", name="auto")
    for client in registry_of(broker(cluster, "b")).local_clients():
        note_hang_up(client)
    wake(cluster)
    assert seen(successor) == [b"1", b"2"]
    assert publisher.get_bodies("auto") == [b"event"]


@pytest.mark.parametrize("returns", [True, False])
def test_a_named_consumer_keeps_its_name_while_the_streams_leader_is_silent(cluster, returns):
    declare(cluster, "b", {"x-queue-type": "stream"})
    active, standby = (consuming(cluster, node, 5, arguments=NAMED) for node in "ba")
    publish(channel(cluster, "c"), b"1")
    cluster.advance(0.3)
    assert seen(active) == [b"1"]
    pause(cluster)
    assert seen(standby) == []
    if returns:
        wake(cluster)
    else:
        declare_dead(cluster)
    assert seen(standby) == ([] if returns else [b"1"])
    standby.close()
    if returns:
        active.close()
    cluster.advance(0.3)
    assert state_names(queue(cluster, "a"), STREAM_PREFIX) == []


def test_a_silent_standby_does_not_get_the_name(cluster):
    declare(cluster, "b", {"x-queue-type": "stream"})
    active, _ = (consuming(cluster, node, 5, arguments=NAMED) for node in "ab")
    pause(cluster)
    publish(channel(cluster, "c"), b"1")
    cluster.advance(0.3)
    assert seen(active) == [b"1"]


@pytest.mark.long
@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("mode", ["plain", "commit", "commit with an ack"])
def test_a_publish_that_waits_for_its_leader_delays_no_other_confirm(cluster, mode, returns):
    set_policy(cluster.administered, "/", "one", "", {"ha-mode": "exactly", "ha-params": 1})
    declare(cluster, "b", {})
    declare(cluster, "a", {}, "other")
    publisher, bystander = channel(cluster, "c"), channel(cluster, "c")
    bystander.confirm()
    if mode == "commit with an ack":
        publish(publisher, b"input", name="other")
        tag = publisher.must_get("other").tag
    if mode != "plain":
        publisher.call(Tx.Select(), Tx.SelectOk)
    if mode == "commit with an ack":
        publisher.ack(tag)
    # Without ZooKeeper, no failover ends the wait.
    cluster.register_is_away, cluster.cuts = True, {frozenset("bc")}
    publish(publisher, b"job")
    if mode != "plain":
        publisher.send(Tx.Commit())
    cluster.advance(6.0)
    publish(channel(cluster, "c"), b"later")
    publish(bystander, b"order", name="other")
    cluster.advance(0.3)
    assert (seen(bystander), seen(publisher)) == ([Basic.Ack], [])
    assert queue(cluster, "a", "other").unacked_count == (mode == "commit with an ack")
    if returns:
        cluster.cuts = set()
        cluster.advance(1.5)
        assert seen(publisher) == ([] if mode == "plain" else [Tx.CommitOk])
        assert channel(cluster, "c").get_bodies("q") == [b"job", b"later"]
    else:
        cluster.register_is_away = False
        cluster.nodes["b"].stop()
        cluster.advance(4.0)
        assert seen(publisher) == ([] if mode == "plain" else [406])
