"""The modulus-hash exchange, which picks a binding by hash(routing key) modulo the binding count.

Each message goes to one destination. While the bindings are unchanged, equal routing keys go to the
same destination. CC keys and binding keys are ignored. Each binding gets an equal share, so a
destination that is bound twice gets twice as many keys. Adding or removing a binding remaps most
keys; the consistent-hash exchange avoids that. Bindings are sorted by the kind and name of their
destination rather than by creation order, so routing is stable across restarts.

Source: RabbitMQ's `rabbit_sharding_exchange_type_modulus_hash`. The mapping of keys to destinations
differs from RabbitMQ's.
"""

from typing import final, override

from mypy_extensions import i64

from amqbroker.exchanges.base import Binding, Destination, Exchange, Table
from amqbroker.exchanges.hashing import hash_text


@final
class ModulusHashExchange(Exchange):
    """Routes to one destination by a hash of the routing key."""

    def __init__(
        self,
        name: str,
        type_name: str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    ) -> None:
        super().__init__(name, type_name, durable, auto_delete, internal, arguments)
        # The sorted destinations, one per binding. Built lazily after the bindings change.
        self._destinations: list[Destination] | None = None

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        if self._destinations is None:
            self._destinations = sorted(
                [each.destination for each in self.bindings()], key=_sort_key
            )
        count: i64 = len(self._destinations)
        if count == 0:
            return []
        return [self._destinations[hash_text(routing_key) % count]]

    @override
    def route_all(
        self, routing_keys: list[str], headers: Table | None, property_text: str | None
    ) -> list[Destination]:
        return self.route(routing_keys[0], headers)

    @override
    def _added(self, binding: Binding) -> None:
        self._destinations = None

    @override
    def _removed(self, binding: Binding) -> None:
        self._destinations = None


def _sort_key(destination: Destination) -> tuple[int, str]:
    return (destination.kind, destination.name)
