"""Delivery rate limits, for a whole queue and for each message group."""

import pytest
from pamqp.commands import Basic, Queue, Tx

from amqbroker.management.errors import ManagementError
from amqbroker.management.findings.idle_consumers import idle_reason
from amqbroker.management.policies import clear_policy, set_operator_policy, set_policy
from amqbroker.management.queue_settings import change_queue
from amqbroker.management.session import Session
from amqbroker.queues.events import ClockJumped
from amqbroker.queues.rates import delivery_rate
from amqbroker.queues.rates.queue_rate import rate_limit_of
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.runtime.scheduler import SHARE_COUNT
from amqbroker.transfer.leases import Leases
from tests.queues.limits.expiry import ready, timers
from tests.queues.waiting.groups import GROUPS, bodies, declare, publish, taken
from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.interpreted import needs_interpreted
from tests.support.queues import moves
from tests.support.queues.paging import PagingNode


def limited(ch, rate, burst=1, count=0, **arguments):
    """Declare the queue `q` with a rate limit, and publish `count` numbered messages."""
    arguments |= {"x-delivery-rate": rate, "x-delivery-burst": burst}
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.fill("q", *[b"%d" % number for number in range(count)])


def policy(node, definition, setter=set_policy):
    setter(node.broker, "/", "p", "^q$", definition)
    node.run()


@pytest.mark.parametrize(("rate", "interval_s"), [("10/s", 0.1), ("30/m", 2.0), ("60/h", 60.0)])
def test_all_consumers_share_one_burst_and_then_one_rate(node, ch, rate, interval_s):
    limited(ch, rate, 3, 8)
    workers = [node.channel(), node.channel()]
    for worker in workers:
        worker.consume("q")
    assert [list(bodies(worker)) for worker in workers] == [[b"0", b"1", b"2"], []]
    assert idle_reason(node.queue("q").consumers.all[1]) == f"the rate limit of {rate} is reached"
    node.advance(0.9 * interval_s)
    assert [taken(worker) for worker in workers] == [[], []]
    node.advance(4 * interval_s)
    assert [list(bodies(worker)) for worker in workers] == [[b"3", b"5"], [b"4", b"6"]]


def test_an_idle_queue_saves_up_one_burst_and_delivers_nothing_directly(node, ch):
    limited(ch, "1000/s", 2)
    worker = node.channel()
    worker.consume("q", no_ack=True)
    for _ in range(2):
        node.advance(5.0)
        publish(ch, *[b"m"] * 5)
        assert (len(taken(worker)), ready(ch)) == (2, 3)
        node.advance(0.01)
        assert len(taken(worker)) == 3


@pytest.mark.parametrize("per_group", [False, True])
@pytest.mark.parametrize(("per_second", "step_s"), [(50, 0.013), (50, 0.047), (400, 0.009)])
def test_late_timers_lose_no_tokens(node, ch, per_group, per_second, step_s):
    declare(ch, **{"group_delivery_rate" if per_group else "delivery_rate": f"{per_second}/s"})
    publish(ch, *[b"a"] * (per_second + 50))
    ch.consume("q", no_ack=True)
    began = node.now
    while node.now < began + 1:
        node.now += step_s
        node.pass_deadline()
        node.run()
    assert len(taken(ch)) == 1 + int(per_second * (node.now - began))


def test_a_long_pause_of_the_node_is_not_made_up_for(node, ch):
    limited(ch, "100/s", count=20)
    ch.consume("q")
    taken(ch)
    node.now += 3.0
    node.pass_deadline()
    node.run()
    assert len(taken(ch)) == 1 + 100 * delivery_rate.LATENESS_MAX_S


@pytest.mark.parametrize("option", ["delivery_rate", "group_delivery_rate"])
def test_a_forward_jump_of_the_wall_clock_refills_one_burst(node, ch, option):
    declare(ch, **{option: "1/h"})
    publish(ch, b"a1", b"a2", b"a3")
    ch.consume("q", no_ack=True)
    node.queue("q").notify(ClockJumped(86_400.0))
    node.run()
    assert list(bodies(ch)) == [b"a1", b"a2"]


def test_gets_leases_and_redeliveries_take_tokens(node, ch):
    limited(ch, "1/s", 3, 5)
    ch.nack(ch.must_get("q").tag)
    leases = Leases(node.broker)
    first = leases.open("a", node.vhost(), node.queue("q"), 10, lambda: None)
    assert [each.message.body for each in first.start_expiry(60)] == [b"0", b"1"]
    assert ch.get("q") is None
    second = leases.open("b", node.vhost(), node.queue("q"), 10, lambda: None)
    node.advance(1.0)
    assert [each.message.body for each in second.start_expiry(60)] == [b"2"]
    node.advance(1.0)
    assert ch.get_bodies("q") == [b"3"]


