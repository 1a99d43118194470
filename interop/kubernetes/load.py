"""Publishes numbered messages through a Service, and checks that every confirmed one is kept."""

import ssl
import time
from contextlib import suppress
from threading import Event, Thread
from typing import Final

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from interop.kubernetes.sandbox import read_data
from tests.support.polling import wait_until

NAMESPACE: Final = "messaging"
QUEUES: Final = [f"orders-{number}" for number in range(10)]


def connect(service: str, user: str = "app", password: str = "") -> pika.BlockingConnection:
    password = password or read_data(NAMESPACE, "secrets", f"{service}-users")[user]
    ca = read_data(NAMESPACE, "secrets", f"{service}-clients")["ca.crt"]
    parameters = pika.ConnectionParameters(
        f"{service}.{NAMESPACE}.svc",
        credentials=pika.PlainCredentials(user, password),
        ssl_options=pika.SSLOptions(ssl.create_default_context(cadata=ca)),
        heartbeat=10,
    )
    return pika.BlockingConnection(parameters)


class Load(Thread):
    """One publisher for all queues in turn, so any halted queue pauses it."""

    def __init__(self, service: str) -> None:
        super().__init__(daemon=True)
        self._service, self._ended = service, Event()
        self._count, self._pause_s = 0, 0.0
        self.start()
        self.longest_pause()

    def run(self) -> None:
        persistent, last = pika.BasicProperties(delivery_mode=2), time.monotonic()
        errors = (OSError, pika.exceptions.AMQPError, AMQPConnectorException)
        while not self._ended.wait(0.5):
            with suppress(*errors), connect(self._service) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                for number, queue in enumerate(() if self._count else QUEUES):
                    kind = {"x-queue-type": "quorum"} if number % 2 else {}
                    channel.queue_declare(queue, durable=True, arguments=kind)
                    channel.queue_purge(queue)
                while not self._ended.wait(0.2):
                    queue = QUEUES[self._count % len(QUEUES)]
                    channel.basic_publish("", queue, str(self._count), persistent, mandatory=True)
                    self._pause_s = max(self._pause_s, time.monotonic() - last)
                    self._count, last = self._count + 1, time.monotonic()

    def longest_pause(self) -> float:
        """Wait for a confirm from every queue. Return the longest pause since the last call."""
        goal = self._count + len(QUEUES)
        wait_until(lambda: self._count >= goal, "every queue confirms a message", 180)
        found, self._pause_s = self._pause_s, 0.0
        return found

    def stop(self) -> None:
        self._ended.set()
        self.join()

    def account(self) -> None:
        self.stop()
        missing = set(range(self._count))
        with connect(self._service) as connection:
            channel = connection.channel()
            for queue in QUEUES:
                channel.basic_consume(queue, lambda *got: missing.discard(int(got[-1])), True)
            wait_until(
                lambda: connection.process_data_events(1) or not missing,
                "every confirmed message has arrived",
                60,
            )
        print(f"{self._service}: all {self._count} confirmed messages arrived")
