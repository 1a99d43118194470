"""The patterns for pika and kombu."""

import itertools
import os
import sys
import threading
import time
from contextlib import suppress
from functools import partial

import kombu
import pika

CALL_INTERVAL_S = 0.5


def report(name, value):
    os.write(1, f"{name} {value}\n".encode())


def subscribe(name, uri, *, queue=None, auto_ack=True, **options):
    def handle(channel, method, _properties, body):
        report(name, body.decode())
        if not auto_ack:
            channel.basic_ack(method.delivery_tag)

    with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare(name if queue is None else queue, **options).method.queue
        channel.queue_bind(queue, "events")
        channel.basic_consume(queue, handle, auto_ack=auto_ack)
        report(name, "connected")
        while True:
            connection.process_data_events(None)


def call(name, uri, *, numbers, reply_to=None):
    with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
        channel, replies = connection.channel(), []
        reply_to = reply_to or channel.queue_declare("", exclusive=True).method.queue
        channel.basic_consume(reply_to, lambda *reply: replies.append(reply[3]), auto_ack=True)
        report(name, "connected")
        for number in numbers:
            channel.basic_publish("", "calls", str(number), pika.BasicProperties(reply_to=reply_to))
            while not replies:
                connection.process_data_events(None)
            report(name, replies.pop().decode())
            connection.sleep(CALL_INTERVAL_S)


def subscribe_with_kombu(name, uri):
    queue = kombu.Queue(name, kombu.Exchange("events", "fanout"), durable=False, exclusive=True)
    with (
        kombu.Connection(uri.partition("?")[0]) as connection,
        connection.Consumer(queue, no_ack=True, on_message=lambda it: report(name, int(it.body))),
    ):
        report(name, "connected")
        while True:
            connection.drain_events()


# The driver declares the queues that end in `elsewhere` on another node, and mirrors `mirrored`.
PATTERNS = {
    "subscriber": partial(subscribe, queue="", exclusive=True),
    "named_exclusive": partial(subscribe, exclusive=True, auto_ack=False),
    "non_durable": subscribe,
    "auto_delete": partial(subscribe, auto_delete=True),
    "expiring": partial(subscribe, arguments={"x-expires": 10_000}, auto_ack=False),
    "mirrored_auto_delete": partial(subscribe, auto_delete=True),
    "quorum": partial(
        subscribe, durable=True, arguments={"x-queue-type": "quorum"}, auto_ack=False
    ),
    "worker_elsewhere": partial(subscribe, durable=True, auto_ack=False),
    "auto_ack_elsewhere": partial(subscribe, durable=True),
    "rpc": partial(call, numbers=itertools.count()),
    "direct_rpc": partial(call, numbers=itertools.count(), reply_to="amq.rabbitmq.reply-to"),
    "kombu": subscribe_with_kombu,
}


def run(name):
    for uri in itertools.cycle(sys.argv[1:]):
        with suppress(Exception):
            PATTERNS[name](name, uri)
        time.sleep(1)


if __name__ == "__main__":
    for each in PATTERNS:
        threading.Thread(target=run, args=(each,)).start()
