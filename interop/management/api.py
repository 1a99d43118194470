"""A minimal client for a broker's HTTP API."""

import http.client
import json
from base64 import b64encode
from typing import Any, Final, final
from urllib.parse import quote

import pika

WAIT_S: Final = 15


@final
class Answer:
    """An HTTP response. `document` is its decoded body, or None if the body is empty."""

    def __init__(self, status: int, headers: dict[str, str], document: Any) -> None:
        self.status = status
        self.headers = headers
        self.document = document


@final
class Api:
    """A client that uses basic authentication."""

    def __init__(self, port: int, user: str = "guest", password: str = "guest") -> None:
        self.port = port
        self._user = user, password
        self._login = b64encode(f"{user}:{password}".encode()).decode()

    def ask(self, method: str, path: str, document: object = None) -> Answer:
        """Send one request on a new connection."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        body = None if document is None else json.dumps(document)
        headers = {"Authorization": f"Basic {self._login}", "Content-Type": "application/json"}
        connection.request(method, f"/api/{path}", body, headers)
        answer = connection.getresponse()
        data = answer.read()
        connection.close()
        found = {name.lower(): value for name, value in answer.getheaders()}
        try:
            return Answer(answer.status, found, json.loads(data) if data else None)
        except ValueError:
            return Answer(answer.status, found, data.decode(errors="replace"))

    def put(self, path: str, document: object) -> None:
        """Create or update a resource, and assert that it worked."""
        answer = self.ask("PUT", path, document)
        assert answer.status in (201, 204), (path, answer.document)

    def ready(self, queue: str, vhost: str = "/") -> int:
        """Return the number of ready messages in a queue."""
        return int(self.ask("GET", path("queues", vhost, queue)).document["messages_ready"])

    def connect(self, vhost: str = "/", name: str = "") -> pika.BlockingConnection:
        """Open an AMQP connection with the same login, and with a connection name."""
        listeners = self.ask("GET", "overview").document["listeners"]
        port = next(each["port"] for each in listeners if each["protocol"] == "amqp")
        login, properties = pika.PlainCredentials(*self._user), {"connection_name": name}
        return pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", port, vhost, login, client_properties=properties)
        )

    def fill(self, queue: str, count: int, vhost: str = "/", **arguments: object) -> None:
        """Declare a durable queue, and publish persistent messages to it."""
        self.put(path("queues", vhost, queue), {"durable": True, "arguments": arguments})
        with self.connect(vhost) as connection:
            channel = connection.channel()
            channel.tx_select()
            for number in range(count):
                persistent = pika.BasicProperties(delivery_mode=2)
                channel.basic_publish("", queue, f"{queue} {number}", persistent)
            channel.tx_commit()


def path(*names: str) -> str:
    """Join names into a path, percent-encoding each."""
    return "/".join(quote(name, safe="") for name in names)
