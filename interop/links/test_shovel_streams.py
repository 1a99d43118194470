"""Shovels whose source or destination is a stream."""

import pytest

from interop.links.parameters import pull, push
from interop.links.sites import numbers, until

STREAM = {"x-queue-type": "stream"}


@pytest.mark.amqbroker_only
@pytest.mark.parametrize(
    ("start", "before_cut"), [("first", 3), ("next", 3), ("next", 0), (None, 3)], ids=str
)
def test_stream_source_resumes_after_a_reconnect(local, remote, proxy, start, before_cut):
    """RabbitMQ subscribes with the same offset again, so it repeats or skips messages."""
    remote.queue("in", STREAM)
    pull(
        local,
        remote,
        src_uri=proxy.uri,
        src_consumer_args={"x-stream-offset": start} if start else {},
    )
    remote.publish("in", numbers(before_cut))
    until(lambda: local.count("out") == before_cut)
    proxy.cut(accept_again=False)
    remote.publish("in", numbers(6)[before_cut:])
    proxy.is_accepting = True
    assert local.bodies("out", 6) == numbers(6)
    assert local.settles_at("out", 0)


def test_stream_destination_gets_the_messages_of_a_stream(local, remote):
    local.queue("in", STREAM)
    local.publish("in", numbers(3))
    push(local, remote, src_consumer_args={"x-stream-offset": 1}, dest_queue_args=STREAM)
    remote.channel.basic_qos(prefetch_count=10)
    arguments = {"x-stream-offset": "first"}
    deliveries = remote.channel.consume("out", arguments=arguments, inactivity_timeout=20)
    _, properties, body = next(deliveries)
    assert (body, properties.headers["x-stream-offset"]) == (b"1", 0)
