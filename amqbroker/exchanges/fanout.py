"""The fanout exchange, which routes every message to every destination.

Keys and headers are ignored. A destination with several bindings still receives one copy.

Source: AMQP 0-9-1 section 3.1.3.2, RabbitMQ's `rabbit_exchange_type_fanout`.
"""

from typing import final, override

from mypy_extensions import i64

from amqbroker.exchanges.base import Binding, Bucket, Destination, Exchange, Table


@final
class FanoutExchange(Exchange):
    """Routes to all bound destinations."""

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
        self._all_bindings = Bucket()

    @override
    def key_class(self, address: bytes, start: i64) -> object:
        return 0

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        return self._all_bindings.destinations()

    @override
    def _added(self, binding: Binding) -> None:
        self._all_bindings.add(binding)

    @override
    def _removed(self, binding: Binding) -> None:
        self._all_bindings.remove(binding)
