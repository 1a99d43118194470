"""A minimal HTTP API client for tests."""

import http.client
import json
from base64 import b64encode
from contextlib import closing
from urllib.parse import quote

import pika

from tests.support.polling import WAIT_S


class Answer:
    """A fully read HTTP response."""

    def __init__(self, response):
        self.status = response.status
        self.headers = response.headers
        self.text = response.read()


class Api:
    """A client for a running broker's API, logged in as a user whose password equals the name."""

    timeout_s = WAIT_S

    def __init__(self, running, user="guest"):
        self.running = running
        self.port = int(running.management_url.rpartition(":")[2])
        self.login = "Basic " + b64encode(f"{user}:{user}".encode()).decode()

    def as_user(self, name):
        """Return a client for the same broker, logged in as another user."""
        return Api(self.running, name)

    def open(self, method, path, body=None, **headers):
        """Send one request on a new connection and return the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=self.timeout_s)
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body)
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, body, {"Authorization": self.login, **names})
        with closing(connection), connection.getresponse() as response:
            return Answer(response)

    def ask(self, method, path, body=None, **headers):
        """Send an API request and return the status and the JSON body, or None if it is empty."""
        answer = self.open(method, f"/api/{path}", body, **headers)
        return answer.status, json.loads(answer.text) if answer.text else None

    def get(self, path):
        """GET a path, assert status 200, and return the JSON body."""
        status, document = self.ask("GET", path)
        assert status == 200, (path, status, document)
        return document

    def put(self, path, body):
        """PUT a body, assert status 201 or 204, and return the status."""
        status, document = self.ask("PUT", path, body)
        assert status in (201, 204), (path, status, document)
        return status

    def connect(self, vhost="/"):
        """Open an AMQP connection to the broker."""
        parameters = pika.URLParameters(self.running.url_of(vhost=vhost))
        return pika.BlockingConnection(parameters)


def path(*names):
    """Join names into a URL path, percent-encoding each one."""
    return "/".join(quote(name, safe="") for name in names)