def test_a_link_is_limited_like_any_consumer(node, ch):
    limited(ch, "1/s", count=3)
    ch.consume("q", arguments={"x-link": "shovel"})
    assert list(bodies(ch)) == [b"0"]


def test_an_operator_needs_and_takes_no_tokens(node, ch):
    declare(ch, delivery_rate="1/h", group_delivery_rate="1/h")
    ch.declare_queue("other")
    publish(ch, b"a1", b"a2", b"a3", b"a4", b"a5")
    moves.carry_out(node, move := moves.begin(node, "q", "other"), 3)
    move.end()
    session = Session(node.broker, node.vhost())
    session.get("q")
    session.get("q")
    assert [entry.message.body for entry in session.fetched_entries()] == [b"a4", b"a5"]
    session.close(ack=False)
    assert ch.get_bodies("q") == [b"a4"]


def test_a_higher_priority_gets_the_next_token(node, ch):
    limited(ch, "1/s", count=2, **{"x-max-priority": 1, "x-single-active-consumer": True})
    ch.consume("q")
    ch.expect_delivery(b"0")
    ch.publish(b"urgent", key="q", properties=Basic.Properties(priority=1))
    node.advance(1.0)
    assert list(bodies(ch)) == [b"urgent"]


def test_throttled_messages_expire_and_count_towards_the_length_limit(node, ch):
    limits = {"x-max-length": 1, "x-overflow": "reject-publish", "x-message-ttl": 500}
    limited(ch, "1/s", **limits)
    ch.consume("q")
    publisher = node.channel()
    publisher.call(Tx.Select(), Tx.SelectOk)
    for body in (b"1", b"2", b"3"):
        publisher.publish(body, key="q")
    publisher.fails(Tx.Commit(), 406)
    publish(ch, b"1", b"2")
    node.advance(2.0)
    assert (list(bodies(ch)), ready(ch)) == ([b"1"], 0)


def test_paged_out_messages_are_delivered_at_the_rate():
    node = PagingNode()
    ch = node.channel()
    declare(ch, group_delivery_rate="10/s", delivery_rate="100/s")
    publish(ch, *[b"%c%d" % (key, number) for key in b"ab" for number in range(9)])
    ch.consume("q", no_ack=True)
    node.advance(0.25)
    assert list(bodies(ch)) == [b"a0", b"b0", b"a1", b"b1", b"a2", b"b2"]


# Groups.


@pytest.mark.parametrize("limit", [1, 100])
def test_a_throttled_group_holds_up_no_other_message(node, ch, limit):
    declare(ch, group_delivery_rate="1/s", group_delivery_burst=2, group_limit=limit)
    publish(ch, b"a1", b"a2", b"a3", b"a4", b"b1", b"1", b"2", b"3")
    ch.consume("q", no_ack=True)
    assert list(bodies(ch)) == [b"a1", b"a2", b"b1", b"1", b"2", b"3"]
    (consumer,) = node.queue("q").consumers.all
    assert idle_reason(consumer) == "the rate limit of 1/s per group is reached"
    for body in (b"a3", b"a4"):
        node.advance(1.0)
        assert list(bodies(ch)) == [body]


def test_a_group_with_free_slots_needs_no_ack_for_its_next_delivery(node, ch):
    declare(ch, group_delivery_rate="1/s", group_limit=3)
    publish(ch, b"a1", b"a2", b"a3", b"a4")
    ch.consume("q")
    node.advance(10.0)
    found = bodies(ch)
    assert list(found) == [b"a1", b"a2", b"a3"]
    ch.nack(found[b"a2"])
    ch.ack(found[b"a1"])
    assert list(bodies(ch)) == [b"a2"]
    node.advance(1.0)
    assert list(bodies(ch)) == [b"a4"]


def test_a_group_that_cannot_be_blocked_resumes_with_its_next_token(node, ch):
    node.broker.context.waiting_per_queue_max = 0
    declare(ch, group_delivery_rate="1/s")
    publish(ch, b"a1", b"a2", b"b1")
    ch.consume("q", no_ack=True)
    assert list(bodies(ch)) == [b"a1"]
    node.advance(1.0)
    assert list(bodies(ch)) == [b"a2", b"b1"]


def keys(count, prefix=b""):
    return [b"%s%dx" % (prefix, number) for number in range(count)]


def test_the_buckets_of_idle_groups_are_forgotten(node, ch):
    declare(ch, group_delivery_rate="1/s")
    ch.consume("q", no_ack=True)
    publish(ch, *keys(40))
    node.advance(2.0)
    publish(ch, *keys(20, b"new"))
    assert len(node.queue("q").find(MessageGroups).rate_limit._buckets) == 20


