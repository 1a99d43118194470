"""Direct reply-to."""

from pamqp.commands import Basic, Queue, Tx

from tests.support import wire
from tests.support.peer import Channel

from .conftest import Bench
from .marks import differs_on_reference

PSEUDO = "amq.rabbitmq.reply-to"
PASSIVE = 1


def _requester(bench: Bench) -> tuple[Channel, Channel, str, str]:
    """Send a request. Return both channels, the request queue and the reply address."""
    ch, responder = bench.channel(), bench.channel()
    queue = bench.name()
    responder.declare_queue(queue)
    ch.consume(PSEUDO, "replies", no_ack=True)
    ch.publish(b"question", key=queue, properties=Basic.Properties(reply_to=PSEUDO))
    responder.wait_ready(queue, 1)
    address = responder.must_get(queue, no_ack=True).properties.reply_to or ""
    return ch, responder, queue, address


def test_reply_consumer_cannot_acknowledge(ch: Channel) -> None:
    ch.fails(
        Basic.Consume(queue=PSEUDO),
        406,
        "PRECONDITION_FAILED - reply consumer cannot acknowledge",
    )


def test_one_reply_consumer_per_channel(ch: Channel) -> None:
    ch.consume(PSEUDO, no_ack=True)
    ch.fails(
        Basic.Consume(queue=PSEUDO, no_ack=True),
        406,
        "PRECONDITION_FAILED - reply consumer already set",
    )
    other = ch.peer.open_channel()
    other.consume(PSEUDO, no_ack=True)


def test_a_reply_reaches_the_requesting_consumer(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    assert address.startswith(PSEUDO + ".")
    responder.confirm()
    responder.publish(
        b"answer", key=address, properties=Basic.Properties(correlation_id="7", headers={"h": 1})
    )
    responder.expect_confirms(1)
    reply = ch.expect_delivery(b"answer", "replies")
    assert (reply.method["exchange"], reply.method["routing_key"]) == ("", address)
    assert reply.properties.correlation_id == "7"
    assert reply.headers == {"h": 1}


def test_a_request_needs_a_reply_consumer_on_its_own_channel(bench: Bench) -> None:
    ch = bench.channel()
    other = ch.peer.open_channel()
    other.consume(PSEUDO, no_ack=True)
    ch.publish(exchange="amq.direct", properties=Basic.Properties(reply_to=PSEUDO))
    ch.expect_channel_close(
        406,
        "PRECONDITION_FAILED - fast reply consumer does not exist",
        method=Basic.Publish,
    )


def test_other_reply_addresses_are_left_alone(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.consume(PSEUDO, no_ack=True)
    ch.fill(queue, b"m", properties=Basic.Properties(reply_to="my-queue"))
    assert ch.must_get(queue).properties.reply_to == "my-queue"


def test_replies_to_stale_address_are_dropped(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    ch.peer.close()
    responder.confirm()
    responder.publish(b"answer", key=address)
    responder.expect_confirms(1)
    responder.expect_nothing()


@differs_on_reference("RabbitMQ delivers the reply and returns it as well")
def test_mandatory_replies_to_valid_address_are_routed(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    responder.publish(b"answer", key=address, mandatory=True)
    ch.expect_delivery(b"answer")
    responder.expect_nothing()


def test_mandatory_replies_to_stale_address_are_returned(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    ch.peer.close()
    responder.publish(b"answer", key=address, mandatory=True)
    assert responder.expect_return().body == b"answer"


def test_replies_do_not_wait_for_a_commit(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    responder.call(Tx.Select(), Tx.SelectOk)
    responder.publish(b"answer", key=address)
    ch.expect_delivery(b"answer")
    responder.call(Tx.Commit(), Tx.CommitOk)
    ch.expect_nothing()


def test_a_reply_address_also_works_as_a_cc_or_bcc_key(bench: Bench) -> None:
    ch, responder, queue, address = _requester(bench)
    for name in ("CC", "BCC"):
        responder.publish(
            b"answer", key=queue, properties=Basic.Properties(headers={name: [address]})
        )
        reply = ch.expect_delivery(b"answer", "replies")
        assert (reply.method["routing_key"], "BCC" in (reply.headers or {})) == (queue, False)
        responder.wait_ready(queue, 1)
        responder.must_get(queue, no_ack=True)


def test_declaring_a_reply_address_succeeds_only_while_its_consumer_exists(
    bench: Bench,
) -> None:
    ch, responder, _, address = _requester(bench)
    for bits in (PASSIVE, 0):
        responder.peer.send_raw(wire.queue_declare(responder.number, address, {}, bits))
        ok = responder.expect(Queue.DeclareOk)
        assert (ok.queue, ok.message_count, ok.consumer_count) == (address, 0, 1)
    ch.peer.close()
    responder.declare_queue(PSEUDO)
    responder.peer.send_raw(wire.queue_declare(responder.number, address, {}, PASSIVE))
    responder.expect_channel_close(404, f"NOT_FOUND - no queue '{address}' in vhost '/'")


@differs_on_reference("RabbitMQ looks for a queue of that name and finds none")
def test_binding_a_reply_address_has_no_effect(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    arguments = b"\0\0" + wire.short_string(address) + wire.short_string("amq.fanout")
    responder.peer.send_raw(wire.method(responder.number, 50, 20, arguments + bytes(6)))
    responder.expect(Queue.BindOk)
    nowait = arguments + b"\0\1" + bytes(4)
    responder.peer.send_raw(wire.method(responder.number, 50, 20, nowait))
    responder.publish(b"m", exchange="amq.fanout")
    responder.expect_nothing()
    ch.expect_nothing()


def test_cancel_invalidates_the_reply_address(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    ch.cancel("replies")
    responder.publish(b"late", key=address)
    responder.expect_nothing()
    ch.expect_nothing()
    ch.publish(exchange="amq.direct", properties=Basic.Properties(reply_to=PSEUDO))
    ch.expect_channel_close(406)


def test_channel_close_invalidates_the_reply_address(bench: Bench) -> None:
    ch, responder, _, address = _requester(bench)
    ch.close()
    ch.open()
    ch.sync()
    responder.peer.send_raw(wire.queue_declare(responder.number, address, {}, PASSIVE))
    responder.expect_channel_close(404)


def test_replies_do_not_count_as_deliveries(bench: Bench) -> None:
    ch, responder, queue, address = _requester(bench)
    responder.fill(queue, b"1", b"2")
    assert ch.must_get(queue).tag == 1
    responder.publish(b"answer", key=address)
    ch.expect_delivery(b"answer", "replies")
    assert ch.must_get(queue).tag == 2
