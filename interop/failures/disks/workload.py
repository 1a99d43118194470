"""The queues of a case, and the clients that fill and read them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import pika

from interop.failures.disks.cluster import UNREPLICATED, Cluster
from interop.failures.machines import CLIENT_PORT
from interop.failures.record import Key, Record, make_body, read_body

QUORUM, STREAM, DEDUPLICATING, LATE = REPLICATED = ("quorum", "stream", "deduplicating", "late")
ARGUMENTS: Final[dict[str, dict[str, object]]] = {
    QUORUM: {"x-queue-type": "quorum"},
    STREAM: {"x-queue-type": "stream"},
    DEDUPLICATING: {"x-queue-type": "quorum", "x-message-deduplication": True},
    # Declared just before the fault.
    LATE: {"x-queue-type": "quorum"},
    UNREPLICATED: {},
}

UNCONFIRMED_MAX: Final = 50
PREFETCH: Final = 500
TIMEOUT_S: Final = 20.0


class Workload:
    """Publishes to the queues of one case, and accounts for their messages in `record`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.record = Record()

    def _parameters(self, node: str) -> pika.ConnectionParameters:
        host = self._cluster.network.fronts[node]
        return pika.ConnectionParameters(host, CLIENT_PORT, heartbeat=0, stack_timeout=TIMEOUT_S)

    @contextmanager
    def _channel(self, node: str) -> Iterator[Any]:
        with pika.BlockingConnection(self._parameters(node)) as connection:
            yield connection.channel()

    def declare(self, node: str, *queues: str) -> None:
        """Declare queues, which this node then leads."""
        with self._channel(node) as channel:
            for queue in queues:
                channel.queue_declare(queue, durable=True, arguments=ARGUMENTS[queue])

    def delete_queues(self, node: str) -> None:
        with self._channel(node) as channel:
            for queue in ARGUMENTS:
                channel.queue_delete(queue)

    def publish(self, node: str, queues: Sequence[str]) -> list[Key]:
        """Publish a message for each item of `queues`, and return the keys that were confirmed."""
        source = self.record.new_connection()
        keys = [(source, number) for number in range(1, len(queues) + 1)]
        for key, queue in zip(keys, queues, strict=True):
            self.record.publish(key, queue)
        confirmed = _Publisher(self._parameters(node), self.record, keys).run()
        for key in confirmed:
            self.record.confirm(key)
        return confirmed

    def repeat_ids(self, node: str) -> None:
        """Publish the confirmed messages of the deduplicating queue again."""
        sent = self.record.sent
        keys = [key for key in sent if sent[key].queue == DEDUPLICATING and sent[key].confirmed]
        if len(_Publisher(self._parameters(node), self.record, keys).run()) < len(keys):
            self.record.wrong(f"{DEDUPLICATING}: repeated messages were not confirmed")

    def is_for(self, queue: str, body: bytes) -> bool:
        """Return whether this is the body of a message that was published to `queue`."""
        key = read_body(body)
        return key in self.record.sent and self.record.sent[key].queue == queue

    def read(self, node: str, queue: str) -> None:
        """Publish a last message to a queue, and consume up to that message."""
        last = self.publish(node, [queue])
        if not last:
            self.record.wrong(f"{queue}: does not accept publishes")
            return
        found: list[Key] = []
        latest: dict[int, int] = {}
        arguments = {"x-stream-offset": "first"} if queue == STREAM else None
        with self._channel(node) as channel:
            channel.basic_qos(prefetch_count=PREFETCH)
            deliveries = channel.consume(queue, arguments=arguments, inactivity_timeout=TIMEOUT_S)
            for method, _, body in deliveries:
                if method is None:
                    break
                found.append(self.record.deliver(body, queue, method.redelivered, latest))
                if found[-1] == last[0]:
                    break
                if len(found) % (PREFETCH // 2) == 0:
                    channel.basic_ack(method.delivery_tag, multiple=True)
        self.record.check_contents(queue, found)


class _Publisher:
    """Publishes messages on one connection, until all are answered or the connection fails."""

    def __init__(self, parameters: Any, record: Record, keys: list[Key]) -> None:
        self._record = record
        self._keys = keys
        self._sent = 0
        self._waiting: dict[int, Key] = {}
        self._confirmed: list[Key] = []
        self._connection = pika.SelectConnection(
            parameters,
            on_open_callback=lambda opened: opened.channel(on_open_callback=self._start),
            on_open_error_callback=lambda *_: self._connection.ioloop.stop(),
            on_close_callback=lambda *_: self._connection.ioloop.stop(),
        )

    def run(self) -> list[Key]:
        """Return the keys that were confirmed."""
        loop = self._connection.ioloop
        loop.call_later(TIMEOUT_S, self._close)
        loop.call_later(TIMEOUT_S + 1, loop.stop)
        loop.start()
        loop.close()
        return self._confirmed

    def _close(self) -> None:
        if self._connection.is_open:
            self._connection.close()

    def _start(self, channel: Any) -> None:
        channel.add_on_close_callback(lambda *_: self._close())
        channel.confirm_delivery(lambda frame: self._answered(channel, frame.method))
        self._send(channel)

    def _send(self, channel: Any) -> None:
        for key in self._keys[self._sent : self._sent + UNCONFIRMED_MAX - len(self._waiting)]:
            self._sent += 1
            self._waiting[self._sent] = key
            headers = {"x-deduplication-header": str(key)}
            properties = pika.BasicProperties(delivery_mode=2, headers=headers)
            channel.basic_publish("", self._record.sent[key].queue, make_body(key), properties)
        if not self._waiting:
            self._close()

    def _answered(self, channel: Any, method: Any) -> None:
        tag = method.delivery_tag
        for each in [each for each in self._waiting if each <= tag] if method.multiple else [tag]:
            key = self._waiting.pop(each)
            if isinstance(method, pika.spec.Basic.Ack):
                self._confirmed.append(key)
        if channel.is_open:
            self._send(channel)
