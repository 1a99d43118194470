"""Asks other brokers over AMQP for the facts that RabbitMQ's HTTP API does not have."""

import math
import socket
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Final, final
from urllib.parse import SplitResult

from amqbroker.errors import PRECONDITION_FAILED
from amqbroker.migration.brokers.rabbitmq import RabbitMQ
from amqbroker.migration.objects.link_values import (
    address_of,
    in_vhost,
    remote_uris,
    value_of,
)
from amqbroker.migration.objects.queues import Item, QueueKey, Queues
from amqbroker.server.sockets.outgoing import ConnectError, read_uri_files
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.scripts import RefusedError, Script, check_queue
from amqbroker.transfer.relay.traffic import Traffic
from amqbroker.transfer.relay.uris import Uri, parse_uri
from amqbroker.wire import methods as m

TIMEOUT_S: Final = 10.0
COUNT_INTERVAL_S: Final = 1.0
_READ_BYTES: Final = 65536
# The arguments that a stream can have. A refusal names only the first one that differs.
_STREAM_ARGUMENTS: Final = ("max-age", "max-length-bytes", "stream-", "initial-", "queue-leader-")

type _Question = Callable[[LinkConnection], Script[None]]


@final
class Peers:
    """RabbitMQ's AMQP listener, and the brokers to which links connect."""

    def __init__(self, rabbitmq: RabbitMQ) -> None:
        self._rabbitmq = rabbitmq
        self._is_alias: dict[tuple[str, int], bool] = {}

    def login_problem(self, url: SplitResult, vhost: str) -> str:
        """Return the reason why a shovel could not use a virtual host of RabbitMQ, or ""."""

        def check_name(connection: LinkConnection) -> Script[None]:
            name = connection.peer.cluster_name
            # A user who may not declare a queue can still move messages.
            with suppress(RefusedError):
                if name != self._rabbitmq.cluster_name() and not (
                    yield from self._is_same(connection)
                ):
                    connection.fail(f"the address leads to another broker, '{name}'")

        return _ask(in_vhost(url, vhost), check_name)

    def aliases(self, links: list[Item], known: set[tuple[str, int]]) -> set[tuple[str, int]]:
        """Return the other addresses by which links are proven to reach RabbitMQ."""
        for link in links:
            for url in remote_uris(link):
                if (address := address_of(url)) not in known and address not in self._is_alias:
                    self._is_alias[address] = False
                    _ask(url, self._identify)
        return {address for address, is_alias in self._is_alias.items() if is_alias}

    def _identify(self, connection: LinkConnection) -> Script[None]:
        uri = connection.uri
        self._is_alias[uri.host, uri.port] = yield from self._is_same(connection)

    def _is_same(self, connection: LinkConnection) -> Script[bool]:
        """Look for a shared queue: two brokers can have one name, and two nodes different ones."""
        name, expected = connection.peer.cluster_name, self._rabbitmq.cluster_name()
        if name != expected and (expected or "@" not in name):
            return False
        queue = (yield m.QueueDeclare(exclusive=True)).queue
        is_shared = self._rabbitmq.has_queue(QueueKey(connection.uri.vhost, queue))
        yield m.QueueDelete(queue=queue)
        return is_shared


@final
class ConsumerCounts:
    """Counts RabbitMQ's consumers with passive declarations, if its statistics are disabled."""

    def __init__(self, url: SplitResult) -> None:
        self._url = url
        self._counts: dict[QueueKey, int] = {}
        self._refresh_at = 0.0

    def add_to(self, queues: Queues) -> Queues:
        """Return the queues with their consumers. A queue that does not reply keeps its count."""
        if monotonic() >= self._refresh_at:
            names: defaultdict[str, list[str]] = defaultdict(list)
            for key, queue in queues.items():
                # A declaration would keep a queue from expiring.
                if not (
                    queue.are_consumers_known or queue.is_temporary or queue.has_any("expires")
                ):
                    names[key.vhost].append(key.name)
            for vhost, found in names.items():
                _ask(in_vhost(self._url, vhost), partial(self._count, found))
            self._refresh_at = monotonic() + COUNT_INTERVAL_S
        return queues | {
            key: replace(queues[key], consumers=count)
            for key, count in self._counts.items()
            if key in queues and not queues[key].are_consumers_known
        }

    def stop(self) -> None:
        """Stop refreshing the counts."""
        self._refresh_at = math.inf

    def _count(self, names: list[str], connection: LinkConnection) -> Script[None]:
        for name in names:
            with suppress(RefusedError):
                reply = yield m.QueueDeclare(queue=name, passive=True)
                self._counts[QueueKey(connection.uri.vhost, name)] = reply.consumer_count


def may_read_remote_stream(shovel: Item) -> bool:
    """Return whether a shovel reads another broker's stream, or a backlog of an unknown type.

    If that broker is unreachable, the shovel's copy cannot start, and the original stays.
    """
    name, verdicts = value_of(shovel).get("src-queue"), []

    def declare(_: LinkConnection) -> Script[None]:
        length = yield from check_queue(str(name))
        try:
            yield m.QueueDeclare(
                queue=str(name), durable=True, arguments={"x-queue-type": "stream"}
            )
            verdicts.append(True)
        except RefusedError as error:
            is_open = any(f"arg 'x-{each}" in str(error) for each in _STREAM_ARGUMENTS)
            verdicts.append(length > 0 and (is_open or error.code != PRECONDITION_FAILED))

    for url in remote_uris(shovel, ("src-uri",)):
        if name and not verdicts:
            _ask(url, declare)
    return any(verdicts)


def _ask(url: SplitResult, question: _Question) -> str:
    """Log in and run a script. Return the reason why that failed, or ""."""
    try:
        uri = parse_uri(url.geturl())
        connection = LinkConnection(uri, "migrate", Traffic(), False, 0, [], lambda: None)
        with closing(_connect(uri, connection)) as transport:
            _converse(transport, connection)
            if connection.is_idle:
                connection.run(question(connection))
                _converse(transport, connection)
            connection.close()
            with suppress(OSError):
                _converse(transport, connection)
    except (OSError, ValueError, ConnectError) as error:
        return str(error)
    return connection.error


def _connect(uri: Uri, connection: LinkConnection) -> socket.socket:
    password, context = read_uri_files(uri)
    transport = socket.create_connection((uri.host, uri.port), TIMEOUT_S)
    if context:
        transport = context.wrap_socket(transport, server_hostname=uri.tls_name or None)
    connection.on_connected(password)
    return transport


def _converse(transport: socket.socket, connection: LinkConnection) -> None:
    """Exchange frames until the connection awaits no reply."""
    deadline = monotonic() + TIMEOUT_S
    while True:
        if output := connection.take_output():
            transport.sendall(b"".join(output))
            deadline = monotonic() + TIMEOUT_S
        if connection.is_idle or connection.is_closed:
            return
        if monotonic() > deadline:
            connection.fail(f"it did not reply within {TIMEOUT_S:g} s")
        elif data := transport.recv(_READ_BYTES):
            connection.on_data(data)
        else:
            connection.on_lost("")
