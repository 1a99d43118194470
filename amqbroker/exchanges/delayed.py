"""The delayed-message exchange, which delays messages and then routes them like another type.

The argument `x-delayed-type` names that type. A message with an `x-delay` header is held for that
many milliseconds and then routed with the bindings that exist at that time. Other messages are
routed immediately. queues/delayed_exchange/delays.py stores the delayed messages.

Source: the plug-in `rabbitmq_delayed_message_exchange`, for arguments, values and error texts.
"""

from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Binding, Destination, Exchange, Table

DELAYED_TYPE: Final = "x-delayed-type"
DELAY: Final = "x-delay"
# Maximum delay, about 49 days. As in RabbitMQ, a message with a longer delay is not delayed.
DELAY_MS_MAX: Final = 4_294_967_295


@final
class DelayedExchange(Exchange):
    """A delayed-message exchange. It delegates routing to `inner`, which has the same bindings."""

    def __init__(
        self,
        name: str,
        type_name: str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
        inner: Exchange,
    ) -> None:
        super().__init__(name, type_name, durable, auto_delete, internal, arguments)
        self._inner_exchange = inner
        self.routing_type = inner.type_name
        self.delays = True
        self.needs_headers = True
        # Whether the routing key alone selects the bindings of a message that is due.
        self.routes_by_key = not inner.needs_headers
        self.needs_property = inner.needs_property
        self.type_arguments = (DELAYED_TYPE, *inner.type_arguments)

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        return self._inner_exchange.route(routing_key, headers)

    @override
    def route_all(
        self, routing_keys: list[str], headers: Table | None, property_text: str | None
    ) -> list[Destination]:
        return self._inner_exchange.route_all(routing_keys, headers, property_text)

    @override
    def take_routing_work(self) -> i64:
        return self._inner_exchange.take_routing_work()

    @override
    def _validate(self, key: str, arguments: Table) -> None:
        self._inner_exchange.check_binding(key, arguments)

    @override
    def _added(self, binding: Binding) -> None:
        self._inner_exchange.bind(binding.destination, binding.key, binding.arguments)

    @override
    def _removed(self, binding: Binding) -> None:
        self._inner_exchange.unbind(binding.destination, binding.key, binding.arguments)


def delayed_type(arguments: Table) -> str:
    """Return the exchange type in `x-delayed-type`. Raises 406 if it is missing or not a string."""
    type_name = arguments.get(DELAYED_TYPE)
    if not isinstance(type_name, str):
        raise precondition_failed(
            f"Invalid argument, '{DELAYED_TYPE}' must be an existing exchange type"
        )
    return type_name


def delay_ms(headers: Table) -> int:
    """Return the delay in the `x-delay` header in milliseconds, or 0 if absent or invalid."""
    return delay_in(headers.get(DELAY))


def delay_in(value: object) -> int:
    """Return the delay that this value of `x-delay` asks for, or 0 if it is invalid."""
    delay = 0
    if isinstance(value, str):
        # The length check bounds the cost of int().
        if value.isascii() and value.isdigit() and len(value) <= len(str(DELAY_MS_MAX)):
            delay = int(value)
    elif isinstance(value, float):
        # The range check also excludes infinity and NaN, which int() rejects.
        delay = int(value) if 0.0 < value <= DELAY_MS_MAX else 0
    elif isinstance(value, int) and not isinstance(value, bool):
        delay = value
    return delay if 0 < delay <= DELAY_MS_MAX else 0
