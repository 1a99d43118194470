"""`x-stream-initial-offset` numbers a stream's first message, as in RabbitMQ 4.4."""

import pytest
from pamqp.commands import Queue

from amqbroker.management.errors import ManagementError
from amqbroker.management.queue_settings import change_queue
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.queues.streams import BILLING, Reader, declare, limit, publish

ARGUMENT = "x-stream-initial-offset"
# The second is beyond a cluster's first reservation, and the third is the maximum.
STARTS = [1000, 1 << 40, 1 << 61]


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("position", ["first", "next", "last", 0])
def test_a_consumer_of_the_empty_stream_gets_the_first_message(node, start, position):
    ch = declare(node.channel(), {ARGUMENT: start})
    reader = Reader(node.channel(), position, BILLING)
    publish(ch, range(2))
    assert reader.offsets() == [start, start + 1]


@pytest.mark.parametrize("clean", [False, True])
def test_the_numbering_survives_restarts_and_retention(node, clean):
    declare(node.channel(), {ARGUMENT: 1000})
    node.restart(clean=clean)
    publish(node.channel(), range(3))
    limit(node, {"max-age": "1s"})
    node.advance(3)
    node.restart(clean=clean)
    publish(node.channel(), [3])
    assert Reader(node.channel()).offsets() == [1003]


@pytest.mark.long
@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("earlier", [0, 2])
def test_a_failover_keeps_the_messages_and_their_offsets(start, earlier):
    cluster = MemoryCluster()
    publish(declare(channel(cluster, "b"), {ARGUMENT: start}), range(earlier))
    cluster.advance(0.2)
    cluster.nodes[queue(cluster, "c", "s").leader].stop()
    cluster.advance(10.0)
    ch = channel(cluster, "c")
    publish(ch, range(earlier, 4))
    reader = Reader(ch)
    cluster.advance(2.5)
    assert reader.numbers() == [0, 1, 2, 3]
    assert reader.offsets() == list(range(start, start + 4))


@pytest.mark.parametrize(
    "arguments",
    [
        {ARGUMENT: -1},
        {ARGUMENT: "7"},
        {ARGUMENT: (1 << 61) + 1},
        {ARGUMENT: 7, "x-queue-type": "quorum"},
    ],
)
def test_an_invalid_offset_is_refused(ch, arguments):
    ch.send(
        Queue.Declare(queue="s", durable=True, arguments={"x-queue-type": "stream"} | arguments)
    )
    assert ARGUMENT in ch.expect_channel_close(406).reply_text


def test_the_offset_cannot_change(node, ch):
    declare(ch, {ARGUMENT: 7})
    with pytest.raises(ManagementError, match=ARGUMENT):
        change_queue(node.broker, "/", "s", {ARGUMENT: 8})
    ch.send(
        Queue.Declare(queue="s", durable=True, arguments={"x-queue-type": "stream", ARGUMENT: 8})
    )
    assert f"inequivalent arg '{ARGUMENT}'" in ch.expect_channel_close(406).reply_text


def test_a_stream_without_the_argument_ignores_it_as_in_release_0_11(node, ch):
    declare(ch)
    declare(ch, {ARGUMENT: 7})
    assert ARGUMENT not in node.queue("s").arguments
    assert "only a new queue can have it" in node.log_lines[-1]
