"""The two sites, and the routes on which links move messages between them."""

from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Any, Final

import pika

from interop.failures.machines import CLIENT_PORT, Machines, wait_for
from interop.failures.network import Network

# The brokers of each site. A site has one ZooKeeper server, whose host is named after the site.
SITES: Final = {"east": ("a", "b", "c"), "west": ("d", "e", "f")}
# The exchange to which clients publish, with a route's name as the routing key.
ENTRY: Final = "routes"
# A shovel that runs at its source, a shovel that runs at its destination, a federated exchange, and
# a federated queue whose home is the destination.
PUSH, PULL, EXCHANGE, HOME = KINDS = ("push", "pull", "exchange", "home")
RECONNECT_DELAY_S: Final = 0.3
READ_TIMEOUT_S: Final = 30.0


class Site(Machines):
    """One of the two clusters."""

    def __init__(self, folder: Path, network: Network, name: str) -> None:
        super().__init__(folder, network, SITES[name], [name])
        self.name = name
        # A short heartbeat lets brief faults break connections.
        self.uris = [
            f"amqp://guest:guest@{network.addresses[node]}:{CLIENT_PORT}"
            "?heartbeat=1&connection_timeout=2000"
            for node in self.brokers
        ]

    def __str__(self) -> str:
        return self.name

    def command(self, command: str, **arguments: object) -> None:
        """Run an idempotent command, and repeat it until it succeeds."""
        node = SITES[self.name][0]
        wait_for(lambda: self.ask(node, command, **arguments)[0] is not None, f"{self}: {command}")

    def set_parameter(self, component: str, name: str, value: dict[str, object]) -> None:
        value = value | {"reconnect-delay": RECONNECT_DELAY_S}
        self.command("set_parameter", vhost="/", component=component, name=name, value=value)

    def set_policy(self, name: str, pattern: str, definition: object, apply_to: str) -> None:
        policy = {"name": name, "pattern": pattern, "definition": definition, "apply_to": apply_to}
        self.command("set_policy", vhost="/", **policy)

    def connect(self, number: int = 0) -> Any:
        """Connect to one of the nodes."""
        nodes = SITES[self.name]
        host = self.network.fronts[nodes[number % len(nodes)]]
        return pika.BlockingConnection(pika.ConnectionParameters(host, CLIENT_PORT))

    def link_states(self) -> list[str]:
        """Return the state of every link. A link that runs on two nodes appears twice."""
        _, rows = self.ask(SITES[self.name][0], "list_link_reports", columns=["state"])
        return [state for (state,) in rows]

    def queue_lengths(self) -> dict[str, int]:
        """Return the number of ready and unacknowledged messages in each queue."""
        _, rows = self.ask(SITES[self.name][0], "list_queues", columns=["name", "messages"])
        return dict(map(tuple, rows))

    def read(self, queue: str) -> list[tuple[bytes, object]]:
        """Take all messages from a queue, and return the body and the link id of each."""
        found: list[tuple[bytes, object]] = []
        with self.connect() as connection:
            channel = connection.channel()
            count = channel.queue_declare(queue, passive=True).method.message_count
            deliveries = channel.consume(
                queue, True, arguments={"x-link-ids": True}, inactivity_timeout=READ_TIMEOUT_S
            )
            while len(found) < count and (delivery := next(deliveries))[0] is not None:
                _, properties, body = delivery
                found.append((body, (properties.headers or {}).get("x-link-id")))
        return found


@dataclass(frozen=True)
class Route:
    """One link and its queues. The destination queue has the route's name, and no consumers."""

    kind: str
    source: Site
    destination: Site
    has_ids: bool

    @property
    def name(self) -> str:
        return f"{self.kind}-{self.source}-{self.destination}-{'ids' if self.has_ids else 'plain'}"

    @property
    def source_queue(self) -> str:
        is_exchange = self.kind == EXCHANGE
        return f"federation: {self.name} -> {self.destination}" if is_exchange else self.name

    def declare(self, number: int) -> None:
        """Create the queues, exchanges and link. `number` selects the queues' leaders."""
        name, quorum = self.name, {"x-queue-type": "quorum"}
        with self.source.connect(number) as connection:
            channel = connection.channel()
            channel.exchange_declare(ENTRY, durable=True)
            if self.kind == EXCHANGE:
                channel.exchange_declare(name, durable=True)
                channel.exchange_bind(name, ENTRY, name)
            else:
                channel.queue_declare(name, durable=True, arguments=quorum)
                channel.queue_bind(name, ENTRY, name)
        with self.destination.connect(number) as connection:
            channel = connection.channel()
            channel.queue_declare(name, durable=True, arguments=quorum)
            if self.kind == EXCHANGE:
                channel.exchange_declare(name, durable=True)
                channel.queue_bind(name, name, name)
        self._define_link()

    def _define_link(self) -> None:
        name, source, destination = self.name, self.source, self.destination
        # With this limit, a source drops a message as soon as a link costs it an attempt.
        definition: dict[str, object] = {"link-ids": self.has_ids, "delivery-limit": 0}
        if self.kind == HOME:
            definition |= {"partition-homes": [destination.name], "federation-upstream-set": "all"}
        for site in (source, destination):
            site.set_policy(name, name, definition, "queues")
        queues = {"src-queue": name, "dest-queue": name}
        if self.kind == PUSH:
            uris = {"src-uri": "amqp://", "dest-uri": destination.uris}
            source.set_parameter("shovel", name, {**uris, **queues})
        elif self.kind == PULL:
            uris = {"src-uri": source.uris, "dest-uri": "amqp://"}
            destination.set_parameter("shovel", name, {**uris, **queues})
        elif self.kind == EXCHANGE:
            federation = {"federation-upstream": source.name}
            destination.set_policy(f"federate-{name}", f"^{name}$", federation, "exchanges")


def create_routes(east: Site, west: Site) -> list[Route]:
    """Create a route of each kind in each direction, with and without link ids."""
    directions = ((east, west), (west, east))
    for site, other in directions:
        site.command("set_global_parameter", name="cluster_name", value=site.name)
        upstream = {"uri": other.uris, "queue-type": "quorum"}
        site.set_parameter("federation-upstream", other.name, upstream)
    routes = [
        Route(kind, source, destination, has_ids)
        for kind, (source, destination), has_ids in product(KINDS, directions, (True, False))
    ]
    for number, route in enumerate(routes):
        route.declare(number)
    return routes
