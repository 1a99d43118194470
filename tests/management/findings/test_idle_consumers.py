"""The reasons why a consumer is idle although messages are ready."""

import pytest

from amqbroker.management.findings.idle_consumers import idle_reason
from amqbroker.management.findings.queue_problems import chosen_name


@pytest.fixture
def reasons(node, ch):
    """A function that declares and fills the queue `q`.

    That function returns another, which lists the idle reason of each of the queue's consumers.
    """

    def find(**how):
        ch.declare_queue("q", **how)
        ch.fill("q", *[b"m"] * 5)
        return lambda: [idle_reason(each) for each in node.queue("q").consumers.all]

    return find


def test_a_consumers_client_name_hides_the_password_of_a_url(node, ch):
    client = node.core_client(ch.peer)
    client.hello.connection_name = "amqp://app:secret@mq"
    assert chosen_name(client) == "amqp://app:***@mq"


def test_the_idle_reason_names_the_consumer_prefetch_limit(node, reasons):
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


def test_the_idle_reason_names_the_channel_prefetch_limit(node, reasons):
    found = reasons()
    consumer = node.channel()
    consumer.qos(3, global_=True)
    consumer.consume("q", "c")
    assert found() == ["the channel prefetch limit of 3 is reached"]


def test_the_idle_reason_names_the_single_active_consumer(node, reasons):
    found = reasons(arguments={"x-single-active-consumer": True})
    for tag in ("a", "b"):
        consumer = node.channel()
        consumer.qos(1)
        consumer.consume("q", tag)
    assert found() == [
        "the prefetch limit of 1 is reached",
        "another consumer is the single active consumer",
    ]


def test_the_idle_reason_names_blocked_message_groups(node, ch):
    ch.declare_queue("q", arguments={"x-group-header": "customer"})
    for _ in range(2):
        ch.publish(b"m", key="q", headers={"customer": "ann"})
    node.channel().consume("q", "c")
    (consumer,) = node.queue("q").consumers.all
    assert idle_reason(consumer) == "all ready messages are blocked by their groups"


def test_the_idle_reason_names_a_client_that_is_not_reading(node, reasons, ch):
    found = reasons()
    consumer = node.channel()
    node.core_client(consumer.peer).output_size_max = 0
    consumer.consume("q", "c")
    assert found() == ["the client is not reading from its socket"]
