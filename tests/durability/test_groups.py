"""Message groups across a broker crash."""

import signal

import pika
import pytest
from pika.exceptions import StreamLostError

from tests.support.process import broker_process

CUSTOMERS, ORDERS = ("ann", "bob", "eve"), 6


@pytest.mark.long
def test_each_group_resumes_in_order_after_a_broker_kill(tmp_path):
    done = dict.fromkeys(CUSTOMERS, 0)
    for is_last in (False, True):
        with broker_process(tmp_path) as process:
            parameters = pika.ConnectionParameters(process.host, process.port)
            connection = pika.BlockingConnection(parameters)
            channel = connection.channel()
            channel.queue_declare("orders", durable=True, arguments={"x-group-header": "customer"})
            if not is_last:
                publish(channel)
            # One message per customer is left unacked at the kill, and is redelivered.
            process_orders(channel, done, ORDERS if is_last else ORDERS // 2)
            process.send_signal(signal.SIGKILL)
            process.wait()
            with pytest.raises(StreamLostError):
                connection.close()
    assert done == dict.fromkeys(CUSTOMERS, ORDERS)


def publish(channel):
    """Publish the orders of all customers, with confirms."""
    channel.confirm_delivery()
    for number in range(ORDERS):
        for customer in CUSTOMERS:
            properties = pika.BasicProperties(delivery_mode=2, headers={"customer": customer})
            channel.basic_publish("", "orders", b"%d" % number, properties)


def process_orders(channel, done, count):
    """Ack orders until each customer has `count` done, checking that they arrive in order."""
    for method, properties, body in channel.consume("orders"):
        customer = properties.headers["customer"]
        assert int(body) == done[customer]
        if done[customer] == count:
            continue
        channel.basic_ack(method.delivery_tag)
        done[customer] += 1
        if all(number == count for number in done.values()):
            break
    # The reply to a durable declaration implies that all earlier acks are on disk.
    channel.queue_declare(f"after {count}", durable=True)
