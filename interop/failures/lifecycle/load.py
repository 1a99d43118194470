"""A light load on every queue, from clients that follow the cluster to its current machines."""

import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from threading import Event, Lock, Thread
from typing import Any, Final

import pika
from pika.exceptions import AMQPError, NackError

from interop.failures.lifecycle.cluster import Cluster
from interop.failures.machines import wait_for
from interop.failures.record import Record
from tests.support.polling import FailedError

# A name starts with the queue's type. The kept queues are read only at the end of the run.
BUSY: Final = tuple(f"{kind}-{number}" for kind in ("quorum", "classic") for number in range(4))
KEPT: Final = ("quorum-kept-1", "quorum-kept-2", "classic-kept", "stream-kept")
QUEUES: Final = (*BUSY, *KEPT)
PUBLISHERS: Final = 3
PAUSE_S: Final = 0.05
PERSISTENT: Final = pika.BasicProperties(delivery_mode=2)


class Load:
    """The client threads. `record` counts their messages independently of the broker."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.record = Record()
        self._lock = Lock()
        self._stop_publishing, self._stop_consuming = Event(), Event()
        self._publishers: list[Thread] = []
        # The time of the first attempt of each publisher's current message.
        self._waiting_since: dict[int, float] = {}
        self._confirm_counts = [0] * PUBLISHERS
        self._longest_wait_s = 0.0

    def start(self) -> None:
        """Declare the queues over one connection, and start the clients."""
        with self._channel() as channel:
            for queue in QUEUES:
                arguments = {"x-queue-type": queue.partition("-")[0]}
                channel.queue_declare(queue, durable=True, arguments=arguments)
        self._spawn(partial(self._consume, BUSY), self._stop_consuming)
        for publisher in range(PUBLISHERS):
            work = partial(self._publish, publisher)
            self._publishers.append(self._spawn(work, self._stop_publishing))

    def take_longest_wait(self) -> float:
        """Wait until every publisher has reached every queue again. Return the longest wait for a
        confirm since the last call, including reconnections and repeated attempts.
        """
        counts = self._confirm_counts
        goals = [each + len(QUEUES) for each in counts]
        wait_for(lambda: all(map(int.__ge__, counts, goals, strict=False)), "all queues confirm")
        with self._lock:
            longest_s, self._longest_wait_s = self._longest_wait_s, 0.0
        return longest_s

    def count_lost(self) -> int:
        """Stop publishing, read all queues, and count the confirmed messages that never came."""
        self._stop_publishing.set()
        wait_for(lambda: not any(each.is_alive() for each in self._publishers), "publishers stop")
        self._spawn(partial(self._consume, KEPT), self._stop_consuming)
        with suppress(FailedError):
            wait_for(lambda: not self.record.awaited(QUEUES), "all messages are delivered")
        return len(self.record.awaited(QUEUES))

    def end(self) -> None:
        self._stop_publishing.set()
        self._stop_consuming.set()

    @contextmanager
    def _channel(self) -> Iterator[Any]:
        port = self._cluster.machines[random.choice(list(self._cluster.nodes))].client_port
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
            yield connection.channel()

    def _spawn(self, work: Callable[[Any], None], stop: Event) -> Thread:
        def run() -> None:
            while not stop.wait(PAUSE_S):
                with suppress(AMQPError, OSError), self._channel() as channel:
                    work(channel)

        thread = Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _publish(self, publisher: int, channel: Any) -> None:
        """Publish to the queues in turn, and stay with each until it has confirmed a message."""
        channel.confirm_delivery()
        with self._lock:
            source = self.record.new_connection()
        numbers = count(1)
        while not self._stop_publishing.wait(PAUSE_S):
            key = (source, next(numbers))
            queue = QUEUES[self._confirm_counts[publisher] % len(QUEUES)]
            self._waiting_since.setdefault(publisher, time.monotonic())
            try:
                channel.basic_publish("", queue, self.record.publish(key, queue), PERSISTENT)
            except NackError:
                with self._lock:
                    self.record.refuse(key, queue)
                continue
            with self._lock:
                self.record.confirm(key)
                waited_s = time.monotonic() - self._waiting_since.pop(publisher)
                self._longest_wait_s = max(self._longest_wait_s, waited_s)
                self._confirm_counts[publisher] += 1

    def _consume(self, queues: Sequence[str], channel: Any) -> None:
        latest: dict[str, dict[int, int]] = defaultdict(dict)

        def receive(_channel: Any, method: Any, _properties: Any, body: bytes) -> None:
            queue = method.routing_key
            with self._lock:
                self.record.deliver(body, queue, method.redelivered, latest[queue])
            channel.basic_ack(method.delivery_tag)

        channel.basic_qos(prefetch_count=100)
        for queue in queues:
            arguments = {"x-stream-offset": "first"} if queue.startswith("stream") else None
            channel.basic_consume(queue, receive, arguments=arguments)
        while not self._stop_consuming.is_set():
            channel.connection.process_data_events(1)
