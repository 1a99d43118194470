"""The exchange types by name, and the predeclared exchanges of every virtual host."""

from typing import Final

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.exchanges.consistent_hash import ConsistentHashExchange
from amqbroker.exchanges.delayed import DelayedExchange, delayed_type
from amqbroker.exchanges.direct import DirectExchange
from amqbroker.exchanges.fanout import FanoutExchange
from amqbroker.exchanges.federation_upstream import FederationUpstreamExchange
from amqbroker.exchanges.headers import HeadersExchange
from amqbroker.exchanges.modulus_hash import ModulusHashExchange
from amqbroker.exchanges.topic import TopicExchange

DIRECT: Final = "direct"
FANOUT: Final = "fanout"
HEADERS: Final = "headers"
TOPIC: Final = "topic"
CONSISTENT_HASH: Final = "x-consistent-hash"
MODULUS_HASH: Final = "x-modulus-hash"
DELAYED: Final = "x-delayed-message"
FEDERATION_UPSTREAM: Final = "x-federation-upstream"

# The types that applications use. The remaining type exists only for federation links.
PUBLIC_TYPES: Final = (DIRECT, FANOUT, HEADERS, TOPIC, CONSISTENT_HASH, MODULUS_HASH, DELAYED)
EXCHANGE_TYPES: Final = (*PUBLIC_TYPES, FEDERATION_UPSTREAM)

DEFAULT_EXCHANGE: Final = ""
TRACE_EXCHANGE: Final = "amq.rabbitmq.trace"
EVENT_EXCHANGE: Final = "amq.rabbitmq.event"

# (name, type) of each predeclared exchange. All are durable; the trace exchange is internal.
PREDECLARED: Final[tuple[tuple[str, str], ...]] = (
    (DEFAULT_EXCHANGE, DIRECT),
    ("amq.direct", DIRECT),
    ("amq.fanout", FANOUT),
    ("amq.headers", HEADERS),
    ("amq.match", HEADERS),
    (TRACE_EXCHANGE, TOPIC),
    ("amq.topic", TOPIC),
)


def check_type(type_name: str) -> None:
    """Raise ChannelException 406 unless `type_name` is a known exchange type."""
    if type_name not in EXCHANGE_TYPES:
        adjective = "unknown" if type_name else "invalid"
        raise precondition_failed(f"{adjective} exchange type '{type_name}'")


def make_exchange(
    name: str, type_name: str, durable: bool, auto_delete: bool, internal: bool, arguments: Table
) -> Exchange:
    """Create an exchange without bindings.

    Raises ChannelException 406 for an unknown type or invalid arguments.
    """
    check_type(type_name)
    if type_name == DIRECT:
        return DirectExchange(name, type_name, durable, auto_delete, internal, arguments)
    if type_name == FANOUT:
        return FanoutExchange(name, type_name, durable, auto_delete, internal, arguments)
    if type_name == HEADERS:
        return HeadersExchange(name, type_name, durable, auto_delete, internal, arguments)
    if type_name == CONSISTENT_HASH:
        return ConsistentHashExchange(name, type_name, durable, auto_delete, internal, arguments)
    if type_name == MODULUS_HASH:
        return ModulusHashExchange(name, type_name, durable, auto_delete, internal, arguments)
    if type_name == FEDERATION_UPSTREAM:
        return FederationUpstreamExchange(
            name, type_name, durable, auto_delete, internal, arguments
        )
    if type_name == DELAYED:
        inner_type = delayed_type(arguments)
        if inner_type == DELAYED:
            raise precondition_failed(f"an exchange of type '{DELAYED}' cannot delay another one")
        if inner_type == FEDERATION_UPSTREAM:
            raise precondition_failed(f"an exchange of type '{inner_type}' cannot be delayed")
        inner = make_exchange(name, inner_type, durable, auto_delete, internal, arguments)
        return DelayedExchange(name, type_name, durable, auto_delete, internal, arguments, inner)
    return TopicExchange(name, type_name, durable, auto_delete, internal, arguments)


def event_exchange() -> Exchange:
    """Create the exchange for broker events, which exists in only one virtual host."""
    return make_exchange(EVENT_EXCHANGE, TOPIC, True, False, True, {})


def predeclared_exchanges() -> list[Exchange]:
    """Create the exchanges of a new virtual host, starting with the default exchange."""
    return [
        make_exchange(name, type_name, True, False, name == TRACE_EXCHANGE, {})
        for name, type_name in PREDECLARED
    ]
