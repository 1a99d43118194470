"""The reason under which a queue counts each way of leaving it.

The balance itself is checked after every turn of every in-memory node (semantics/balance.py).
"""

import pytest
from pamqp.commands import Queue, Tx

from amqbroker.queues import reasons
from amqbroker.queues.states import held_count
from tests.core.house import PERSISTENT, core

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def counts(house, name="q"):
    return house.queue(name).ledger.counts(reasons.ALL)


def publish(ch, count, **named):
    for _ in range(count):
        ch.publish(b"m", key="q", **named)


def test_acknowledgements_are_counted_in_every_mode(house, ch):
    ch.declare_queue("q")
    publish(ch, 3)
    ch.ack(ch.must_get("q").tag)
    ch.must_get("q", no_ack=True)
    house.channel().consume("q", no_ack=True)
    publish(ch, 1)
    assert (house.queue("q").ledger.entered, counts(house)) == (4, {"acknowledged": 4})


def test_a_requeue_is_not_a_removal(house, ch):
    ch.declare_queue("q")
    publish(ch, 1)
    ch.nack(ch.must_get("q").tag)
    assert (held_count(house.queue("q")), counts(house)) == (1, {})


def reject(house, ch):
    ch.nack(ch.must_get("q").tag, requeue=False)


def expire(house, ch):
    house.advance(1)


def overflow(house, ch):
    publish(ch, 1)


def requeue(house, ch):
    ch.reject(ch.must_get("q").tag, requeue=True)


DISCARDS = pytest.mark.parametrize(
    ("reason", "arguments", "discard"),
    [
        ("rejected", {}, reject),
        ("expired", {"x-message-ttl": 500}, expire),
        ("overflow", {"x-max-length": 1}, overflow),
        ("delivery_limit", {"x-queue-type": "quorum", "x-delivery-limit": 0}, requeue),
    ],
)


@DISCARDS
def test_a_discard_without_a_dead_letter_exchange_names_its_cause(
    house, ch, reason, arguments, discard
):
    ch.declare_queue("q", durable=True, arguments=arguments)
    publish(ch, 1)
    discard(house, ch)
    assert counts(house) == {reason: 1}


@DISCARDS
@pytest.mark.parametrize("has_target", [True, False])
def test_a_dead_letter_counts_by_its_outcome(house, ch, reason, arguments, discard, has_target):
    if has_target:
        ch.declare_queue("dead")
    ch.declare_queue("q", durable=True, arguments=arguments | TO_DEAD)
    publish(ch, 1)
    discard(house, ch)
    assert counts(house) == {"dead_lettered" if has_target else "no_dead_letter_target": 1}


def test_a_cycle_is_counted_by_the_queue_that_closes_it(house, ch):
    back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch.declare_queue("q", arguments={"x-message-ttl": 0} | TO_DEAD)
    ch.declare_queue("dead", arguments={"x-message-ttl": 0} | back)
    publish(ch, 1)
    house.advance(1)
    assert (counts(house), counts(house, "dead")) == ({"dead_lettered": 1}, {"cycle": 1})


def test_a_refused_dead_letter_is_counted_by_both_queues(house, ch):
    ch.declare_queue("dead", arguments=FULL)
    ch.declare_queue("q", arguments={"x-max-length": 0} | TO_DEAD)
    publish(ch, 1)
    assert (counts(house), counts(house, "dead")) == ({"dead_letter_refused": 1}, {"refused": 1})


def test_a_refused_message_does_not_enter(house, ch):
    ch.declare_queue("q", arguments=FULL)
    publish(ch, 2)
    assert (house.queue("q").ledger.entered, counts(house)) == (0, {"refused": 2})


def test_a_refused_message_enters_if_it_is_dead_lettered(house, ch):
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=FULL | {"x-overflow": "reject-publish-dlx"} | TO_DEAD)
    publish(ch, 1)
    assert counts(house) == {"refused": 1, "dead_lettered": 1}


def test_the_publishes_of_a_refused_commit_are_counted(house, ch):
    ch.declare_queue("q", arguments=FULL)
    ch.call(Tx.Select(), Tx.SelectOk)
    publish(ch, 3)
    ch.send(Tx.Commit())
    assert counts(house) == {"refused": 3}


def test_a_purge_counts_only_waiting_messages(house, ch):
    ch.declare_queue("q")
    publish(ch, 3)
    ch.must_get("q")
    ch.call(Queue.Purge(queue="q"), Queue.PurgeOk)
    assert (held_count(house.queue("q")), counts(house)) == (1, {"purged": 2})


@pytest.mark.parametrize("queue_type", ["classic", "stream"])
def test_the_node_counts_the_messages_of_a_deleted_queue(house, ch, queue_type):
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": queue_type})
    publish(ch, 3)
    ch.call(Queue.Delete(queue="q"), Queue.DeleteOk)
    assert core(house.node).turn.ledger.totals.count(reasons.QUEUE_DELETED) == 3


def test_a_queue_that_expires_with_messages_is_logged(house, ch):
    for name in ("q", "empty"):
        ch.declare_queue(name, arguments={"x-expires": 1000})
    publish(ch, 2)
    house.advance(2)
    deleted = [line for line in house.log_lines if "deleted" in line]
    assert deleted == ["queue 'q' in vhost '/' was deleted with 2 messages"]


def test_a_forward_jump_of_the_clock_is_logged(house, ch):
    house.clock_set_s += 3600
    house.node.check_clock(house.now)
    house.run()
    assert any("jumped forward by 3600 s" in line for line in house.log_lines)


def test_retention_is_counted(house, ch):
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "1s"})
    publish(ch, 3)
    house.advance(5)
    assert counts(house) == {"retention": 3}


def test_a_restart_opens_a_new_ledger_with_the_recovered_messages(house, ch):
    ch.declare_queue("q", durable=True)
    publish(ch, 3, properties=PERSISTENT)
    ch.ack(ch.must_get("q").tag)
    since_ms = house.queue("q").ledger.since_ms
    house.advance(1)
    house.restart(clean=False)
    ledger = house.queue("q").ledger
    assert (ledger.at_start, ledger.entered, counts(house)) == (2, 0, {})
    assert ledger.since_ms > since_ms
