"""The queue in which the messages of a shovel from an exchange wait.

The queue is durable, and lasts as long as the shovel reads any exchange of the same virtual host.
An edit of the exchange or the key therefore keeps the waiting messages. AMQP cannot list bindings,
so the parameter records the former ones, and the link removes them.

In this broker, the queue is deleted with the definition (transfer/link_ends.py). Another broker may
be unreachable at that time, so the queue also expires there.

In this broker, the link needs no permission for its queue (`Client.own_queue`). If another broker
refuses the name, it generates one, which the parameter records. A node of 0.11 supports neither, so
beside one, a refused link uses an exclusive queue, which ends with its connection.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, override

from msgspec import Struct
from msgspec.structs import replace

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.encoding import parameter_key
from amqbroker.core.names import INTERNAL_PURPOSE, SHOVEL_PURPOSE
from amqbroker.errors import ACCESS_REFUSED, NOT_FOUND
from amqbroker.queue_options import CLASSIC
from amqbroker.runtime import log
from amqbroker.transfer.relay.scripts import RefusedError, Script, check_queue
from amqbroker.transfer.relay.spec import (
    REBIND_INTERVAL_S,
    LinkDriver,
    LinkId,
    LinkSpec,
    Peer,
    has_older_nodes,
)
from amqbroker.transfer.relay.uris import Uri
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import FieldTable

SHOVEL: Final = "shovel"
REMOTE_EXPIRY_MS: Final = 7 * 24 * 3600 * 1000
# The number of server-named queues that a shovel remembers: one for each broker that it has read.
GENERATED_MAX: Final = 16
# The second text is from `LinkConnection`, for a broker that cannot quote the name.
MISSING: Final = re.compile("NOT_FOUND - (no queue|queue .* is missing or unavailable)")


def is_shovel_queue(arguments: Mapping[str, object]) -> bool:
    """Return whether these are the arguments of a shovel's own queue, of any broker."""
    return arguments.get(INTERNAL_PURPOSE) == SHOVEL_PURPOSE


def own_queue_name(link: LinkId, token: str = "") -> str:
    """Return the name of a shovel's queue: in this broker, or with its `token` in another.

    Several brokers may have the same definitions, and each needs all messages of the exchange.
    """
    digest = blake2b(repr((link.vhost, link.name, token)).encode(), digest_size=8).hexdigest()
    # RabbitMQ 3 cannot quote every character in an error.
    return f"{SHOVEL}.{re.sub('[^A-Za-z0-9._-]', '_', link.name)[:100]}.{digest}"


class OwnQueue(Struct, frozen=True, kw_only=True):
    """The definition of a shovel's queue. A binding is an exchange and a key."""

    link: LinkId
    token: str
    arguments: FieldTable
    binding: tuple[str, str]
    former_bindings: tuple[tuple[str, str], ...]
    # The names that other brokers have generated instead, the newest first.
    generated: tuple[str, ...]

    def name_at(self, uri: Uri) -> str:
        return own_queue_name(self.link, "" if uri.is_local else self.token)

    def places(self, uris: tuple[Uri, ...]) -> set[tuple[str, int, str, str]]:
        """Return what identifies the queue at each of these URIs."""
        return {(uri.host, uri.port, uri.vhost, self.name_at(uri)) for uri in uris}

    def find(self, uri: Uri) -> Script[tuple[str, int] | None]:
        """Return the queue's name and ready messages at a source, or None if it is missing."""
        name = self.name_at(uri)
        for each in () if uri.is_local else self.generated:
            try:
                return each, (yield from check_queue(each))
            except RefusedError as error:
                # A queue whose node is down has the same code. A second one would strand it.
                if error.code != NOT_FOUND or not MISSING.match(str(error)):
                    raise
        # Release 0.4 stored no token, and without one the name is not unique.
        if uri.is_local or self.token:
            try:
                return name, (yield from check_queue(name))
            except RefusedError as error:
                if error.code not in (NOT_FOUND, ACCESS_REFUSED):
                    raise
        return None


