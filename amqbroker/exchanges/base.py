"""The base class of all exchange types, and helpers for storing and comparing bindings.

An exchange refers to destinations only by kind and name; the virtual host resolves them.

As in RabbitMQ (`rabbit_binding`), a binding is identified by its destination, binding key and
arguments. Arguments are compared by value, ignoring key order and the width of AMQP types: see
`freeze`.

`Exchange` stores all bindings by destination. That is enough to detect duplicates, to list
bindings, and to remove a destination without scanning the others. A subclass maintains only its
routing index, in `_added` and `_removed`. Each binding has an increasing serial number, which
`Bucket` and `merge` use to return destinations in binding order for any index. To keep routing
deterministic, no code here iterates over a set.
"""

from decimal import Decimal
from itertools import islice
from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.runtime.traffic import Traffic

type Table = dict[str, object]

QUEUE: Final = 0
EXCHANGE: Final = 1

# Maximum nesting depth to which binding arguments are compared. The limit prevents a peer from
# overflowing the stack.
NESTING_MAX: Final = 64


@final
class Destination:
    """The target of a binding: a named queue or exchange in the same virtual host.

    Instances compare by value.
    """

    __slots__ = ("_hash", "kind", "name", "queue")

    def __init__(self, kind: int, name: str) -> None:
        self.kind = kind
        self.name = name
        self._hash = hash((kind, name))
        # The virtual host caches the bound queue here. Exchanges do not use it.
        self.queue: object = None

    @override
    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Destination) and self.name == other.name and self.kind == other.kind
        )

    @override
    def __hash__(self) -> int:
        return self._hash

    @override
    def __repr__(self) -> str:
        return f"Destination({'exchange' if self.kind == EXCHANGE else 'queue'} {self.name!r})"


@final
class Binding:
    """A binding from an exchange to a destination. `serial` increases with each new binding."""

    __slots__ = ("arguments", "destination", "is_repeat", "key", "serial")

    def __init__(
        self, destination: Destination, key: str, arguments: Table, serial: int = 0
    ) -> None:
        self.destination = destination
        self.key = key
        self.arguments = arguments
        self.serial = serial
        # Whether the exchange already had a binding to this destination when this one was added.
        self.is_repeat = False


def freeze(value: object, depth: i64 = 0) -> object:
    """Return a hashable form of a field value, such that equal AMQP values have equal forms.

    Integers of different widths are equal, as are a string and a byte array with the same bytes. 1,
    1.0 and true are all different. Order matters in arrays but not in tables.
    """
    if isinstance(value, str) or value is None:
        return value
    if isinstance(value, bool):
        return ("bool", value)
    if isinstance(value, int):
        return value
    if isinstance(value, float):
        # Replace NaN, which is not equal to itself, so that its binding can be looked up again.
        return ("float", value if value == value else "nan")
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return bytes(value)
    if depth >= NESTING_MAX:
        return ("deep",)
    if isinstance(value, dict):
        items: list[object] = []
        for name in sorted(value):
            items.append(name)
            items.append(freeze(value[name], depth + 1))
        return ("table", tuple(items))
    if isinstance(value, (list, tuple)):
        return ("array", tuple([freeze(item, depth + 1) for item in value]))
    # The tag keeps decimals and timestamps distinct from values of other types.
    return ("decimal" if isinstance(value, Decimal) else "timestamp", value)


def binding_identity(key: str, arguments: Table) -> object:
    """Return a hashable key that distinguishes bindings with the same source and destination."""
    return (key, freeze(arguments)) if arguments else key


@final
class Bucket:
    """A group of bindings that match the same messages, in creation order."""

    __slots__ = ("_cached_destinations", "bindings")

    def __init__(self) -> None:
        self.bindings: dict[int, Binding] = {}
        self._cached_destinations: list[Destination] | None = None

    def add(self, binding: Binding) -> None:
        """Add a binding, which must be newer than all others in the bucket."""
        self.bindings[binding.serial] = binding
        self._cached_destinations = None

    def remove(self, binding: Binding) -> None:
        """Remove a binding, which must be in the bucket."""
        del self.bindings[binding.serial]
        self._cached_destinations = None

    def destinations(self) -> list[Destination]:
        """Return a new list of the distinct destinations, in binding order."""
        if self._cached_destinations is None:
            found: list[Destination] = []
            has_repeats = False
            for binding in self.bindings.values():
                found.append(binding.destination)
                has_repeats = has_repeats or binding.is_repeat
            # Hashing 100,000 destinations takes longer than all the rest of their routing.
            self._cached_destinations = list(dict.fromkeys(found)) if has_repeats else found
        return self._cached_destinations.copy()


def merge(buckets: list[Bucket]) -> list[Destination]:
    """Return the distinct destinations of several buckets, in binding order."""
    if not buckets:
        return []
    if len(buckets) == 1:
        return buckets[0].destinations()
    found: dict[int, Binding] = {}
    for bucket in buckets:
        found.update(bucket.bindings)
    return ordered_destinations(found)


def ordered_destinations(found: dict[int, Binding]) -> list[Destination]:
    """Return the distinct destinations of `found` (bindings by serial), in binding order."""
    distinct: dict[Destination, None] = {}
    for serial in sorted(found):
        distinct[found[serial].destination] = None
    return list(distinct)


