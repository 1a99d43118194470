"""The listings of exchanges and their bindings.

Source: the info keys of RabbitMQ's `rabbit_exchange` and `rabbit_binding`.
"""

import hashlib
import json
import re
from collections.abc import Iterator
from itertools import chain
from typing import Final, final
from urllib.parse import quote

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange, Table
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.management.columns import Column
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.listings.statistics import (
    exchange_stats,
)
from amqbroker.management.values import table_to_json
from amqbroker.queues.queue import Queue

# Matches the keys that `quote` would leave as they are.
_URL_SAFE: Final = re.compile(r"[\w.-]*", re.ASCII)


def _sample_number(broker: Broker) -> int:
    """Return the number of the latest statistics sample."""
    return int(broker.context.sample_number)


@final
class ExchangeItem:
    """An exchange in a listing."""

    def __init__(self, vhost: VirtualHost, exchange: Exchange, broker: Broker) -> None:
        self.vhost = vhost
        self.exchange = exchange
        self.broker = broker

    @property
    def policy(self) -> str:
        policy = self.vhost.policies.for_exchange(self.exchange.name)
        return "" if policy is None else policy.name


def _exchanges(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[ExchangeItem]:
    for vhost in vhosts:
        for exchange in list(vhost.exchanges.values()):
            if vhost.exchanges.get(exchange.name) is exchange:
                yield ExchangeItem(vhost, exchange, broker)


def _exchanges_named(
    broker: Broker, vhosts: list[VirtualHost], name: str
) -> Iterator[ExchangeItem]:
    for vhost in vhosts:
        exchange = vhost.exchanges.get(name)
        if exchange is not None:
            yield ExchangeItem(vhost, exchange, broker)


def _have_unroutable(items: Iterator[ExchangeItem]) -> Iterator[ExchangeItem]:
    for item in items:
        if item.exchange.traffic.dropped > 0 or item.exchange.traffic.returned > 0:
            yield item


EXCHANGES: Final[ListingSpec[ExchangeItem]] = ListingSpec(
    "exchanges",
    ("name", "type"),
    (
        Column("name", "exchange.name"),
        Column("vhost", "vhost.name"),
        Column("type", "exchange.type_name"),
        Column("durable", "exchange.durable"),
        Column("auto_delete", "exchange.auto_delete"),
        Column("internal", "exchange.internal"),
        Column("arguments", lambda item: table_to_json(item.exchange.arguments)),
        Column("policy", "policy"),
        Column(
            "messages_delayed",
            lambda item: sum(
                queue.waiting_count()
                for queue in item.vhost.delay_queues_of(item.exchange)
                if queue.is_served()
            ),
        ),
        Column(
            "message_stats",
            lambda item: exchange_stats(item.exchange.traffic, _sample_number(item.broker)),
        ),
    ),
    _exchanges,
    {"name": _exchanges_named},
)
# The exchanges that have received unroutable messages on this node.
UNROUTABLE: Final[ListingSpec[ExchangeItem]] = ListingSpec(
    "unroutable",
    ("vhost", "exchange", "node", "unroutable", "returned"),
    (
        Column("vhost", "vhost.name"),
        Column("exchange", "exchange.name"),
        Column("node", "broker.name"),
        Column("unroutable", "exchange.traffic.dropped"),
        Column("returned", "exchange.traffic.returned"),
    ),
    lambda broker, vhosts: _have_unroutable(_exchanges(broker, vhosts)),
    {
        "exchange": lambda broker, vhosts, name: _have_unroutable(
            _exchanges_named(broker, vhosts, name)
        )
    },
    name_column="exchange",
)


@final
class BindingItem:
    """A binding in a listing."""

    def __init__(
        self, vhost: str, source: str, destination: str, kind: str, key: str, table: Table | None
    ) -> None:
        self.vhost = vhost
        self.source = source
        self.destination = destination
        self.kind = kind
        self.key = key
        self._table = table

    @property
    def arguments(self) -> dict[str, object]:
        return {} if self._table is None else table_to_json(self._table)

    @property
    def properties_key(self) -> str:
        return properties_key(self.key, None if self._table is None else self.arguments)


def _binding_item(vhost: VirtualHost, source: str, binding: Binding) -> BindingItem:
    name, kind = binding.destination.name, destination_kind(binding)
    return BindingItem(vhost.name, source, name, kind, binding.key, binding.arguments or None)


def _default_binding(vhost: VirtualHost, queue: Queue) -> BindingItem:
    """Return the implicit binding from the default exchange to a queue."""
    return BindingItem(vhost.name, DEFAULT_EXCHANGE, queue.name, "queue", queue.name, None)


def _bindings(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[BindingItem]:
    # A generator expression would be evaluated at once when compiled.
    others = map(_bindings_of, _exchanges(broker, vhosts))
    return chain(_default_bindings(vhosts), chain.from_iterable(others))


def _default_bindings(vhosts: list[VirtualHost]) -> Iterator[BindingItem]:
    for vhost in vhosts:
        for queue in list(vhost.queues.values()):
            if not queue.deleted:
                yield _default_binding(vhost, queue)


def _bindings_of(source: ExchangeItem) -> Iterator[BindingItem]:
    for binding in source.exchange.bindings():
        yield _binding_item(source.vhost, source.exchange.name, binding)


def _bindings_from(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[BindingItem]:
    if name == DEFAULT_EXCHANGE:
        yield from _default_bindings(vhosts)
    for item in _exchanges_named(broker, vhosts, name):
        yield from _bindings_of(item)


def _bindings_to(_broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[BindingItem]:
    """Yield the bindings whose destination queue or exchange has this name."""
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None and not queue.deleted:
            yield _default_binding(vhost, queue)
        for kind in (QUEUE, EXCHANGE):
            for source, binding in vhost.bindings_to(Destination(kind, name)):
                yield _binding_item(vhost, source, binding)


def properties_key(key: str, arguments: object) -> str:
    """Return a URL-safe id that is unique among bindings with the same source and destination."""
    text = key
    if _URL_SAFE.fullmatch(key) is None:
        text = quote(key, safe="", errors="surrogateescape").replace("~", "%7E")
    if not arguments:
        return text or "~"
    encoded = json.dumps(arguments, sort_keys=True).encode()
    return f"{text}~{hashlib.sha256(encoded).hexdigest()[:8]}"


def destination_kind(binding: Binding) -> str:
    """Return "queue" or "exchange", depending on the binding's destination."""
    return "exchange" if binding.destination.kind == EXCHANGE else "queue"


BINDINGS: Final[ListingSpec[BindingItem]] = ListingSpec(
    "bindings",
    (
        "source_name",
        "source_kind",
        "destination_name",
        "destination_kind",
        "routing_key",
        "arguments",
    ),
    (
        Column("source_name", "source"),
        Column("source_kind", lambda _item: "exchange"),
        Column("destination_name", "destination"),
        Column("destination_kind", "kind"),
        Column("routing_key", "key"),
        Column("arguments", "arguments"),
        Column("vhost", "vhost"),
        Column("properties_key", "properties_key"),
    ),
    _bindings,
    {"destination_name": _bindings_to, "source_name": _bindings_from},
    name_column="destination_name",
)