class OwnQueueKeeper:
    """Declares and binds a shovel's queue for one run of the link."""

    def __init__(self, broker: Broker, queue: OwnQueue) -> None:
        # The name of the queue in use, and whether that is an exclusive one.
        self.name = ""
        self.is_temporary = False
        self.bind_at = 0.0
        self._broker = broker
        self._queue = queue
        self._stale: list[tuple[str, str]] = []
        # The peer of the connection that has declared the queue.
        self._source: Peer | None = None

    def declare(self, source: Peer) -> Script[int]:
        """Declare the queue unless it exists, and return its number of ready messages."""
        if self.is_temporary and source is self._source:
            return 0
        self._source, uri = source, source.uri
        self._stale = list(self._queue.former_bindings)
        self.is_temporary = False
        if (found := (yield from self._queue.find(uri))) is not None:
            self.name, count = found
            return count
        expiry: FieldTable = {} if uri.is_local else {"x-expires": REMOTE_EXPIRY_MS}
        arguments = {"x-queue-type": CLASSIC, **expiry, **self._queue.arguments}
        arguments[INTERNAL_PURPOSE] = SHOVEL_PURPOSE
        if uri.is_local or self._queue.token:
            try:
                yield from self._declare_named(self._queue.name_at(uri), arguments)
                return 0
            except RefusedError as error:
                is_final = uri.is_local and not has_older_nodes(self._broker)
                if error.code != ACCESS_REFUSED or is_final:
                    raise
        if has_older_nodes(self._broker):
            yield from self._declare_temporary()
        else:
            yield from self._declare_generated(arguments)
        return 0

    def bind(self) -> Script[None]:
        """Add the current binding, and only then remove the former ones."""
        self.bind_at = self._broker.now + REBIND_INTERVAL_S
        yield from rebind(self.name, self._queue.binding, self._stale)

    def _declare_named(self, name: str, arguments: FieldTable) -> Script[None]:
        self.name = name
        yield m.QueueDeclare(queue=name, durable=True, arguments=arguments)
        try:
            # Test the read and write permissions while the queue is still empty.
            yield m.BasicGet(queue=self.name)
            yield from rebind(self.name, self._queue.binding, [])
        except RefusedError as error:
            if error.code == ACCESS_REFUSED:
                yield m.QueueDelete(queue=self.name)
            raise

    def _declare_generated(self, arguments: FieldTable) -> Script[None]:
        """Declare a server-named queue and record it in the parameter, which restarts the link."""
        name = (yield m.QueueDeclare(durable=True, arguments=arguments)).queue
        broker, queue, key = self._broker, self._queue, (SHOVEL, self._queue.link.name)
        vhost = broker.vhosts.get(queue.link.vhost)
        parameter = None if vhost is None else vhost.parameters.get(key)
        may_define = broker.cluster is None or broker.cluster.is_controller()
        if parameter is None or parameter.token != queue.token or not may_define:
            yield m.QueueDelete(queue=name)
            raise RefusedError(NOT_FOUND, "the shovel was deleted or has moved to another node")
        # Without a token, the first pause would look like a replacement of the shovel.
        parameter.token = parameter.token or broker.random.randbytes(8).hex()
        parameter.generated_queues = (name, *parameter.generated_queues)[:GENERATED_MAX]
        parameter.parsed = None
        broker.link_definitions_version += 1
        broker.journal.define(parameter_key(queue.link.vhost, *key), parameter.encode())
        self.name, self._stale = name, []
        self._queue = replace(queue, generated=parameter.generated_queues)

    def _declare_temporary(self) -> Script[None]:
        self.name = (yield m.QueueDeclare(exclusive=True, arguments=self._queue.arguments)).queue
        self._stale = []
        yield from self.bind()
        self.is_temporary = True
        link = self._queue.link
        remedy = "upgrade all nodes, and then restart the shovel"
        text = f"{link} uses an exclusive queue, which ends with its connection: {remedy}"
        self._broker.log(log.WARNING, text, vhost=link.vhost, link=link.name)


def rebind(queue: str, binding: tuple[str, str], stale: list[tuple[str, str]]) -> Script[None]:
    """Bind a queue, and empty `stale` by unbinding it, even if the new binding is refused."""
    refusal = None
    try:
        yield m.QueueBind(queue=queue, exchange=binding[0], routing_key=binding[1])
    except RefusedError as error:
        if error.code not in (NOT_FOUND, ACCESS_REFUSED):
            raise
        refusal = error
    for exchange, key in list(stale):
        try:
            yield m.QueueUnbind(queue=queue, exchange=exchange, routing_key=key)
            stale.remove((exchange, key))
        except RefusedError as error:
            if error.code != ACCESS_REFUSED:
                raise
            refusal = refusal or error
    if refusal is not None:
        raise refusal


class QueueCleanUp(LinkSpec, frozen=True, kw_only=True):
    """A single visit to the source of a shovel that was deleted or edited."""

    queue: OwnQueue
    # Whether the shovel still exists, and whether it still uses this queue.
    is_edited: bool
    is_kept: bool

    @property
    @override
    def local_own_queue(self) -> str:
        return own_queue_name(self.id)

    @override
    def create_driver(self, broker: Broker) -> LinkDriver:
        return _CleanUpDriver(broker, self)


class _CleanUpDriver(LinkDriver):
    def __init__(self, broker: Broker, spec: QueueCleanUp) -> None:
        self._broker = broker
        self._spec = spec

    @override
    def clean_up_source(self, source: Peer, has_messages: bool) -> Script[None]:
        spec, queue = self._spec, self._spec.queue
        if (found := (yield from queue.find(source.uri))) is None:
            return
        name = found[0]
        if spec.is_kept:
            yield from rebind(name, queue.binding, list(queue.former_bindings))
            return
        if (yield m.QueueDeclare(queue=name, passive=True)).consumer_count:
            # The consumer may be the original of a broker that was started from a backup.
            self._warn(f"its queue '{name}' at {source.uri} is kept, because it has a consumer")
            return
        if spec.is_edited and not source.uri.is_local:
            # No plan has counted these messages, and the new URI may lead to the same broker.
            for exchange, key in (queue.binding, *queue.former_bindings):
                with suppress(RefusedError):
                    yield m.QueueUnbind(queue=name, exchange=exchange, routing_key=key)
            if count := (yield from check_queue(name)):
                text = f"its former queue '{name}' at {source.uri} keeps {count} messages"
                self._warn(f"{text} until it expires: move them, or restore the shovel's source")
                return
        if count := (yield m.QueueDelete(queue=name)).message_count:
            self._warn(f"its queue '{name}' at {source.uri} is deleted with {count} messages")

    def _warn(self, text: str) -> None:
        link = self._spec.id
        self._broker.log(log.WARNING, f"{link}: {text}", vhost=link.vhost, link=link.name)
