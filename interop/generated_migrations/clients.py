"""The publishers and consumers of a deployment. They run only while their methods are called."""

import json
import sys
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import Any

import pika

from interop.generated_migrations import model
from interop.generated_migrations.deployment import Deployment
from interop.links.servers import Server
from tests.support.program import Program

#: How often each consumer has received each message number.
Deliveries = dict[model.Consumer, Counter[int]]


class _Clients:
    """Clients that take `home` for the migrated broker, and share one connection to each site."""

    def __init__(self, deployment: Deployment, home: Server[Any]) -> None:
        self._deployment = deployment
        self._home = home
        self._channels: dict[str, Any] = {}

    def close(self) -> None:
        while self._channels:
            # After a failed trial, the broker may have closed the connection already.
            with suppress(pika.exceptions.AMQPError):
                self._channels.popitem()[1].connection.close()

    def _uri(self, site: str) -> str:
        return self._deployment.address(site, self._home).uri()

    def _channel(self, site: str) -> Any:
        if site not in self._channels:
            parameters = pika.URLParameters(f"{self._uri(site)}?heartbeat=0")
            channel = self._channels[site] = pika.BlockingConnection(parameters).channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=1000)
        return self._channels[site]


class Publishers(_Clients):
    """All publishers of an estate."""

    def send(self, number: int) -> None:
        """Send one round of messages, which are valid Celery tasks, and wait for the confirms."""
        headers = {"task": "record", "id": str(number), "urgent": number % 2 == 0}
        properties = pika.BasicProperties("application/json", "utf-8", headers, delivery_mode=2)
        body = json.dumps([[number], {}, {}])
        for site, exchange, keys, expiration in self._deployment.estate.publishers:
            properties.expiration = expiration
            self._channel(site).basic_publish(exchange, keys[number % len(keys)], body, properties)


class Consumers(_Clients):
    """A group of consumers, which count their messages in `deliveries`."""

    def __init__(self, deployment: Deployment, home: Server[Any], deliveries: Deliveries) -> None:
        super().__init__(deployment, home)
        self._deliveries = deliveries
        self._workers: dict[model.Consumer, Program] = {}
        self._pollers: list[model.Consumer] = []

    def start(self, consumers: Collection[model.Consumer]) -> None:
        for consumer in consumers:
            if consumer.kind == model.CELERY:
                self._start_worker(consumer)
            elif consumer.kind == model.POLLING:
                self._pollers.append(consumer)
            else:
                for source in consumer.sources:
                    self._subscribe(consumer, source)

    def poll(self) -> None:
        """Handle the messages that have arrived."""
        for channel in self._channels.values():
            channel.connection.process_data_events()
        for consumer in self._pollers:
            channel = self._channel(consumer.site)
            while body := channel.basic_get(consumer.sources[0], auto_ack=True)[2]:
                self._count(consumer, body)
        for consumer, worker in self._workers.items():
            while worker.lines:
                word, _, number = worker.lines.pop(0).partition(" ")
                if word == "task":
                    self._deliveries[consumer][int(number)] += 1

    def close(self) -> None:
        super().close()
        self._pollers.clear()
        for worker in self._workers.values():
            worker.close()
        self.poll()

    def _count(self, consumer: model.Consumer, body: bytes) -> None:
        self._deliveries[consumer][json.loads(body)[0][0]] += 1

    def _start_worker(self, consumer: model.Consumer) -> None:
        arguments = (self._uri(consumer.site), self._deployment.estate.celery_queue_type)
        worker = Program([sys.executable, "-m", f"{__package__}.worker", *arguments])
        worker.start()
        self._workers[consumer] = worker
        worker.expect_log("^ready$", timeout_s=120)

    def _subscribe(self, consumer: model.Consumer, source: str) -> None:
        def receive(channel: Any, method: Any, _: Any, body: bytes) -> None:
            self._count(consumer, body)
            if consumer.kind == model.REJECTING:
                channel.basic_reject(method.delivery_tag, requeue=False)
            else:
                channel.basic_ack(method.delivery_tag)

        channel, queue, arguments = self._channel(consumer.site), source, {}
        if consumer.kind == model.SUBSCRIBER:
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, source)
        elif consumer.kind == model.READER:
            self._deliveries[consumer].clear()
            arguments = {"x-stream-offset": "first"}
        channel.basic_consume(queue, receive, arguments=arguments)
