"""A site is a temporary virtual host that a scenario uses through AMQP and the HTTP API."""

import time
import uuid
from contextlib import suppress
from dataclasses import replace

import pika

from interop.management.api import Api

TIMEOUT_S = 20
POLL_S = 0.05
#: How long a scenario waits before it concludes that a message will not arrive.
QUIET_S = 0.7
ALL_PERMISSIONS = {"configure": ".*", "write": ".*", "read": ".*"}


def until(condition, timeout_s=TIMEOUT_S):
    """Call `condition` until its result is true, and return that result."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still {result!r} after {timeout_s} s"
        time.sleep(POLL_S)
    return result


def check(response):
    """Assert that an HTTP request succeeded, and return the body of the response."""
    assert response.status < 300, response.document
    return response.document


def numbers(count):
    """Return distinct message bodies."""
    return [str(number) for number in range(count)]


class Site:
    """A new virtual host, with a channel in confirm mode."""

    def __init__(self, server):
        self._api = server.api
        self._users = []
        self.vhost = f"links-{uuid.uuid4().hex[:8]}"
        self.address = replace(server.address, vhost=self.vhost)
        self.login = f"{self.address.user}:{self.address.password}"
        self.uri = self.address.uri()
        #: The URI as status and headers show it.
        self.public_uri = self.uri.replace(f"{self.login}@", "")
        #: The URI by which a link in the same broker reaches the site.
        self.local_uri = f"amqp:///{self.vhost}"
        self._api.put(f"vhosts/{self.vhost}", {})
        self._api.put(f"permissions/{self.vhost}/{self.address.user}", ALL_PERMISSIONS)
        self.connection = pika.BlockingConnection(pika.URLParameters(self.uri))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.cluster = self.get("cluster-name")["name"]
        # RabbitMQ 4.2 can answer this with an internal error just after its start.
        until(lambda: self.api("GET", "overview").status == 200)
        overview = self.get("overview")
        version = "4.2" if overview["product_name"] == "amqbroker" else overview["rabbitmq_version"]
        #: The release of RabbitMQ whose links this broker must match.
        self.version = tuple(map(int, version.split(".")[:2]))

    def close(self):
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()
        self.api("DELETE", f"vhosts/{self.vhost}")
        for user in self._users:
            self.api("DELETE", f"users/{user}")

    # The HTTP API.

    def api(self, method, path, body=None, user=None):
        """Send a request as an administrator, or as a user that `user()` returned."""
        return (user or self._api).ask(method, path, body)

    def get(self, path):
        return check(self.api("GET", path))

    def user(self, tags, permissions=ALL_PERMISSIONS):
        """Create a user with access to this site, and return an API client for that user."""
        name = f"{self.vhost}-{len(self._users)}"
        self._users.append(name)
        self._api.put(f"users/{name}", {"password": "s3cret", "tags": tags})
        self._api.put(f"permissions/{self.vhost}/{name}", permissions)
        return Api(self._api.port, name, "s3cret")

    def put(self, component, name, value, user=None):
        """Set a runtime parameter."""
        path = f"parameters/{component}/{self.vhost}/{name}"
        return self.api("PUT", path, {"value": value}, user)

    def policy(self, definition, pattern="^x$", apply_to="exchanges"):
        """Set the policy `p`."""
        body = {"pattern": pattern, "definition": definition, "apply-to": apply_to}
        return self.api("PUT", f"policies/{self.vhost}/p", body)

    def shovels(self):
        return self.get(f"shovels/{self.vhost}")

    def shovel_in_state(self, *states):
        """Wait until a shovel is in one of the states, and return its status."""
        return until(lambda: [each for each in self.shovels() if each["state"] in states])[0]

    def has_shovel(self):
        return self.api("GET", f"parameters/shovel/{self.vhost}/s").status == 200

    def links(self, status=None):
        """Return the federation links, optionally only those with the given status."""
        links = self.get(f"federation-links/{self.vhost}")
        return [link for link in links if status in (None, link["status"])]

    def bindings(self):
        return self.get(f"exchanges/{self.vhost}/x/bindings/source")

    def federated_keys(self):
        """Return the routing keys that federation links have bound to the exchange `x`."""
        bindings = [each for each in self.bindings() if each["destination_type"] == "exchange"]
        return sorted(each["routing_key"] for each in bindings)

    # AMQP.

    def queue(self, name, arguments=None, bound_to=None, key=""):
        self.channel.queue_declare(name, durable=True, arguments=arguments)
        if bound_to:
            self.channel.queue_bind(name, bound_to, key)

    def exchange(self, name="x", exchange_type="topic", **options):
        self.channel.exchange_declare(name, exchange_type, durable=True, **options)

    def publish(self, key, bodies=("m",), exchange="", **properties):
        for body in bodies:
            self.channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties))

    def inspect(self, queue):
        """Return the message and consumer counts of a queue, or None if it does not exist."""
        try:
            with self.connection.channel() as channel:
                return channel.queue_declare(queue, passive=True).method
        except pika.exceptions.ChannelClosedByBroker:
            return None

    def count(self, queue):
        """Return the number of ready messages, or None if the queue does not exist."""
        counts = self.inspect(queue)
        return counts and counts.message_count

    def settles_at(self, queue, count):
        """Return whether the queue has `count` messages after stragglers had time to arrive."""
        time.sleep(QUIET_S)
        return self.count(queue) == count

    def take(self, queue, count=1):
        """Wait for `count` messages, and return the method, properties and body of each."""
        until(lambda: (self.count(queue) or 0) >= count)
        return [self.channel.basic_get(queue, auto_ack=True) for _ in range(count)]

    def bodies(self, queue, count):
        return [body.decode() for _, _, body in self.take(queue, count)]

    def consume(self, queue, count, timeout_s=TIMEOUT_S, **arguments):
        """Like `take`, but with a consumer. Returns fewer messages after a timeout."""
        received = []
        deadline = time.monotonic() + timeout_s
        with self.connection.channel() as channel:
            channel.basic_consume(
                queue, lambda _, *delivery: received.append(delivery), True, arguments=arguments
            )
            while len(received) < count and time.monotonic() < deadline:
                self.connection.process_data_events(POLL_S)
        return received
