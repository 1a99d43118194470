"""Why a consumer gets nothing although messages wait."""

import pytest

from amqbroker.management.idle import idle_reason


@pytest.fixture
def reasons(node, ch):
    """The reasons of the consumers of a queue with five messages, after somebody has begun to
    consume it."""

    def find(**how):
        ch.declare_queue("q", **how)
        ch.fill("q", *[b"m"] * 5)
        return lambda: [idle_reason(each) for each in node.queue("q").consumers.all]

    return find


def test_a_full_prefetch(node, reasons):
    found = reasons()
    consumer = node.channel()
    consumer.qos(2)
    consumer.consume("q", "c")
    assert found() == ["the prefetch limit of 2 is reached"]
    for _ in range(2):
        last = consumer.expect_delivery()
    consumer.ack(last.tag, multiple=True)
    assert found() == ["the prefetch limit of 2 is reached"]
    node.channel().purge("q")
    assert found() == [""]


def test_a_full_prefetch_of_the_channel(node, reasons):
    found = reasons()
    consumer = node.channel()
    consumer.qos(3, global_=True)
    consumer.consume("q", "c")
    assert found() == ["the channel prefetch limit of 3 is reached"]


def test_another_consumer_is_the_active_one(node, reasons):
    found = reasons(arguments={"x-single-active-consumer": True})
    for tag in ("a", "b"):
        consumer = node.channel()
        consumer.qos(1)
        consumer.consume("q", tag)
    assert found() == [
        "the prefetch limit of 1 is reached",
        "another consumer is the single active consumer",
    ]


def test_messages_of_groups_that_are_out(node, ch):
    ch.declare_queue("q", arguments={"x-group-header": "customer"})
    for _ in range(2):
        ch.publish(b"m", key="q", headers={"customer": "ann"})
    node.channel().consume("q", "c")
    (consumer,) = node.queue("q").consumers.all
    assert idle_reason(consumer) == "all ready messages are blocked by their groups"


def test_a_client_that_does_not_read(node, reasons, ch):
    found = reasons()
    consumer = node.channel()
    node.core_client(consumer.peer).output_size_max = 0
    consumer.consume("q", "c")
    assert found() == ["the client is not reading from its socket"]
