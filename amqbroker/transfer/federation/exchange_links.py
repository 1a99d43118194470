"""The links of federated exchanges.

A link declares a durable queue and an inner exchange upstream, and consumes from the queue:

    upstream exchange --(copies of the local bindings)--> inner exchange --> queue

The queue collects messages while the link is down. AMQP cannot list bindings, so after connecting,
the link does not know which bindings the inner exchange has. It therefore has two names for that
exchange, ending in A and B. It builds a new inner exchange under the unused name, and then deletes
the old one. No binding is missing at any time, and the link needs no stored state. While connected,
it sends only the changes.

Source: RabbitMQ's `rabbit_federation_exchange_link`.
"""

import hashlib
from typing import TYPE_CHECKING, ClassVar, Final, override

from msgspec.structs import replace

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.names import INTERNAL_PURPOSE
from amqbroker.core.topology.partition_homes import HOMES_KEY
from amqbroker.errors import COMMAND_INVALID, NOT_FOUND, PRECONDITION_FAILED
from amqbroker.exchanges.base import Exchange
from amqbroker.exchanges.federation_upstream import DOWNSTREAM_NAME, DOWNSTREAM_VHOST, MAX_HOPS
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE, FANOUT, FEDERATION_UPSTREAM
from amqbroker.runtime import log
from amqbroker.transfer.federation.bindings import UpstreamBindings
from amqbroker.transfer.federation.declarations import declare_exchange_like, exchange_exists
from amqbroker.transfer.federation.rewriters import ExchangeRewriter
from amqbroker.transfer.federation.specs import (
    EXCHANGE,
    FEDERATION,
    NAME_BYTES_MAX,
    FederationSpec,
    truncate,
)
from amqbroker.transfer.federation.upstreams import Upstreams
from amqbroker.transfer.relay.scripts import RefusedError, Script, check_exchange, ensure_queue
from amqbroker.transfer.relay.spec import (
    REBIND_INTERVAL_S,
    LinkDriver,
    LinkSpec,
    Peer,
    Subscription,
)
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import FieldTable

# The upstream queue's name must leave space for the suffix of the inner exchange.
QUEUE_NAME_BYTES_MAX: Final = NAME_BYTES_MAX - len(" A")


class ExchangeLinkSpec(FederationSpec, frozen=True, kw_only=True):
    """A link to a federated exchange."""

    object_type: ClassVar[str] = EXCHANGE

    @override
    def create_driver(self, broker: Broker) -> LinkDriver:
        return ExchangeLink(broker, self)

    @override
    def is_continued_by(self, successor: LinkSpec) -> bool:
        # A queue with a suffix is temporary: no other settings will ever lead to it again.
        suffix = self.settings.queue_suffix
        return not suffix or (
            isinstance(successor, ExchangeLinkSpec) and successor.settings.queue_suffix == suffix
        )

    def queue_name(self, upstream_vhost: str) -> str:
        """Return RabbitMQ's name for the upstream queue, shortened if it is too long."""
        name = f"federation: {self.upstream_name} -> {self.cluster}"
        if upstream_vhost != self.id.vhost:
            name += f":{self.id.vhost}:{self.name}"
        elif self.upstream_name != self.name:
            name += f":{self.name}"
        name += self.settings.queue_suffix
        if len(name.encode()) <= QUEUE_NAME_BYTES_MAX:
            return name
        digest = "~" + hashlib.sha256(name.encode()).hexdigest()[:16]
        return truncate(name, QUEUE_NAME_BYTES_MAX - len(digest)) + digest

    def shares_queue_with(self, other: ExchangeLinkSpec) -> bool:
        """Return whether the two links can use the same upstream queue, judging by their URIs."""
        names = {(x.name, x.upstream_name, x.settings.queue_suffix) for x in (self, other)}
        return len(names) == 1 and any(
            (mine.host, mine.port, mine.vhost) == (theirs.host, theirs.port, theirs.vhost)
            for mine in self.source.uris
            for theirs in other.source.uris
        )