@needs_interpreted
def test_the_memory_of_buckets_is_bounded_and_no_message_is_stranded(node, ch, monkeypatch):
    monkeypatch.setattr(delivery_rate, "BUCKETS_BYTES_MAX", 10 * delivery_rate.BUCKET_BYTES)
    declare(ch, group_delivery_rate="1/m")
    ch.consume("q", no_ack=True)
    for key in keys(30):
        publish(ch, key, key)
        limit = node.queue("q").find(MessageGroups).rate_limit
        assert len(limit._arrivals) <= len(limit._buckets) <= 10
    assert sum("get a new burst early" in line for line in node.log_lines) == 1
    node.advance(120.0)
    assert len(taken(ch)) == 60


@needs_interpreted
@pytest.mark.parametrize("is_lifted", [False, True])
def test_many_groups_are_woken_in_batches(node, ch, is_lifted):
    declare(ch, group_delivery_rate="1/s")
    publish(ch, *keys(30), *keys(30))
    tag = ch.consume("q", no_ack=True)
    assert len(taken(ch)) == 30
    ch.cancel(tag)
    node.advance(0.6)
    node.broker.budget.size = 4 * SHARE_COUNT
    if is_lifted:
        change_queue(node.broker, "/", "q", {"x-group-delivery-rate": None})
    else:
        node.now += 1.0
        node.pass_deadline()
        node.node.end_turn(node.now)
    assert 26 <= node.queue("q").find(MessageGroups).blocked_count < 30
    node.advance(0.1)
    assert node.queue("q").find(MessageGroups).blocked_count == 0


# Changes.


def test_the_slowest_rate_and_the_smallest_burst_apply(node, ch):
    limited(ch, "2/s", 5)
    policy(node, {"delivery-rate": "100/m", "delivery-burst": 9})
    policy(node, {"delivery-rate": "9000/h", "delivery-burst": 4}, set_operator_policy)
    rate = node.queue("q").rules.delivery_rate
    assert (rate.text, rate.burst) == ("100/m", 4)


def test_a_new_rate_applies_at_once_and_grants_no_burst(node, ch):
    ch.declare_queue("q")
    ch.fill("q", *[b"m"] * 10)
    policy(node, {"delivery-rate": "1/d", "delivery-burst": 2})
    ch.consume("q")
    assert len(taken(ch)) == 2
    for rate in ("1/s", "1/d", "10/s"):
        policy(node, {"delivery-rate": rate, "delivery-burst": 2})
    assert taken(ch) == []
    node.advance(0.15)
    assert len(taken(ch)) == 1
    policy(node, {"delivery-rate": "10/s", "delivery-burst": 5})
    assert len(taken(ch)) == 3
    clear_policy(node.broker, "/", "p")
    node.run()
    assert len(taken(ch)) == 4
    assert (rate_limit_of(node.queue("q")), node.queue("q").needs_message_checks) == (None, False)


@pytest.mark.parametrize("prefix", ["", "group-"])
@pytest.mark.parametrize(("used", "left"), [(20, 0), (18, 2), (1, 5)])
def test_a_smaller_burst_adds_no_tokens_and_leaves_no_debt(node, ch, prefix, used, left):
    declare(ch)
    policy(node, {f"{prefix}delivery-rate": "1/m", f"{prefix}delivery-burst": 20})
    ch.consume("q", no_ack=True)
    publish(ch, *[b"a1"] * used)
    assert len(taken(ch)) == used
    policy(node, {f"{prefix}delivery-rate": "1/m", f"{prefix}delivery-burst": 5})
    publish(ch, *[b"a1"] * 9)
    assert len(taken(ch)) == left
    node.advance(61.0)
    assert len(taken(ch)) == 1


@pytest.mark.parametrize("option", ["delivery_rate", "group_delivery_rate"])
def test_a_deleted_queue_leaves_no_timer(node, ch, option):
    ch.consume(ch.declare_queue("other").queue)
    node.advance(1.0)
    count = timers(node)
    declare(ch, **{option: "1/d"})
    publish(ch, b"a1", b"a2")
    ch.consume("q", no_ack=True)
    taken(ch)
    ch.delete_queue("q")
    node.advance(1.0)
    assert timers(node) == count


@pytest.mark.long
@pytest.mark.parametrize("option", ["x-delivery", "x-group-delivery"])
def test_a_handover_grants_no_burst(option):
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **GROUPS, **{f"{option}-rate": "1/m", f"{option}-burst": 2})
    publish(ch, *[b"a%d" % number for number in range(9)])
    worker = channel(cluster, "c")
    worker.consume("q", no_ack=True)
    counts = [len(taken(worker))]
    for leader in "ab":
        broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), leader)
        cluster.advance(1.0)
        assert queue(cluster, "c").leader == leader
        counts.append(len(taken(worker)))
    cluster.advance(59.0)
    assert [*counts, len(taken(worker))] == [2, 0, 0, 1]


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("option", ["delivery", "group_delivery"])
def test_a_restart_grants_no_tokens(node, ch, option, clean):
    declare(ch, **{f"{option}_rate": "1/h", f"{option}_burst": 2})
    publish(ch, *[b"a%d" % number for number in range(9)])
    counts = []
    for _ in range(3):
        worker = node.channel()
        worker.consume("q", no_ack=True)
        node.advance(5.0)
        counts.append(len(taken(worker)))
        node.restart(clean=clean)
    assert counts == [2, 0, 0]


