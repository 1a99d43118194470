"""Delayed retries across a broker crash."""

import signal

import pika
import pytest
from pika.exceptions import StreamLostError

from tests.support.process import broker_process

COUNT = 5
# Long enough that no retry delay ends during the test.
ARGUMENTS = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}


@pytest.mark.long
def test_a_kill_keeps_retry_delays_and_delivery_counts(tmp_path):
    for attempt in range(2):
        with broker_process(tmp_path) as process:
            parameters = pika.ConnectionParameters(process.host, process.port)
            connection = pika.BlockingConnection(parameters)
            if attempt > 0:
                assert connection.channel().basic_get("work") == (None, None, None)
                process.control("retry_now", "work")
            requeue_all(connection.channel(), attempt)
            process.send_signal(signal.SIGKILL)
            process.wait()
            with pytest.raises(StreamLostError):
                connection.close()


def requeue_all(channel, attempt):
    """Get and requeue each message once, checking its delivery count."""
    channel.queue_declare("work", durable=True, arguments=ARGUMENTS)
    if attempt == 0:
        for number in range(COUNT):
            properties = pika.BasicProperties(delivery_mode=2)
            channel.basic_publish("", "work", b"%d" % number, properties)
    for number in range(COUNT):
        method, properties, body = channel.basic_get("work")
        counted = (properties.headers or {}).get("x-delivery-count", 0)
        assert (body, counted) == (b"%d" % number, attempt)
        channel.basic_reject(method.delivery_tag, requeue=True)
    assert channel.basic_get("work") == (None, None, None)
    # The reply to a durable declaration implies that all earlier changes are on disk.
    channel.queue_declare(f"after {attempt}", durable=True)
