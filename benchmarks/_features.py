"""Routing features, each beside the plainest way to do the same work.

Each function prepares a flow of messages, and returns a step as those of _operations.py do.
"""

import uuid
from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle, pairwise
from typing import Any

from _operations import BODY, Application, Step, message
from pamqp.commands import Basic, Exchange, Queue

from tests.support.client import ack_frame

MARK = b"\xce\x03\x00\x01" + len(BODY).to_bytes(4)
BATCH = 200
# There are more keys than the route cache holds, as with an order number in each key.
KEYS = 30_000
HEADERS = {"lang": "py", "task": "shop.tasks.send_invoice", "retries": 0, "origin": "gen41@web-1"}


def _queues(client: Application, count: int) -> list[str]:
    names = [f"{client.name}-{number}" for number in range(count)]
    for name in names:
        client.declare(name)
        client.call(Basic.Consume(0, name, no_ack=True))
    return names


def _exchange(client: Application, kind: str) -> str:
    name = uuid.uuid4().hex[:8]
    client.call(Exchange.Declare(0, name, kind, auto_delete=True))
    return name


def _flow(
    client: Application,
    messages: Sequence[bytes],
    copies: int = 1,
    before_each_pass: Callable[[], object] = tuple,
) -> Step:
    """Return a step that publishes a batch, and waits for its deliveries."""
    starts = cycle(range(0, len(messages), BATCH))

    def step() -> int:
        if (start := next(starts)) == 0:
            before_each_pass()
        client.send(b"".join(messages[start : start + BATCH]))
        received = b""
        while received.count(MARK) < BATCH * copies or not received.endswith(b".\xce"):
            received += client.read_some()
        return BATCH

    return step


def bcc(client: Application) -> Step:
    first, second = _queues(client, 2)
    return _flow(client, [message(first, headers=HEADERS | {"BCC": [second]})] * BATCH, 2)


def fanout(client: Application) -> Step:
    exchange = _exchange(client, "fanout")
    for name in _queues(client, 2):
        client.call(Queue.Bind(0, name, exchange))
    return _flow(client, [message("", exchange, headers=HEADERS)] * BATCH, 2)


def rebound_hash(client: Application) -> Step:
    exchange, names = _exchange(client, "x-consistent-hash"), _queues(client, 500)
    for name in names:
        client.call(Queue.Bind(0, name, exchange, "1"))

    def rebind() -> None:
        client.call(Queue.Unbind(0, names[0], exchange, "1"))
        client.call(Queue.Bind(0, names[0], exchange, "1"))

    messages = [message(uuid.uuid4().hex, exchange, headers=HEADERS) for _ in range(10_000)]
    step = _flow(client, messages, before_each_pass=rebind)
    for _ in range(len(messages) // BATCH):
        step()
    return step


def spread(client: Application) -> Step:
    return _flow(client, [message(name, headers=HEADERS) for name in _queues(client, 500) * 2])


def chain(client: Application, kinds: Sequence[str]) -> Step:
    exchanges = [_exchange(client, kind) for kind in kinds]
    for source, destination in pairwise(exchanges):
        client.call(Exchange.Bind(0, destination, source, "order.#"))
    client.call(Queue.Bind(0, *_queues(client, 1), exchanges[-1], "order.#", False, {"lang": "py"}))
    keys = (f"order.eu.{number}" for number in range(KEYS))
    return _flow(client, [message(key, exchanges[0], headers=HEADERS) for key in keys])


def filtered_stream(client: Application, readers: int) -> Step:
    client.declare(client.name, queue_type="stream")
    client.call(Basic.Qos(0, 60_000))
    for number in range(readers):
        client.call(Basic.Consume(0, client.name, arguments={"x-stream-filter": f"t{number}"}))
    headers: list[dict[str, Any]] = [
        {"x-stream-filter-value": f"t{number % readers}"} for number in range(1000)
    ]
    flow = _flow(client, [message(client.name, headers=each) for each in headers])

    def step() -> int:
        count = flow()
        client.send(ack_frame(0, multiple=True))
        return count

    return step


FEATURES = {
    "bcc": ("a BCC header", bcc),
    "bcc-floor": ("a fanout exchange to as many queues", fanout),
    "hash": ("a consistent-hash exchange to 500 queues, after a rebind", rebound_hash),
    "hash-floor": ("the default exchange to as many queues", spread),
    "chain": ("two topic exchanges, unique keys", partial(chain, kinds=["topic", "topic"])),
    "chain-floor": ("the last exchange alone", partial(chain, kinds=["topic"])),
    "chain-headers": ("a topic and a headers exchange", partial(chain, kinds=["topic", "headers"])),
    "chain-headers-floor": ("the last exchange alone", partial(chain, kinds=["headers"])),
    "filters": ("a stream with 500 filtered readers", partial(filtered_stream, readers=500)),
    "filters-floor": ("the same with 5 readers", partial(filtered_stream, readers=5)),
}