# Refusals.


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        *[
            ({"x-delivery-rate": rate}, "such as 10/s")
            for rate in (10, "10", "0/s", "1.5/s", "1/w")
        ],
        ({"x-delivery-rate": "1/s", "x-delivery-burst": 0}, "value_out_of_range"),
        ({"x-delivery-burst": 2}, "not without 'x-delivery-rate'"),
        ({"x-group-delivery-rate": "1/s"}, "not without 'x-group-header'"),
        ({**GROUPS, "x-group-delivery-burst": 2}, "not without 'x-group-delivery-rate'"),
        ({"x-queue-type": "stream", "x-delivery-rate": "1/s"}, "queue type rabbit_stream_queue"),
    ],
)
def test_invalid_arguments_are_refused(ch, arguments, reason):
    ch.send(Queue.Declare(queue="q", durable=True, arguments=arguments))
    assert reason in ch.expect_channel_close(406).reply_text


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        ({"delivery-rate": 10}, "10 is not a valid delivery rate"),
        ({"group-delivery-burst": 2}, "group-delivery-rate must be specified"),
    ],
)
def test_invalid_policies_are_refused(node, definition, reason):
    with pytest.raises(ManagementError, match=reason):
        policy(node, definition)


@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize("blocked_max", [0, 5, 1000])
@long_after(
    1,
    "options",
    [("delivery_rate",), ("group_delivery_rate",), ("delivery_rate", "group_delivery_rate")],
)
def test_a_filtered_move_ends_while_a_consumer_waits_for_a_token(
    node, is_paged, blocked_max, options
):
    node = PagingNode() if is_paged else node
    node.broker.context.waiting_per_queue_max = blocked_max
    ch, worker = node.channel(), node.channel()
    declare(ch, **dict.fromkeys(options, "1/h"))
    ch.declare_queue("target", durable=True)
    publish(ch, *[b"%c%d" % (key, number) for number in range(100) for key in b"ab"])
    worker.consume("q", no_ack=True)
    delivered = list(bodies(worker))
    move = moves.begin(node, "q", "target", headers={"customer": "b"})
    for _ in range(1000):
        if not move.is_done:
            move.send_batch(10, 10)
            node.run()
            move.settle()
            node.run()
    assert move.is_done
    move.end()
    node.run()
    wanted = [b"b%d" % number for number in range(100)]
    assert ch.get_bodies("target") == [body for body in wanted if body not in delivered]
    assert (ready(ch), taken(worker)) == (99, [])
    node.advance(3601.0)
    assert list(bodies(worker)) == [b"a1"]


@pytest.mark.parametrize("used", [3, 5])
@pytest.mark.parametrize("restarts", [False, True])
def test_reverting_a_smaller_burst_refunds_no_tokens(node, ch, used, restarts):
    limited(ch, "5/d", 5)
    publish(ch, *[b"m"] * 10)
    for _ in range(used):
        ch.must_get("q")
    policy(node, {"delivery-rate": "5/d", "delivery-burst": 1})
    if restarts:
        node.restart(clean=True)
    policy(node, {"delivery-rate": "5/d", "delivery-burst": 5})
    assert len(node.channel().get_bodies("q")) == 5 - used


def full_and_throttled(node, ch):
    """Return a full channel whose consumer has spent the last token of `q`, on group `a`.

    Its delivery with tag 2 belongs to another queue.
    """
    declare(ch, delivery_rate="1/h")
    ch.declare_queue("other")
    worker = node.channel()
    worker.qos(2, global_=True)
    for name in ("other", "q"):
        worker.consume(name)
    for body in (b"1", b"2"):
        ch.publish(body, key="other")
    publish(ch, b"a0", b"a1")
    worker.ack(1)
    assert list(bodies(worker)) == [b"1", b"2", b"a0"]
    return worker


def test_a_queue_without_tokens_claims_no_share_of_a_channel_prefetch(node, ch):
    worker = full_and_throttled(node, ch)
    assert node.queue("q").id not in node.core_channel(worker).stalled_queues


def test_a_count_expires_nothing_after_a_throttled_consumer_regains_its_prefetch(node, ch):
    worker = full_and_throttled(node, ch)
    ch.publish(key="q", properties=Basic.Properties(expiration="100"))
    node.advance(1.0)
    worker.ack(2)
    assert node.queue("q").ready_count() == ready(ch)