def exchange_links(
    broker: Broker, upstreams: Upstreams, exchange: Exchange
) -> list[ExchangeLinkSpec]:
    """Return the links that an exchange's policy specifies."""
    vhost = upstreams.vhost
    if exchange.name == DEFAULT_EXCHANGE or exchange.internal:
        return []
    policy = vhost.policies.for_exchange(exchange.name)
    # A policy with homes may also match the partitioned exchange. Federating that exchange would
    # deliver each message twice: once through the exchange, and once through a forwarding queue.
    if policy is None or HOMES_KEY in policy.definition:
        return []
    links: list[ExchangeLinkSpec] = []
    for upstream in upstreams.selected_by(policy):
        link = ExchangeLinkSpec.create(cluster_name(broker), vhost.name, exchange.name, upstream)
        # Two links with one queue would keep deleting each other's inner exchange.
        rival = next((other for other in links if other.shares_queue_with(link)), None)
        if rival is not None:
            error = f"upstream '{rival.details['upstream']}' federates the same exchange already"
            link = replace(link, error=error)
        links.append(link)
    return links


class ExchangeLink(LinkDriver):
    """The driver of a link to a federated exchange."""

    follows_topology = True

    def __init__(self, broker: Broker, spec: ExchangeLinkSpec) -> None:
        self._broker = broker
        self._spec = spec
        self._inner_type = FEDERATION_UPSTREAM
        # The bindings of the inner exchange in use; None until the source has been prepared.
        self._bindings: UpstreamBindings | None = None
        self._refresh_at = broker.now + REBIND_INTERVAL_S

    @override
    def prepare_destination(self, destination: Peer) -> Script[None]:
        return check_exchange(self._spec.name)

    @override
    def prepare_source(self, source: Peer, destination: Peer) -> Script[Subscription]:
        spec = self._spec
        self._check_is_distinct(source)
        queue = spec.queue_name(source.uri.vhost)
        if not (yield from exchange_exists(spec.upstream_name)):
            yield from declare_exchange_like(self._exchange(), spec.upstream_name)
        yield from ensure_queue(queue, self._queue_arguments())
        has_a = yield from exchange_exists(f"{queue} A")
        has_b = yield from exchange_exists(f"{queue} B")
        if has_a and has_b:
            # A switch was interrupted, and either exchange may lack bindings or have obsolete ones.
            # Complete A, so that B can be deleted and then built from scratch.
            yield from self._switch(source, queue, "A", "B")
        new, old = ("A", "B") if has_b and not has_a else ("B", "A")
        yield from self._declare_inner(f"{queue} {new}")
        yield from self._switch(source, queue, new, old)
        return Subscription(
            queue,
            self._rewriter(source),
            consumer_tag=spec.consumer_tag,
            is_temporary=bool(spec.settings.queue_suffix),
        )

    @override
    def update_source(self) -> Script[None] | None:
        exchange = self._find_exchange()
        if self._bindings is None or exchange is None or self._bindings.is_current(exchange):
            return None
        return self._bindings.update(exchange)

    @override
    def check_source(self) -> Script[None]:
        # Deleting either exchange removes the link's bindings without notifying the link.
        assert self._bindings is not None
        yield from check_exchange(self._spec.upstream_name)
        yield from check_exchange(self._bindings.inner_exchange)
        if self._broker.now >= self._refresh_at:
            self._refresh_at = self._broker.now + REBIND_INTERVAL_S
            yield from self._bindings.refresh()

    @override
    def clean_up_source(self, source: Peer, has_messages: bool) -> Script[None] | None:
        if not self._spec.settings.deletes_queue or self._has_successor():
            return None
        name = self._spec.queue_name(source.uri.vhost)
        is_temporary = bool(self._spec.settings.queue_suffix)
        if is_temporary or self._find_exchange() is None or not self._has_upstream():
            return _delete_queue(name)
        return self._retire_queue(name, has_messages)

    def _has_upstream(self) -> bool:
        return self._spec.parameter in self._broker.vhosts[self._spec.id.vhost].parameters

    def _retire_queue(self, name: str, has_messages: bool) -> Script[None]:
        """Unbind the queue, and delete it only if it is empty: a policy may select it again."""
        for suffix in "AB":
            yield m.ExchangeDelete(exchange=f"{name} {suffix}")
        reply = yield m.QueueDeclare(queue=name, passive=True)
        if has_messages or reply.message_count or reply.consumer_count:
            self._broker.log(
                log.WARNING,
                f"no policy selects {self._spec.id} any more. Its upstream queue '{name}' keeps "
                "the messages that were waiting: delete that queue if the link will not return",
            )
        else:
            yield from _delete_queue(name)

    def _check_is_distinct(self, source: Peer) -> None:
        """Refuse an upstream exchange that is indistinguishable from the local one.

        Either the link would duplicate every message, or a cluster name was copied along with the
        definitions. Downstreams with the same name would share one queue and each get only a part
        of the messages.
        """
        spec = self._spec
        upstream = (source.cluster_name, source.uri.vhost, spec.upstream_name)
        if upstream == (spec.cluster, spec.id.vhost, spec.name):
            raise RefusedError(
                PRECONDITION_FAILED,
                f"the upstream is also called '{spec.cluster}': federated clusters need "
                "different values for the global parameter cluster_name",
            )

    def _has_successor(self) -> bool:
        """Return whether another link needs the upstream queue, as after renaming an upstream."""
        exchange = self._find_exchange()
        if exchange is None:
            return False
        upstreams = Upstreams(self._broker.vhosts[self._spec.id.vhost])
        links = exchange_links(self._broker, upstreams, exchange)
        return any(self._spec.shares_queue_with(link) for link in links)

    def _find_exchange(self) -> Exchange | None:
        vhost = self._broker.vhosts.get(self._spec.id.vhost)
        return None if vhost is None else vhost.exchanges.get(self._spec.name)

    def _exchange(self) -> Exchange:
        exchange = self._find_exchange()
        if exchange is None:
            raise RefusedError(NOT_FOUND, f"exchange '{self._spec.name}' was deleted")
        return exchange

    def _queue_arguments(self) -> FieldTable:
        settings = self._spec.settings
        arguments: FieldTable = {INTERNAL_PURPOSE: FEDERATION, "x-queue-type": settings.queue_type}
        if settings.expires_ms is not None:
            arguments["x-expires"] = settings.expires_ms
        if settings.message_ttl_ms is not None:
            arguments["x-message-ttl"] = settings.message_ttl_ms
        return arguments

    def _declare_inner(self, name: str) -> Script[None]:
        """Declare an inner exchange. Fall back to fanout if `x-federation-upstream` is missing."""
        try:
            yield self._inner_declaration(name, self._inner_type)
        except RefusedError as error:
            if error.code == COMMAND_INVALID:
                # This error closes the connection, so the fallback must wait for the next one.
                self._inner_type = FANOUT
            if error.code != PRECONDITION_FAILED:
                raise
            yield self._inner_declaration(name, FANOUT)

    def _inner_declaration(self, name: str, exchange_type: str) -> m.ExchangeDeclare:
        spec = self._spec
        return m.ExchangeDeclare(
            exchange=name,
            exchange_type=exchange_type,
            durable=True,
            auto_delete=True,
            internal=True,
            arguments={
                DOWNSTREAM_NAME: spec.cluster,
                DOWNSTREAM_VHOST: spec.id.vhost,
                MAX_HOPS: spec.settings.max_hops,
                INTERNAL_PURPOSE: FEDERATION,
            },
        )

    def _switch(self, source: Peer, queue: str, new: str, old: str) -> Script[None]:
        """Give the inner exchange with the suffix `new` all bindings, and delete the other one."""
        spec = self._spec
        self._bindings = UpstreamBindings(
            upstream=source,
            upstream_exchange=spec.upstream_name,
            inner_exchange=f"{queue} {new}",
            hop={
                "cluster-name": spec.cluster,
                "vhost": spec.id.vhost,
                "exchange": f"{spec.id.vhost}:{spec.name} {new}",
            },
            max_hops=spec.settings.max_hops,
        )
        yield m.QueueBind(queue=queue, exchange=self._bindings.inner_exchange)
        yield from self._bindings.update(self._exchange())
        yield m.ExchangeDelete(exchange=f"{queue} {old}")

    def _rewriter(self, source: Peer) -> ExchangeRewriter:
        spec = self._spec
        return ExchangeRewriter(
            trusts_user_id=spec.settings.trusts_user_id,
            hop={
                "uri": str(source.uri),
                "exchange": spec.upstream_name,
                "cluster-name": source.cluster_name,
                "vhost": source.uri.vhost,
            },
            exchange=spec.name,
            cluster=spec.cluster,
            vhost=spec.id.vhost,
            max_hops=spec.settings.max_hops,
        )


def _delete_queue(name: str) -> Script[None]:
    """Delete an upstream queue. Its inner exchange is auto-delete, and is removed with it."""
    yield m.QueueDelete(queue=name)
