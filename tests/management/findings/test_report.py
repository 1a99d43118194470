"""Queues that need attention."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.findings.kinds import COLUMNS, LISTED_QUEUES_MAX
from amqbroker.management.findings.report import Findings, drop_findings
from amqbroker.management.queue_settings import pause_queue
from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S
from tests.queues.waiting import groups
from tests.support.census import recount
from tests.support.queues import streams as clients
from tests.support.sampling import sample

MINUTE = 60 // SAMPLE_INTERVAL_S


def findings(node):
    """Return the findings keyed by kind and queue name, and the count of each kind."""
    found = Findings(node.broker)
    for queue in node.broker.all_queues():
        found.inspect(queue)
    rows = [dict(zip(COLUMNS, row, strict=True)) for row in found.rows()]
    counts = {row["kind"]: row["count"] for row in rows if not row["name"] and row["count"]}
    return {(row["kind"], row["name"]): row for row in rows if row["name"]}, counts


def test_the_longest_unconsumed_queues_are_reported(node, ch):
    for number in range(LISTED_QUEUES_MAX + 2):
        ch.declare_queue(f"q{number}")
        ch.fill(f"q{number}", *[b"m"] * (number + 1))
    ch.declare_queue("empty")
    queues, counts = findings(node)
    assert counts == {"unconsumed": LISTED_QUEUES_MAX + 2}
    assert [name for _, name in queues][:2] == ["q11", "q10"]
    assert len(queues) == LISTED_QUEUES_MAX


def test_a_stalled_consumer_is_reported_as_idle(node, ch):
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2")
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("q", "c")
    last = consumer.expect_delivery()
    for _ in range(MINUTE + 1):
        sample(node)
    queues, _ = findings(node)
    row = queues["idle", "q"]
    assert (row["count"], row["reason"]) == (1, "the prefetch limit of 1 is reached")
    assert row["connection"] == node.core_client(consumer.peer).name
    ch.fill("q", b"3")
    consumer.ack(last.tag)
    sample(node)
    assert findings(node)[0] == {}


def test_a_queue_that_outgrows_its_consumer_is_reported(node, ch):
    ch.declare_queue("q")
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("q", "c")
    for _ in range(MINUTE):
        sample(node)
        for _ in range(2 * SAMPLE_INTERVAL_S):
            ch.publish(b"m", key="q")
        consumer.ack(consumer.expect_delivery().tag)
    sample(node)
    row = findings(node)[0]["growing", "q"]
    assert 1 < row["growth"] < 2


def test_dead_lettering_is_reported_for_an_hour(node, ch):
    ch.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "d"}
    )
    sample(node)
    ch.fill("q", b"1", b"2")
    for _ in range(2):
        ch.reject(ch.must_get("q").tag, requeue=False)
    sample(node)
    queues, _ = findings(node)
    assert queues["dying", "q"]["count"] == 2
    assert node.broker.context.dead_letters.totals == [0, 0, 2, 0]
    node.advance(3600.0)
    sample(node)
    assert findings(node) == ({}, {})


def test_a_paused_queue_is_reported_at_once(node, ch):
    ch.declare_queue("q")
    pause_queue(node.broker, "/", "q", True)
    ch.fill("q", b"1")
    assert findings(node)[0]["unconsumed", "q"]["reason"] == "the queue is paused"
    node.channel().consume("q", "c")
    assert findings(node)[0]["idle", "q"]["reason"] == "the queue is paused"


def test_a_stuck_group_is_reported_while_other_groups_flow(node, ch):
    ch.declare_queue("q", arguments={"x-group-header": "customer"})
    consumer = node.channel()
    consumer.consume("q", "c")
    for _ in range(3):
        ch.publish(b"m", key="q", headers={"customer": "stuck"})
    consumer.expect_delivery()
    assert findings(node)[0] == {}
    for _ in range(MINUTE + 2):
        ch.publish(b"m", key="q", headers={"customer": "fine"})
        consumer.ack(consumer.expect_delivery().tag)
        sample(node)
    assert findings(node)[0]["blocked", "q"]["count"] == 2


def test_a_stored_offset_beyond_the_end_of_a_stream_is_reported_until_reset(node, ch):
    clients.publish(clients.declare(ch), range(5))
    node.advance(1.1)
    clients.store_as_release_0_4(node, [("audit", 1005), ("billing", 1006)])
    queues, counts = findings(node)
    assert counts == {"name_beyond_end": 1}
    row = queues["name_beyond_end", "s"]
    assert row["count"] == 1001
    assert row["reason"] == "the name 'billing' is at offset 1006, but the stream ends at offset 5"
    node.queue("s").stream.set_named_offset("billing", 0)
    assert findings(node) == ({}, {})


def test_a_slowly_growing_backlog_is_reported_and_then_its_long_wait(node, ch):
    ch.declare_queue("q")
    ch.fill("q", *[b"m"] * 50)
    consumer = node.channel()
    consumer.qos(1)
    consumer.consume("q", "c")
    for step in range(6 * MINUTE):
        if step < 2 * MINUTE:
            ch.publish(b"m", key="q")
        if step % 4 == 0:
            consumer.ack(consumer.expect_delivery().tag)
        sample(node)
        if step == MINUTE + 4:
            assert findings(node)[1] == {"growing": 1}
    assert findings(node)[1] == {"slow": 1}


@pytest.mark.parametrize("is_polled", [False, True])
@pytest.mark.parametrize(
    ("option", "scope"), [("x-delivery-rate", ""), ("x-group-delivery-rate", " per group")]
)
def test_a_rate_limit_is_named_as_the_cause_of_a_backlog(node, ch, option, scope, is_polled):
    groups.declare(ch, **{option.removeprefix("x-"): "1/h"})
    groups.publish(ch, b"a1", b"a2")
    if not is_polled:
        node.channel().consume("q", no_ack=True)
    sample(node)
    found = []
    for _ in range(6 * MINUTE):
        ch.get("q", no_ack=True)
        sample(node)
        found += [(kind, row["reason"]) for (kind, _), row in findings(node)[0].items()]
    reason = f"the rate limit of 1/h{scope} is reached"
    assert {each for _, each in found} == {reason}
    assert (found[0][0], found[2 * MINUTE][0], found[-1][0]) == ("throttled", "throttled", "slow")


def test_a_throttled_group_that_stalls_all_others_is_blocked(node, ch):
    node.broker.context.waiting_per_queue_max = 1
    groups.declare(ch, group_delivery_rate="1/h")
    groups.publish(ch, b"a1", b"a2", b"a3", b"b1")
    ch.consume("q", no_ack=True)
    reason = (
        "the rate limit of 1/h per group is reached and "
        "too many messages are blocked, which stalls all groups"
    )
    for samples in (3, 2 * MINUTE):
        for _ in range(samples):
            sample(node)
        found = {key: row["reason"] for key, row in findings(node)[0].items()}
        assert found == {("blocked", "q"): reason}


def test_only_work_queues_count_as_lacking_consumers(node, ch):
    for name, target, ttl in [("orders", "parked", 0), ("retry", "jobs", 0), ("delay", "x", 9000)]:
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        ch.declare_queue(target)
        ch.declare_queue(name, arguments={**route, "x-message-ttl": ttl})
        ch.publish(b"m", key=name)
    ch.fill(ch.declare_queue(exclusive=True).queue, b"reply")
    node.advance(0.1)
    reasons = {n: row["reason"] for (k, n), row in findings(node)[0].items() if k == "unconsumed"}
    assert reasons == {"parked": "the queue holds dead letters", "jobs": ""}


@pytest.mark.parametrize("has_worker", [False, True])
@pytest.mark.parametrize("ttl_ms", [None, 500, 9000])
def test_a_senders_own_expiration_is_reported_only_without_workers(node, ch, has_worker, ttl_ms):
    ch.declare_queue("q", arguments={} if ttl_ms is None else {"x-message-ttl": ttl_ms})
    if has_worker:
        worker = node.channel()
        worker.call(Basic.Qos(prefetch_count=1), Basic.QosOk)
        worker.consume("q")
        ch.publish(b"long job", key="q")
    ch.publish(b"poll", key="q", properties=Basic.Properties(expiration="1000"))
    node.advance(2.0)
    assert node.queue("q").ledger.totals()["expired"] == 1
    assert bool(drop_findings(node.broker, ())) == (ttl_ms == 500 or not has_worker)


def test_unchanged_queues_are_reported_without_being_judged_again(node, ch):
    for number in range(30):
        ch.declare_queue(f"q{number}")
        ch.fill(f"q{number}", b"m")
    recount(node.broker)
    findings(node)
    ch.delete_queue("q1")
    ch.purge("q2")
    ch.declare_queue("unused")
    ch.purge("q3")
    ch.fill("q3", b"m")
    recount(node.broker)
    found = Findings(node.broker)
    assert found.pending_queues() == [node.queue("q3")]
    found.inspect(node.queue("q3"))
    assert found.variants("unconsumed", 1)["unconsumed"][1] == 28


def pending_kinds(node, minutes):
    """Let time pass, and return the findings that a report gives, as it judges only some queues."""
    for _ in range(minutes * MINUTE):
        sample(node)
    found = Findings(node.broker)
    for queue in found.pending_queues():
        found.inspect(queue)
    return [row[0] for row in found.rows() if row[2]]


def test_a_hung_consumer_without_a_prefetch_limit_is_reported(node, ch):
    ch.declare_queue("q")
    consumer = node.channel()
    consumer.consume("q", "c")
    ch.publish(b"1", key="q", headers={"eta": None})
    ch.publish(b"2", key="q")
    deliveries = [consumer.expect_delivery() for _ in range(2)]
    assert pending_kinds(node, 4) == []
    assert pending_kinds(node, 2) == ["unacknowledged"]
    row = findings(node)[0]["unacknowledged", "q"]
    assert (row["count"], row["connection"]) == (2, node.core_client(consumer.peer).name)
    for delivery in deliveries:
        consumer.ack(delivery.tag)
    assert pending_kinds(node, 1) == []


@pytest.mark.parametrize(
    ("arguments", "headers"),
    [({}, {"task": "t", "eta": "2099-01-01"}), ({"x-consumer-timeout": 9_000_000}, {})],
)
def test_a_message_that_is_held_on_purpose_is_not_reported(node, ch, arguments, headers):
    ch.declare_queue("q", arguments=arguments)
    node.channel().consume("q", "c")
    ch.publish(b"m", key="q", headers=headers)
    assert pending_kinds(node, 6) == []
