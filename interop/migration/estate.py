"""An untidy estate: queues with limits, odd messages, streams, and links to another site."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple

import pika

from interop.clients.python.address import Address
from interop.links.servers import Server
from interop.links.sites import ALL_PERMISSIONS, until
from interop.management.api import path

QUORUM: Final = {"x-queue-type": "quorum"}
STREAM: Final = {"x-queue-type": "stream"}
#: The federated exchange, the queue that is bound to it, and the queue that a shovel empties.
EVENTS, AUDIT, OUTBOX = "events", "audit", "outbox"
#: The queues that have live traffic.
LIVE: Final[dict[str, dict[str, Any]]] = {
    "jobs": {**QUORUM, "x-delivery-limit": 5},
    "alerts": {"x-max-length": 1000},
    "quotes": {"x-message-ttl": 120_000},
    "journal": STREAM,
    AUDIT: {},
    OUTBOX: {},
}
#: An auto-delete queue that waits for its first consumer.
UNUSED: Final = "reports"
_USER: Final = "app"
_VHOST: Final = "shop/eu"
_QUIET_S: Final = 5
_ODD_HEADERS: Final = {
    "größe".encode("latin-1"): 1,
    "": "empty name",
    "nested": {"list": [1, "two", {"three": None}], "bytes": b"\xff\x00"},
    "price": Decimal("1.25"),
    "when": datetime(2020, 2, 29, tzinfo=UTC),
    "long": "x" * 20_000,
}


class Backlog(NamedTuple):
    """A queue without clients, whose messages must arrive unchanged, in order and once."""

    name: str
    arguments: dict[str, Any]
    count: int = 300
    size: int = 0
    headers: dict[Any, Any] | None = None
    vhost: str = "/"

    def bodies(self, label: str) -> list[bytes]:
        return [f"{label} {number}".encode().ljust(self.size) for number in range(self.count)]


BACKLOGS: Final = (
    Backlog("plain", {}, 10_000),
    Backlog("replicated", QUORUM, 5000),
    Backlog("limited", {**QUORUM, "x-delivery-limit": 1}, 5000),
    Backlog("large", {**QUORUM, "x-delivery-limit": 1}, 20, 1 << 20),
    Backlog("rejecting", {"x-max-length": 300, "x-overflow": "reject-publish"}),
    Backlog("dropping", {"x-max-length": 300}),
    Backlog("expiring", {"x-message-ttl": 3_600_000, "x-dead-letter-exchange": "amq.fanout"}),
    Backlog("urgent", {"x-max-priority": 5}),
    Backlog("odd ☃/%", {}, 50, headers=_ODD_HEADERS, vhost=_VHOST),
    Backlog("history", STREAM, 2000),
)


@contextmanager
def channel_to(address: Address) -> Iterator[Any]:
    """Open a channel on a new connection."""
    with pika.BlockingConnection(pika.URLParameters(f"{address.uri()}?heartbeat=0")) as connection:
        yield connection.channel()


def declare(rabbitmq: Server[Any], nodes: list[Address], site: Server[Any]) -> None:
    """Create the estate, with its queues spread over the nodes, and wait for its federation."""
    put = rabbitmq.api.put
    put(path("vhosts", _VHOST), {})
    put(f"users/{_USER}", {"password": _USER, "tags": ""})
    for vhost in ("/", _VHOST):
        put(path("permissions", vhost, _USER), ALL_PERMISSIONS)
    for number, queue in enumerate([*BACKLOGS, *(Backlog(*item) for item in LIVE.items())]):
        with channel_to(replace(nodes[number % len(nodes)], vhost=queue.vhost)) as channel:
            channel.queue_declare(queue.name, durable=True, arguments=queue.arguments)
            channel.queue_bind(queue.name, "amq.direct", f"to {queue.name}")
    with channel_to(rabbitmq.address) as channel:
        channel.queue_declare(UNUSED, durable=True, auto_delete=True)
        channel.exchange_declare(EVENTS, "fanout", durable=True)
        channel.queue_bind(AUDIT, EVENTS)
    with channel_to(site.address) as channel:
        channel.exchange_declare(EVENTS, "fanout", durable=True)
        channel.queue_declare(OUTBOX, durable=True)
    uri = site.address.uri()
    shovel = {"src-uri": "amqp://", "src-queue": OUTBOX, "dest-uri": uri, "dest-queue": OUTBOX}
    put(f"parameters/shovel/%2F/{OUTBOX}", {"value": shovel})
    put("parameters/federation-upstream/%2F/site", {"value": {"uri": uri}})
    policy = {"pattern": f"^{EVENTS}$", "definition": {"federation-upstream": "site"}}
    put(f"policies/%2F/{EVENTS}", {**policy, "apply-to": "exchanges"})
    until(lambda: site.api.ask("GET", f"exchanges/%2F/{EVENTS}/bindings/source").document, 60)


def fill(address: Address, label: str) -> None:
    """Publish the backlogs, with a `user_id` that the migration's user could not set."""
    for queue in BACKLOGS:
        properties = pika.BasicProperties(delivery_mode=2, user_id=_USER, headers=queue.headers)
        with channel_to(replace(address, user=_USER, password=_USER, vhost=queue.vhost)) as channel:
            *bodies, last = queue.bodies(label)
            for body in bodies:
                channel.basic_publish("amq.direct", f"to {queue.name}", body, properties)
            channel.confirm_delivery()
            channel.basic_publish("amq.direct", f"to {queue.name}", last, properties)


def has_backlogs(address: Address) -> bool:
    """Return whether the queues that `--follow` moves hold as many messages as `fill` publishes."""
    for queue in BACKLOGS:
        if queue.name in ("dropping", "expiring"):
            continue
        with channel_to(replace(address, vhost=queue.vhost)) as channel:
            if channel.queue_declare(queue.name, passive=True).method.message_count < queue.count:
                return False
    return True


def check_backlogs(address: Address, labels: list[str]) -> int:
    """Consume and verify the backlogs, and return their number of messages.

    `labels` are those of all calls of `fill`. A stream still has the earlier messages.
    """
    total = 0
    for queue in BACKLOGS:
        kept = labels if queue.arguments == STREAM else labels[-1:]
        expected = [body for label in kept for body in queue.bodies(label)]
        found = read(replace(address, vhost=queue.vhost), queue.name, queue.arguments == STREAM)
        bodies = [body for _, _, body in found]
        lost = len(set(expected) - set(bodies))
        assert bodies == expected, f"{queue.name}: {lost} lost, {len(bodies)} of {len(expected)}"
        for method, properties, _ in found:
            assert (method.routing_key, properties.user_id) == (f"to {queue.name}", _USER), method
            assert (queue.headers or {}).items() <= (properties.headers or {}).items(), queue.name
        total += len(found)
    return total


def read(address: Address, queue: str, is_stream: bool = False) -> list[Any]:
    """Consume until nothing arrives, and return the method, properties and body of each message."""
    found = []
    with channel_to(address) as channel:
        count = channel.queue_declare(queue, passive=True).method.message_count
        channel.basic_qos(prefetch_count=1000)
        arguments = {"x-stream-offset": "first"} if is_stream else {}
        for delivery in channel.consume(queue, arguments=arguments, inactivity_timeout=_QUIET_S):
            if delivery[0] is None:
                break
            found.append(delivery)
            channel.basic_ack(delivery[0].delivery_tag)
            if len(found) == count and not is_stream:
                break
    return found
