"""Derives the federation links of a virtual host from its upstreams and policies."""

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final, override

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.transfer.federation.exchange_links import exchange_links
from amqbroker.transfer.federation.queue_links import queue_links
from amqbroker.transfer.federation.upstreams import (
    UPSTREAM,
    UPSTREAM_SET,
    Upstreams,
    parse_upstream,
    parse_upstream_set,
)
from amqbroker.transfer.relay.spec import LinkId, LinkProvider, LinkSpec
from amqbroker.transfer.relay.uris import Uri

# Examining this many queues or exchanges without links costs about as much as deriving one link.
OBJECTS_PER_BREAK: Final = 64


class FederationProvider(LinkProvider):
    """The provider of the links of federated exchanges and queues."""

    components = (UPSTREAM, UPSTREAM_SET)

    @override
    def check(self, vhost: str, component: str, name: str, value: object) -> list[Uri]:
        if component == UPSTREAM:
            return list(parse_upstream(vhost, name, value).uris)
        parse_upstream_set(name, value)
        return []

    @override
    def links(self, broker: Broker, vhost: VirtualHost) -> Iterator[LinkSpec | None]:
        upstreams = Upstreams(vhost)
        if not upstreams:
            return
        exchanges, queues = list(vhost.exchanges.values()), list(vhost.queues.values())
        by_object: Iterator[Sequence[LinkSpec]] = chain(
            (exchange_links(broker, upstreams, exchange) for exchange in exchanges),
            (queue_links(broker, upstreams, queue) for queue in queues),
        )
        # A set may list the same member twice.
        seen: set[LinkId] = set()
        for count, links in enumerate(by_object, 1):
            for link in links:
                if link.id not in seen:
                    seen.add(link.id)
                    yield link
            if count % OBJECTS_PER_BREAK == 0:
                yield None
