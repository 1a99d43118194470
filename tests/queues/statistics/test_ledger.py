"""The ledger counts every removal from a queue under the correct reason.

The ledger's balance is checked after every turn of every in-memory node.
"""

import pytest
from pamqp.commands import Queue, Tx

from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons
from tests.support.messages import PERSISTENT

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def counts(node, name="q"):
    return node.queue(name).ledger.counts(reasons.ALL)


def publish(ch, count, **named):
    for _ in range(count):
        ch.publish(b"m", key="q", **named)


def test_acknowledgements_are_counted_in_every_mode(node, ch):
    ch.declare_queue("q")
    publish(ch, 3)
    ch.ack(ch.must_get("q").tag)
    ch.must_get("q", no_ack=True)
    node.channel().consume("q", no_ack=True)
    publish(ch, 1)
    assert (node.queue("q").ledger.entered, counts(node)) == (4, {"acknowledged": 4})


def test_a_requeue_is_not_counted_as_a_removal(node, ch):
    ch.declare_queue("q")
    publish(ch, 1)
    ch.nack(ch.must_get("q").tag)
    assert (held_count(node.queue("q")), counts(node)) == (1, {})


def reject(node, ch):
    ch.nack(ch.must_get("q").tag, requeue=False)


def expire(node, ch):
    node.advance(1)


def overflow(node, ch):
    publish(ch, 1)


def requeue(node, ch):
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
def test_a_discard_without_a_dead_letter_exchange_is_counted_by_cause(
    node, ch, reason, arguments, discard
):
    ch.declare_queue("q", durable=True, arguments=arguments)
    publish(ch, 1)
    discard(node, ch)
    assert counts(node) == {reason: 1}


@DISCARDS
@pytest.mark.parametrize("has_target", [True, False])
def test_a_dead_letter_is_counted_by_its_outcome(node, ch, reason, arguments, discard, has_target):
    if has_target:
        ch.declare_queue("dead")
    ch.declare_queue("q", durable=True, arguments=arguments | TO_DEAD)
    publish(ch, 1)
    discard(node, ch)
    assert counts(node) == {"dead_lettered" if has_target else "no_dead_letter_target": 1}


def test_a_dead_letter_cycle_is_counted_by_the_queue_that_closes_it(node, ch):
    back = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch.declare_queue("q", arguments={"x-message-ttl": 0} | TO_DEAD)
    ch.declare_queue("dead", arguments={"x-message-ttl": 0} | back)
    publish(ch, 1)
    node.advance(1)
    assert (counts(node), counts(node, "dead")) == ({"dead_lettered": 1}, {"cycle": 1})


def test_a_refused_dead_letter_is_counted_by_both_queues(node, ch):
    ch.declare_queue("dead", arguments=FULL)
    ch.declare_queue("q", arguments={"x-max-length": 0} | TO_DEAD)
    publish(ch, 1)
    assert (counts(node), counts(node, "dead")) == ({"dead_letter_refused": 1}, {"refused": 1})


def test_a_refused_message_is_not_counted_as_entered(node, ch):
    ch.declare_queue("q", arguments=FULL)
    publish(ch, 2)
    assert (node.queue("q").ledger.entered, counts(node)) == (0, {"refused": 2})


def test_reject_publish_dlx_counts_a_refusal_and_a_dead_letter(node, ch):
    ch.declare_queue("dead")
    ch.declare_queue("q", arguments=FULL | {"x-overflow": "reject-publish-dlx"} | TO_DEAD)
    publish(ch, 1)
    assert counts(node) == {"refused": 1, "dead_lettered": 1}


def test_the_publishes_of_a_refused_commit_are_counted(node, ch):
    ch.declare_queue("q", arguments=FULL)
    ch.call(Tx.Select(), Tx.SelectOk)
    publish(ch, 3)
    ch.send(Tx.Commit())
    assert counts(node) == {"refused": 3}


def test_a_purge_counts_only_waiting_messages(node, ch):
    ch.declare_queue("q")
    publish(ch, 3)
    ch.must_get("q")
    ch.call(Queue.Purge(queue="q"), Queue.PurgeOk)
    assert (held_count(node.queue("q")), counts(node)) == (1, {"purged": 2})


@pytest.mark.parametrize("queue_type", ["classic", "stream"])
def test_the_node_counts_the_messages_of_a_deleted_queue(node, ch, queue_type):
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": queue_type})
    publish(ch, 3)
    ch.call(Queue.Delete(queue="q"), Queue.DeleteOk)
    assert node.broker.context.ledger.totals.count(reasons.QUEUE_DELETED) == 3


def test_a_queue_that_expires_with_messages_is_logged(node, ch):
    for name in ("q", "empty"):
        ch.declare_queue(name, arguments={"x-expires": 1000})
    publish(ch, 2)
    node.advance(2)
    deleted = [line for line in node.log_lines if "deleted" in line]
    assert deleted == ["queue 'q' in vhost '/' was deleted with 2 messages"]


def test_a_forward_jump_of_the_clock_is_logged(node, ch):
    node.clock_set_s += 3600
    node.node.check_clock(node.now)
    node.run()
    assert any("jumped forward by 3600 s" in line for line in node.log_lines)


def test_stream_messages_removed_by_retention_are_counted(node, ch):
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "1s"})
    publish(ch, 3)
    node.advance(5)
    assert counts(node) == {"retention": 3}


def test_a_restart_opens_a_new_ledger_with_the_recovered_messages(node, ch):
    ch.declare_queue("q", durable=True)
    publish(ch, 3, properties=PERSISTENT)
    ch.ack(ch.must_get("q").tag)
    since_ms = node.queue("q").ledger.since_ms
    node.advance(1)
    node.restart(clean=False)
    ledger = node.queue("q").ledger
    assert (ledger.at_start, ledger.entered, counts(node)) == (2, 0, {})
    assert ledger.since_ms > since_ms
