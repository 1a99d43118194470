"""Starts amqbroker or RabbitMQ with a given login configuration."""

import json
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pika

from interop import broker
from interop.clients.python.address import Address
from interop.rabbitmq_comparison import brokers
from interop.rabbitmq_comparison.installed import in_prefix
from tests.support.ports import free_port


@dataclass(frozen=True)
class Server:
    """A running broker on 127.0.0.1, in which `guest` is an internal administrator."""

    port: int
    http_port: int
    is_rabbitmq: bool = False

    def connect(self, user, password):
        """Open a pika connection to the virtual host `/`."""
        credentials = pika.PlainCredentials(user, password)
        parameters = pika.ConnectionParameters("127.0.0.1", self.port, credentials=credentials)
        return pika.BlockingConnection(parameters)

    def get(self, path, authorization):
        """Send a GET request to the HTTP API, and return the status and the body."""
        url = f"http://127.0.0.1:{self.http_port}/api/{path}"
        return fetch(Request(url, headers={"Authorization": authorization}))


def fetch(request):
    """Return the status of an HTTP response, and its JSON body if the request succeeded."""
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=20) as response:
            return response.status, json.load(response)
    except HTTPError as error:
        with error:
            return error.status, None


@contextmanager
def amqbroker(settings, http_port=0):
    """Run this checkout's amqbroker. `settings` has the structure of the configuration file."""
    http_port = http_port or free_port()
    management = {"listeners": [f"127.0.0.1:{http_port}"], "metrics_listeners": []}
    with TemporaryDirectory(prefix="logins-") as directory:
        file = Path(directory, "amqbroker.yaml")
        file.write_text(json.dumps({"management": management, **settings}))
        with broker.started(f"{broker.DEFAULT_COMMAND} --config {file}") as process:
            yield Server(Address.parse(process.uri).port, http_port)


@contextmanager
def rabbitmq(pytestconfig, plugin, settings):
    """Run RabbitMQ with a plugin. `settings` is a mapping of keys in rabbitmq.conf."""
    http_port = free_port()
    prefix = pytestconfig.getoption("rabbitmq")
    installed = prefix and in_prefix(prefix)
    lines = "".join(f"{key} = {value}\n" for key, value in settings.items())
    with brokers.rabbitmq("", False, http_port, installed, [plugin], lines) as running:
        yield Server(running.address.port, http_port, is_rabbitmq=True)
