"""Counting the messages that reach no queue."""

import pytest
from pamqp.commands import Basic

from amqbroker.queues.statistics import reasons

ID = "0b0e7a52-6c0f-4f0e-9d3b-5a1c2e4f6a78"


def counted(node, name=""):
    traffic = node.vhost().exchanges[name].traffic
    return traffic.dropped, traffic.returned


def test_a_dropped_unroutable_message_is_logged_but_a_returned_one_is_not(node, ch):
    ch.publish(b"m", key="returned", mandatory=True)
    ch.publish(b"m", key="dropped")
    assert counted(node) == (1, 1)
    (line,) = [line for line in node.log_lines if "unroutable" in line]
    assert "routing key: 'dropped'" in line


def test_a_direct_reply_counts_as_unroutable_once_its_requester_is_gone(node, ch):
    ch.declare_queue("requests")
    ch.consume("amq.rabbitmq.reply-to", "replies", no_ack=True)
    ch.publish(b"m", key="requests", properties=Basic.Properties(reply_to="amq.rabbitmq.reply-to"))
    server = node.channel()
    address = server.must_get("requests", no_ack=True).properties.reply_to
    server.publish(b"reply", key=address)
    assert (ch.expect_delivery().body, counted(node)) == (b"reply", (0, 0))
    ch.cancel("replies")
    server.publish(b"late", key=address)
    assert counted(node) == (1, 0)
    assert node.broker.context.ledger.drops.current() == []


def test_a_reply_to_a_departed_caller_is_routine_but_a_misspelled_key_is_not(node, ch):
    reply = Basic.Properties(correlation_id="1")
    ch.publish(b"m", key="ordres", properties=reply)
    ch.publish(b"m", key="amq.gen-abc", properties=reply)
    totals = node.broker.context.ledger.totals
    assert (totals.count(reasons.UNROUTABLE), totals.count(reasons.NO_LISTENER)) == (1, 1)


@pytest.mark.parametrize("name", ["celeryev", "celery.pidbox", "reply.celery.pidbox"])
def test_celery_broadcasts_are_counted_but_not_reported(node, ch, name):
    ch.declare_exchange(name, "fanout")
    ch.publish(b"m", exchange=name)
    ledger = node.broker.context.ledger
    assert (counted(node, name), ledger.drops.current()) == ((1, 0), [])
    assert ledger.totals.count(reasons.NO_LISTENER) == 1
    assert ledger.totals.count(reasons.UNROUTABLE) == 0


def test_an_unroutable_delayed_message_is_counted_when_its_delay_ends(node, ch):
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    ch.publish(b"m", exchange="later", properties=Basic.Properties(headers={"x-delay": 1000}))
    assert counted(node, "later") == (0, 0)
    node.advance(2)
    assert counted(node, "later") == (1, 0)
    assert node.broker.context.ledger.totals.count(reasons.UNROUTABLE) == 1
    assert node.broker.context.ledger.totals.count(reasons.MOVED) == 0


@pytest.mark.parametrize(
    ("exchange", "key", "delivery_mode", "is_reported"),
    [
        ("events", f"orders.{ID}.paid", 2, True),
        ("events", f"orders.{ID}.paid", 1, True),
        ("events", ID, 2, True),
        ("rpc", "orders", 1, True),
        ("", ID, 2, False),
        ("", f"reply_{ID.replace('-', '')}", 2, False),
        ("nameko-rpc", ID, 2, False),
        ("easy_net_q_rpc", f"easynetq.response.{ID}", 1, False),
        ("calls", "amq.gen-abc", 2, False),
        ("RpcExchange", ID, 2, False),
        ("calls", f"response-{ID}", 2, False),
        ("calls", f"{ID}.reply", 2, False),
        ("calls", f"rpc.reply-shop-{ID}", 2, False),
        ("calls", ID, 1, False),
    ],
)
def test_an_event_with_ids_is_not_a_late_reply(node, ch, exchange, key, delivery_mode, is_reported):
    if exchange:
        ch.declare_exchange(exchange, "topic")
    properties = Basic.Properties(correlation_id="1", delivery_mode=delivery_mode)
    ch.publish(b"m", exchange=exchange, key=key, properties=properties)
    ledger = node.broker.context.ledger
    assert ledger.totals.count(reasons.UNROUTABLE) == len(ledger.drops.current()) == is_reported
