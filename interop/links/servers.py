"""Starts amqbroker or RabbitMQ with the HTTP API, shovels and federation."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from interop import broker
from interop.clients.python.address import Address
from interop.management.api import Api
from interop.rabbitmq_comparison import brokers
from interop.rabbitmq_comparison.installed import in_prefix, reference
from tests.support.ports import free_port
from tests.support.process import BrokerProcess

_PLUGINS: Final = (
    "rabbitmq_shovel_management",
    "rabbitmq_federation",
    "rabbitmq_federation_management",
)
#: How often RabbitMQ updates the statistics in its API. Its default is 5,000 ms.
_STATISTICS_INTERVAL_MS: Final = 250


@dataclass(frozen=True, slots=True)
class Server[Process: (BrokerProcess, brokers.Node)]:
    """A running broker, in which `guest` is an administrator."""

    address: Address
    api: Api
    process: Process


@contextmanager
def amqbroker(cluster_name: str) -> Iterator[Server[BrokerProcess]]:
    """Run this checkout's amqbroker."""
    http_port = free_port()
    settings = {
        "server_properties": {"cluster_name": cluster_name},
        "management": {"listeners": [f"127.0.0.1:{http_port}"], "metrics_listeners": []},
    }
    with TemporaryDirectory(prefix="links-") as directory:
        file = Path(directory, "amqbroker.yaml")
        file.write_text(json.dumps(settings))
        with broker.started(f"{broker.DEFAULT_COMMAND} --config {file}") as process:
            yield Server(Address.parse(process.uri), Api(http_port), process)


@contextmanager
def rabbitmq(
    prefix: Path | None = None, plugins: Sequence[str] = (), settings: str = ""
) -> Iterator[Server[brokers.Node]]:
    """Run the RabbitMQ of a conda environment, or by default the reference version."""
    http_port = free_port()
    installed = prefix and in_prefix(prefix)
    with brokers.rabbitmq(
        "", False, http_port, installed, [*_PLUGINS, *plugins], settings
    ) as running:
        assert isinstance(running.controls, brokers.Node)
        yield Server(running.address, Api(http_port), running.controls)


@contextmanager
def rabbitmq_cluster(
    count: int, prefix: Path | None = None, plugins: Sequence[str] = (), settings: str = ""
) -> Iterator[list[Server[brokers.Node]]]:
    """Run a cluster like `rabbitmq`. All its servers share the API of the first node."""
    http_port = free_port()
    installed = in_prefix(prefix) if prefix else reference()
    with brokers.rabbitmq_cluster(
        count, installed, http_port, [*_PLUGINS, *plugins], settings
    ) as nodes:
        yield [Server(node.address, Api(http_port), node.controls) for node in nodes]


def speed_up_statistics(server: Server[brokers.Node]) -> None:
    """Make RabbitMQ report on new connections, channels and queues without its usual delay."""
    server.process.call(
        f"application:set_env(rabbit, collect_statistics_interval, {_STATISTICS_INTERVAL_MS})"
    )
