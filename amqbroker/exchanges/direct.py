"""The direct exchange, which matches bindings whose key equals the routing key.

Routing takes one dict lookup per message, regardless of the number of bindings.

Source: AMQP 0-9-1 section 3.1.3.1, RabbitMQ's `rabbit_exchange_type_direct`.
"""

from typing import final, override

from mypy_extensions import i64

from amqbroker.exchanges.base import Binding, Bucket, Destination, Exchange, Table


@final
class DirectExchange(Exchange):
    """Routes by exact match of the routing key."""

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
        self._by_key: dict[str, Bucket] = {}

    @override
    def key_class(self, address: bytes, start: i64) -> object:
        """Put all unbound keys into one class. The bound keys are few enough to cache singly."""
        return None if address[start:].decode("utf-8", "surrogateescape") in self._by_key else 0

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        bucket = self._by_key.get(routing_key)
        return [] if bucket is None else bucket.destinations()

    @override
    def _added(self, binding: Binding) -> None:
        bucket = self._by_key.get(binding.key)
        if bucket is None:
            bucket = Bucket()
            self._by_key[binding.key] = bucket
        bucket.add(binding)

    @override
    def _removed(self, binding: Binding) -> None:
        bucket = self._by_key[binding.key]
        bucket.remove(binding)
        if not bucket.bindings:
            del self._by_key[binding.key]