class Exchange:
    """An exchange's definition and bindings. Subclasses implement the routing."""

    # Whether routing depends on a message's headers or properties. Such routes cannot be cached by
    # exchange and routing key.
    needs_headers: bool = False
    # The message property whose value `route_all` needs, or "" if it needs none.
    needs_property: str = ""
    # Names of the arguments specific to this exchange type. A redeclaration must not change their
    # values.
    type_arguments: tuple[str, ...] = ()
    # Whether messages can be delayed before routing (delayed.py).
    delays: bool = False
    # The first release that has this exchange type, or 0 if every release has it.
    first_release: int = 0

    def __init__(
        self,
        name: str,
        type_name: str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    ) -> None:
        self.name = name
        self.type_name = type_name
        # The type whose routing this exchange uses. It differs for a delayed-message exchange.
        self.routing_type = type_name
        self.durable = durable
        self.auto_delete = auto_delete
        self.internal = internal
        self.arguments = arguments
        # The alternate exchange, which receives unroutable messages. A policy can also set it.
        alternate = arguments.get("alternate-exchange")
        self.alternate = alternate if isinstance(alternate, str) else None
        # The number of partition queues that are created with this exchange.
        self.partitions = 0
        self.partition_arguments: Table = {}
        self._by_destination: dict[Destination, dict[object, Binding]] = {}
        self._by_serial: dict[int, Binding] = {}
        self._next_serial = 0
        # Incremented whenever the bindings change.
        self.bindings_version = 0
        self.traffic = Traffic()

    def bind(self, destination: Destination, key: str, arguments: Table) -> bool:
        """Add a binding. Return False if an identical binding already exists.

        Raises ChannelException 406 if this exchange type rejects the binding.
        """
        self._validate(key, arguments)
        identity = binding_identity(key, arguments)
        by_identity = self._by_destination.get(destination)
        if by_identity is None:
            by_identity = {}
            self._by_destination[destination] = by_identity
        elif identity in by_identity:
            return False
        binding = Binding(destination, key, arguments, self._next_serial)
        binding.is_repeat = len(by_identity) > 0
        self._next_serial += 1
        by_identity[identity] = self._by_serial[binding.serial] = binding
        self._added(binding)
        self.bindings_version += 1
        return True

    def check_binding(self, key: str, arguments: Table) -> None:
        """Raise ChannelException 406 for a binding that `bind` would not accept."""
        self._validate(key, arguments)

    def unbind(self, destination: Destination, key: str, arguments: Table) -> bool:
        """Remove a binding. Return False if it does not exist."""
        by_identity = self._by_destination.get(destination)
        if by_identity is None:
            return False
        binding = by_identity.pop(binding_identity(key, arguments), None)
        if binding is None:
            return False
        if not by_identity:
            del self._by_destination[destination]
        del self._by_serial[binding.serial]
        self._removed(binding)
        self.bindings_version += 1
        return True

    def unbind_destination(self, destination: Destination) -> int:
        """Remove all bindings to a deleted destination and return their number.

        The cost depends only on the number of bindings to that destination.
        """
        by_identity = self._by_destination.pop(destination, None)
        if by_identity is None:
            return 0
        for binding in by_identity.values():
            del self._by_serial[binding.serial]
            self._removed(binding)
        self.bindings_version += 1
        return len(by_identity)

    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        """Return the destinations of a message with this routing key and these headers.

        The list has no duplicates and is in binding order. The caller may modify it.
        """
        raise NotImplementedError

    def route_all(
        self, routing_keys: list[str], headers: Table | None, property_text: str | None
    ) -> list[Destination]:
        """Return the destinations of a message with several routing keys.

        `routing_keys` has the message's own key first, followed by its CC and BCC keys.
        `property_text` is the value of the property named by `needs_property`. The caller may
        modify the result, which has no duplicates if there is only one key.
        """
        found: list[Destination] = []
        for routing_key in routing_keys:
            found.extend(self.route(routing_key, headers))
        return found

    def take_routing_work(self) -> i64:
        """Return the units of `QueueContext.work` that expensive routes have used since the last
        call.
        """
        return 0

    def key_class(self, address: bytes, start: i64) -> object:
        """Return a hashable value such that keys with equal values have the same destinations.

        The encoded routing key is `address[start:]`.
        Return None if this exchange type cannot tell. Values are valid until a binding changes.
        """
        return None

    def routed_headers(self) -> dict[bytes, int] | None:
        """Return a dict whose keys are the encoded names of the headers that alone decide routing.

        Return None if routing depends on anything else.
        """
        return None

    def bindings(self) -> list[Binding]:
        """Return all bindings in creation order."""
        return list(self._by_serial.values())

    def some_bindings(self, count_max: int) -> list[Binding]:
        """Return up to `count_max` bindings, without visiting the others."""
        return list(islice(self._by_serial.values(), count_max))

    def binding_count(self) -> int:
        return len(self._by_serial)

    def bindings_to(self, destination: Destination, count_max: int | None = None) -> list[Binding]:
        """Return the bindings to one destination in creation order, or the first `count_max`."""
        by_identity = self._by_destination.get(destination)
        return [] if by_identity is None else list(islice(by_identity.values(), count_max))

    def find(self, destination: Destination, key: str, arguments: Table) -> Binding | None:
        """Return the stored binding with this destination, key and arguments, or None."""
        by_identity = self._by_destination.get(destination)
        return None if by_identity is None else by_identity.get(binding_identity(key, arguments))

    def has_bindings(self) -> bool:
        """Return whether this exchange is the source of any binding."""
        return len(self._by_destination) > 0

    def _validate(self, key: str, arguments: Table) -> None:
        """Raise ChannelException 406 for a binding that this type does not accept."""

    def _added(self, binding: Binding) -> None:
        """Add a new binding to the routing index."""
        raise NotImplementedError

    def _removed(self, binding: Binding) -> None:
        """Remove a binding from the routing index."""
        raise NotImplementedError
