"""Delayed retries across a broker crash."""

import signal

import pika
import pytest
from pika.exceptions import StreamLostError

from tests.support.process import broker_process

COUNT = 5
# So long that no wait ends by itself.
ARGUMENTS = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}


def test_a_killed_broker_delivers_them_at_once_and_remembers_the_attempts(tmp_path):
    for attempt in range(2):
        with broker_process(tmp_path) as process:
            parameters = pika.ConnectionParameters(process.host, process.port)
            connection = pika.BlockingConnection(parameters)
            let_all_fail(connection.channel(), attempt)
            process.send_signal(signal.SIGKILL)
            process.wait()
            with pytest.raises(StreamLostError):
                connection.close()


def let_all_fail(channel, attempt):
    """Take each message once, and give it back."""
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
    # When this is on disk, all before it is, too.
    channel.queue_declare(f"after {attempt}", durable=True)
