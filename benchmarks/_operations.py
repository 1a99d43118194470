"""Everyday operations: what applications do when they do not send floods of messages.

Each function prepares an operation, and returns a step that performs it and says how often.
"""

import base64
import json
import time
import uuid
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from itertools import count
from typing import Any

from _testbed import Target
from load.run_workloads import cpu_seconds
from pamqp import body, frame, header
from pamqp.commands import Basic, Exchange, Queue, Tx

from tests.support.client import CHANNEL, Client, Delivery, ack_frame, method, publish

BODY = "." * 200
HTTP_HEADERS = {
    "Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}",
    "Content-Type": "application/json",
}

Step = Callable[[], int]


class Application(Client):
    """A client with a durable exchange, which deletes its queues when it closes."""

    def __init__(self, target: Target) -> None:
        super().__init__(target.port)
        self.target = target
        # RabbitMQ may fail to declare a queue that it has just deleted, so names are not reused.
        self.name, self.other = (uuid.uuid4().hex[:8] for _ in range(2))
        self._queues: list[str] = []
        self.call(Exchange.Declare(0, self.name, "topic", durable=True))

    def declare(self, name: str, **options: Any) -> None:
        arguments = {f"x-{key.replace('_', '-')}": value for key, value in options.items()}
        self.call(Queue.Declare(0, name, durable=True, arguments=arguments))
        self._queues.append(name)

    def close(self) -> None:
        self.drop()
        with closing(Client(self.target.port)) as client:
            for name in self._queues:
                client.call(Queue.Delete(0, name))
            client.call(Exchange.Delete(0, self.name))


def message(key: str, exchange: str = "", **properties: Any) -> bytes:
    """Encode a message with an id of its own."""
    values = Basic.Properties(message_id=str(uuid.uuid4()), **properties)
    parts = (
        Basic.Publish(0, exchange, key),
        header.ContentHeader(0, len(BODY), values),
        body.ContentBody(BODY.encode()),
    )
    return b"".join(frame.marshal(part, CHANNEL) for part in parts)


def _reject_all(client: Application, requeue: bool) -> Step:
    client.call(Basic.Consume(0, client.name))

    def step() -> int:
        tags = [each.tag for each in client.receive() if isinstance(each, Delivery)]
        client.send(b"".join(method(CHANNEL, Basic.Reject(tag, requeue)) for tag in tags))
        return len(tags)

    return step


def retry(client: Application, properties: Callable[[], dict[str, Any]] = dict) -> Step:
    client.declare(client.name, dead_letter_exchange="", dead_letter_routing_key=client.other)
    client.declare(
        client.other, dead_letter_exchange="", dead_letter_routing_key=client.name, message_ttl=1
    )
    client.send(b"".join(message(client.name, **properties()) for _ in range(200)))
    return _reject_all(client, False)


def requeue(client: Application) -> Step:
    client.declare(client.name)
    client.send(b"".join(message(client.name) for _ in range(100)))
    return _reject_all(client, True)


def overflow(client: Application) -> Step:
    client.declare(
        client.name, dead_letter_exchange="", dead_letter_routing_key=client.other, max_length=100
    )
    client.declare(client.other, max_length=100)
    messages = b"".join(message(client.name) for _ in range(100))

    def step() -> int:
        client.send(messages)
        client.queue_depth(client.name)
        return 100

    return step


def bind(client: Application) -> Step:
    client.declare(client.name)
    for number in range(100):
        client.call(Queue.Bind(0, client.name, client.name, f"other.{number}"))
    numbers = count()

    def step() -> int:
        key = f"order.{next(numbers)}"
        client.call(Queue.Bind(0, client.name, client.name, key))
        client.send(message(key, client.name))
        client.call(Queue.Unbind(0, client.name, client.name, key))
        return 1

    return step


def redeclare(client: Application) -> Step:
    client.declare(client.name)
    frames = message("order", client.name)

    def step() -> int:
        client.call(Exchange.Declare(0, client.name, "topic", durable=True))
        client.call(Queue.Declare(0, client.name, durable=True))
        client.call(Queue.Bind(0, client.name, client.name, "order"))
        client.send(frames)
        return 1

    return step


def reconnect(client: Application, uses_tls: bool = False) -> Step:
    client.declare(client.name)
    frames, target = message(client.name), client.target
    port, tls = (target.tls_port, target.tls) if uses_tls else (target.port, None)

    def step() -> int:
        with closing(Client(port, tls=tls)) as publisher:
            publisher.send(frames)
        return 1

    return step


def commit(client: Application) -> Step:
    client.declare(client.name)
    client.call(Tx.Select())
    frames = message(client.name, delivery_mode=2) + method(CHANNEL, Tx.Commit())

    def step() -> int:
        client.send(frames)
        client.expect(Tx.CommitOk)
        return 1

    return step


def get(client: Application) -> Step:
    client.declare(client.name)
    messages, request = message(client.name) * 100, method(CHANNEL, Basic.Get(0, client.name))
    tags = count(1)

    def step() -> int:
        client.send(messages)
        for _ in range(100):
            client.send(request)
            client.expect(Delivery)
            client.send(ack_frame(next(tags), False))
        return 100

    return step


def _request(client: Application, verb: str, path: str, content: bytes | None) -> Step:
    client.declare(client.name)

    def step() -> int:
        with closing(HTTPConnection("127.0.0.1", client.target.http_port, 60)) as connection:
            connection.request(verb, path, content, HTTP_HEADERS)
            response = connection.getresponse()
            text = response.read()
        assert response.status == 200, text
        return 1

    return step


def http_get(client: Application) -> Step:
    return _request(client, "GET", f"/api/queues/%2F/{client.name}", None)


def http_publish(client: Application) -> Step:
    fields = {
        "properties": {},
        "routing_key": client.name,
        "payload": BODY,
        "payload_encoding": "string",
    }
    path = "/api/exchanges/%2F/amq.default/publish"
    return _request(client, "POST", path, json.dumps(fields).encode())


def shared_prefetch(client: Application, queues: int) -> Step:
    """Acknowledge and replace one message at a time, on a channel whose queues are all busy."""
    client.call(Basic.Qos(0, 1, global_=True))
    names = [f"{client.name}-{number}" for number in range(queues)]
    messages = {name: publish("", name, name.encode(), persistent=False) for name in names}
    for name in names:
        client.declare(name)
        client.send(messages[name] * 3)
        client.call(Basic.Consume(0, name))

    def step() -> int:
        delivery = client.expect(Delivery)
        client.send(messages[delivery.body.decode()] + ack_frame(delivery.tag, False))
        return 1

    return step


def repeat(step: Step, seconds: float) -> int:
    """Perform an operation at least once and for this long. Return how often."""
    done, deadline = 0, time.monotonic() + seconds
    while done == 0 or time.monotonic() < deadline:
        done += step()
    return done


def measure(target: Target, prepare: Callable[[Application], Step], seconds: float) -> float:
    """Return the broker's CPU time per operation, in microseconds."""
    pids = target.pids()
    with closing(Application(target)) as client:
        step = prepare(client)
        repeat(step, seconds / 4)
        before = cpu_seconds(pids)
        done = repeat(step, seconds)
        return (cpu_seconds(pids) - before) / done * 1e6
