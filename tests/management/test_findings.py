"""Queues that need attention."""

from amqbroker.management.findings import COLUMNS, LISTED_QUEUES_MAX, Findings
from amqbroker.management.queue_settings import pause_queue
from amqbroker.traffic import SAMPLE_INTERVAL_S
from tests.core.house import core
from tests.queues.streams import clients
from tests.sessions.test_sampling import sample

MINUTE = 60 // SAMPLE_INTERVAL_S


def findings(house):
    """The queues by what was found of them, and how many there are of each kind."""
    found = Findings(core(house.node))
    for queue in core(house.node).all_queues():
        found.inspect(queue)
    rows = [dict(zip(COLUMNS, row, strict=True)) for row in found.rows()]
    counts = {row["kind"]: row["count"] for row in rows if not row["name"] and row["count"]}
    return {(row["kind"], row["name"]): row for row in rows if row["name"]}, counts


def test_messages_that_nobody_consumes(house, ch):
    for number in range(LISTED_QUEUES_MAX + 2):
        ch.declare_queue(f"q{number}")
        ch.fill(f"q{number}", *[b"m"] * (number + 1))
    ch.declare_queue("empty")
    queues, counts = findings(house)
    assert counts == {"unconsumed": LISTED_QUEUES_MAX + 2}
    assert [name for _, name in queues][:2] == ["q11", "q10"]
    assert len(queues) == LISTED_QUEUES_MAX


def test_a_consumer_that_takes_nothing_although_messages_wait(house, ch):
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2")
    consumer = house.channel()
    consumer.qos(1)
    consumer.consume("q", "c")
    last = consumer.expect_delivery()
    for _ in range(MINUTE + 1):
        sample(house)
    queues, _ = findings(house)
    row = queues["idle", "q"]
    assert (row["count"], row["reason"]) == (1, "the prefetch limit of 1 is reached")
    assert row["connection"] == house.core_client(consumer.peer).name
    ch.fill("q", b"3")
    consumer.ack(last.tag)
    sample(house)
    assert findings(house)[0] == {}


def test_a_queue_that_grows_in_spite_of_its_consumer(house, ch):
    ch.declare_queue("q")
    consumer = house.channel()
    consumer.qos(1)
    consumer.consume("q", "c")
    for _ in range(MINUTE):
        sample(house)
        for _ in range(2 * SAMPLE_INTERVAL_S):
            ch.publish(b"m", key="q")
        consumer.ack(consumer.expect_delivery().tag)
    sample(house)
    row = findings(house)[0]["growing", "q"]
    assert 1 < row["growth"] < 2


def test_dead_letters_of_the_last_hour(house, ch):
    ch.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "d"}
    )
    sample(house)
    ch.fill("q", b"1", b"2")
    for _ in range(2):
        ch.reject(ch.must_get("q").tag, requeue=False)
    sample(house)
    queues, _ = findings(house)
    assert queues["dying", "q"]["count"] == 2
    assert core(house.node).turn.dead_letter_counts == [0, 0, 2, 0]
    house.advance(3600.0)
    sample(house)
    assert findings(house) == ({}, {})


def test_a_paused_queue_is_reported_at_once(house, ch):
    ch.declare_queue("q")
    pause_queue(core(house.node), "/", "q", True)
    ch.fill("q", b"1")
    assert findings(house)[0]["unconsumed", "q"]["reason"] == "the queue is paused"
    house.channel().consume("q", "c")
    assert findings(house)[0]["idle", "q"]["reason"] == "the queue is paused"


def test_a_stuck_group_is_reported_while_other_groups_flow(house, ch):
    ch.declare_queue("q", arguments={"x-group-header": "customer"})
    consumer = house.channel()
    consumer.consume("q", "c")
    for _ in range(3):
        ch.publish(b"m", key="q", headers={"customer": "stuck"})
    consumer.expect_delivery()
    assert findings(house)[0] == {}
    for _ in range(MINUTE + 2):
        ch.publish(b"m", key="q", headers={"customer": "fine"})
        consumer.ack(consumer.expect_delivery().tag)
        sample(house)
    assert findings(house)[0]["blocked", "q"]["count"] == 2


def test_a_name_stored_far_beyond_the_end_of_a_stream_is_reported_until_it_is_reset(house, ch):
    clients.publish(clients.declare(ch), range(5))
    house.advance(1.1)
    clients.store_as_release_0_4(house, [("audit", 1005), ("billing", 1006)])
    queues, counts = findings(house)
    assert counts == {"name_beyond_end": 1}
    row = queues["name_beyond_end", "s"]
    assert row["count"] == 1001
    assert row["reason"] == "the name 'billing' is at offset 1006, but the stream ends at offset 5"
    house.queue("s").stream.set_named_offset("billing", 0)
    assert findings(house) == ({}, {})
