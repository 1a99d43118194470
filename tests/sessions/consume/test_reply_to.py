"""Direct reply-to: reply addresses, and requesters that do not read their replies."""

import pytest
from pamqp.commands import Basic, Tx
from pamqp.common import FieldTable

from amqbroker.core.names import REPLY_PREFIX, REPLY_QUEUE
from amqbroker.errors import PRECONDITION_FAILED, ChannelException
from amqbroker.sessions.consume.reply_to import (
    BACKLOG_FACTOR,
    ReplyConsumer,
    deliver_reply,
    own_reply_address,
)
from amqbroker.sessions.registry import registry_of
from amqbroker.wire.writer import deliver_prefix
from tests.support.factories import make_channel, make_message
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_only_a_channel_that_consumes_replies_has_a_reply_address() -> None:
    channel = make_channel()
    with pytest.raises(ChannelException) as caught:
        own_reply_address(channel)
    assert caught.value.code == PRECONDITION_FAILED
    channel.reply_consumer = ReplyConsumer(channel, "t", "g-1", deliver_prefix("t"))
    assert own_reply_address(channel) == "amq.rabbitmq.reply-to.g-1"


def test_a_reply_consumer_cannot_reuse_a_consumer_tag(ch: Channel) -> None:
    ch.declare_queue("q")
    ch.consume("q", "t")
    ch.send(Basic.Consume(queue=REPLY_QUEUE, consumer_tag="t", no_ack=True))
    ch.peer.expect_connection_close(530, "NOT_ALLOWED - attempt to reuse consumer tag 't'")


def test_output_for_a_requester_that_does_not_read_is_bounded() -> None:
    """Replies have no queue to wait in, so the excess is dropped silently."""
    channel = make_channel()
    channel.client.output_size_max = 1000
    consumer = ReplyConsumer(channel, "t", "g-1", deliver_prefix("t"))
    message = make_message(b"x" * 10_000)
    for _ in range(100):
        deliver_reply(consumer, message)
    assert 0 < channel.client.output.size() <= 1000 * BACKLOG_FACTOR + 11_000


@pytest.mark.parametrize("end", ["cancel", "channel", "connection"])
def test_a_reply_consumer_is_unregistered_on_cancel_or_close(
    node: MemoryNode, ch: Channel, end: str
) -> None:
    tag = ch.consume(REPLY_QUEUE, no_ack=True)
    assert len(registry_of(node.broker).reply_consumers) == 1
    if end == "cancel":
        ch.cancel(tag)
    elif end == "channel":
        ch.close()
    else:
        ch.peer.drop()
    assert registry_of(node.broker).reply_consumers == {}


def test_each_channel_has_its_own_reply_address(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("service")
    other = ch.peer.open_channel()
    for channel in (ch, other):
        channel.consume(REPLY_QUEUE, no_ack=True)
    other.publish(b"?", key="service", properties=Basic.Properties(reply_to=REPLY_QUEUE))
    request = ch.must_get("service", no_ack=True)
    ch.publish(b"!", key=str(request.properties.reply_to))
    assert other.expect_delivery(b"!").redelivered is False
    ch.expect_nothing()


def _address_of(ch: Channel, requester: Channel) -> str:
    """Send a request to the queue `service`, and return its `reply_to` address."""
    requester.consume(REPLY_QUEUE, no_ack=True)
    requester.publish(b"?", key="service", properties=Basic.Properties(reply_to=REPLY_QUEUE))
    return str(ch.must_get("service", no_ack=True).properties.reply_to)


def test_a_requester_gets_a_reply_once_and_without_the_bcc_header(ch: Channel) -> None:
    ch.declare_queue("service")
    requester, other = ch.peer.open_channel(), ch.peer.open_channel()
    address, second = _address_of(ch, requester), _address_of(ch, other)
    headers: FieldTable = {
        "CC": [address, second],
        "BCC": [address, REPLY_PREFIX, REPLY_PREFIX + "nobody"],
    }
    ch.publish(b"!", key=address, mandatory=True, properties=Basic.Properties(headers=headers))
    for channel in (requester, other):
        assert channel.expect_delivery(b"!").headers == {"CC": [address, second]}
        channel.expect_nothing()
    ch.expect_nothing()


def test_reply_addresses_work_only_through_the_default_exchange(ch: Channel) -> None:
    ch.declare_queue("service")
    requester = ch.peer.open_channel()
    address = _address_of(ch, requester)
    properties = Basic.Properties(headers={"CC": [address]})
    ch.publish(b"!", exchange="amq.direct", key=address, mandatory=True, properties=properties)
    assert ch.expect_return().body == b"!"
    requester.expect_nothing()


def test_direct_replies_bypass_transactions(ch: Channel) -> None:
    ch.declare_queue("service")
    requester = ch.peer.open_channel()
    address = _address_of(ch, requester)
    server = ch.peer.open_channel()
    server.call(Tx.Select(), Tx.SelectOk)
    server.publish(b"!", key=address, mandatory=True)
    requester.expect_delivery(b"!")
    server.call(Tx.Rollback(), Tx.RollbackOk)
    requester.expect_nothing()
    server.publish(b"again", key=address, mandatory=True)
    requester.expect_delivery(b"again")
    server.call(Tx.Commit(), Tx.CommitOk)
    requester.expect_nothing()
    server.expect_nothing()
