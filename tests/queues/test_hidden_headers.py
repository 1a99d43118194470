"""Ordinary clients never see a link id header. tests/semantics covers the BCC header."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.actions import MESSAGE_COLUMNS, message_row
from tests.queues.deduplication.link_ids import declare, send, take
from tests.support.queues.paging import PagingNode


@pytest.mark.parametrize("headers", [None, {"h": 1}])
@pytest.mark.parametrize("destination", [{"x-link-ids": True}, {}])
def test_a_consumer_receives_the_properties_without_the_link_id(ch, node, headers, destination):
    declare(ch, "source")
    ch.declare_queue("q", arguments=destination)
    properties = Basic.Properties(content_type="a/b", headers=headers, message_id="m")
    ch.fill("source", b"1", b"2", properties=properties)
    ch.consume("q", no_ack=True)
    send(node.channel(), "q", *take(node.channel(), "source", 2))
    assert dict(ch.expect_delivery().properties) == dict(properties)
    assert dict(node.channel().must_get("source").properties) == dict(properties)


def test_a_link_receives_the_id_but_no_bcc(ch, node):
    declare(ch, "q")
    ch.publish(key="q", headers={"BCC": ["nobody"]})
    [message] = take(node.channel(), "q")
    assert list(message.properties.headers) == ["x-link-id"]


def test_peek_and_leases_hide_the_link_id(ch, node):
    declare(ch, "q")
    ch.fill("q", b"1")
    row = message_row(node.queue("q").line.ready.head().message, False, 0, 10)
    assert dict(zip(MESSAGE_COLUMNS, row, strict=True))["properties"] == {}


def test_a_delayed_exchange_keeps_the_link_id_hidden(ch, node):
    declare(ch, "source")
    ch.declare_queue("q")
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    ch.bind("q", "later")
    ch.publish(key="source", headers={"x-delay": 1000})
    [message] = take(node.channel(), "source")
    ch.publish(exchange="later", properties=message.properties)
    node.advance(2)
    assert list(ch.must_get("q").properties.headers) == ["x-delay"]


def test_the_link_id_of_a_paged_out_message_stays_hidden():
    node = PagingNode()
    ch = node.channel()
    declare(ch, "q")
    ch.fill("q", b"1", b"2", b"3", b"4")
    assert node.queue("q").line.ready.on_disk_count > 0
    assert [ch.must_get("q").properties.headers for _ in range(4)] == [None] * 4
