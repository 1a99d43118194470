"""Derives the federation links of a virtual host from its upstreams and policies."""

from __future__ import annotations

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


class FederationProvider(LinkProvider):
    """The provider of the links of federated exchanges and queues."""

    components = (UPSTREAM, UPSTREAM_SET)

    def check(self, vhost: str, component: str, name: str, value: object) -> list[Uri]:
        if component == UPSTREAM:
            return list(parse_upstream(vhost, name, value).uris)
        parse_upstream_set(name, value)
        return []

    def links(self, broker: Broker, vhost: VirtualHost) -> list[LinkSpec]:
        upstreams = Upstreams(vhost)
        if not upstreams:
            return []
        links: list[LinkSpec] = []
        for exchange in vhost.exchanges.values():
            links += exchange_links(broker, upstreams, exchange)
        for queue in vhost.queues.values():
            links += queue_links(broker, upstreams, queue)
        # A set may list the same member twice.
        distinct: dict[LinkId, LinkSpec] = {}
        for link in links:
            distinct.setdefault(link.id, link)
        return list(distinct.values())
