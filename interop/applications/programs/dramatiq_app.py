"""A Dramatiq actor, and its producer."""

import time

import dramatiq
from count import HANG_S, INTERVAL_S, NODES, duration_s, numbers, record, sending
from dramatiq.brokers.rabbitmq import RabbitmqBroker

urls = [f"amqp://guest:guest@{node}" for node in NODES]
dramatiq.set_broker(RabbitmqBroker(url=urls, confirm_delivery=True))


@dramatiq.actor(queue_name="dramatiq")
def handle(number):
    time.sleep(duration_s(number))
    record("done", number)


if __name__ == "__main__":
    for number in numbers():
        with sending(number):
            delay_ms = 1500 * HANG_S if number == 12 else 0
            handle.send_with_options(args=(number,), delay=delay_ms or None)
        time.sleep(INTERVAL_S)
