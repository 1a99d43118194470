"""The consistent-hash exchange, which routes messages with equal keys to the same destination.

The binding key is a weight, a positive integer: a destination with twice the weight receives twice
as many keys. The weights of several bindings to one destination add up. By default the exchange
hashes the routing key, ignoring CC. The argument `hash-header` selects a header instead, and
`hash-property` selects message_id, correlation_id or timestamp. All messages that lack the selected
value go to the same destination.

The algorithm is weighted rendezvous hashing. A key hashes to one of SLOTS slots, and each slot
belongs to the destination with the lowest score for it. A score depends only on the slot and on the
destination's name and weight. For example, if A scores 0.7 and B scores 0.2 in a slot, B owns it. A
new destination C takes over that slot only by scoring below 0.2; the slot cannot move to A.
Therefore:

- Shares are proportional to any weights. A hash ring would need many points per unit of weight, and
  memory for each point.
- Adding or removing a binding moves keys only to or from its own destination. With RabbitMQ's
  numbered buckets, all keys after the removed buckets may move.
- Routing does not depend on the order of the bindings and is stable across restarts.

A slot's owner is computed on first use and cached. After the bindings have changed, the owner is
compared only with the destinations that have gained weight, unless it has lost weight itself.
Binding is therefore cheap, and routing costs the same for ten destinations as for a thousand. The
relative error of a share is about sqrt(destinations / SLOTS), or 1% with ten destinations.

Source: RabbitMQ's `rabbit_exchange_type_consistent_hash` for arguments, validation and error texts.
The mapping of keys to destinations differs from RabbitMQ's, as does the summing of weights:
RabbitMQ 3.13 uses only the first binding to a queue.
"""

import hashlib
import math
from typing import Final, final, override

from mypy_extensions import i64, mypyc_attr

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Binding, Destination, Exchange, Table
from amqbroker.exchanges.hashing import MASK, hash_text, mix
from amqbroker.exchanges.terms import field_type, term

HASH_HEADER: Final = "hash-header"
HASH_PROPERTY: Final = "hash-property"
PROPERTIES: Final = ("correlation_id", "message_id", "timestamp")

# Exchange arguments that create partition queues with the exchange (an amqbroker extension).
PARTITIONS: Final = "x-partitions"
PARTITION_ARGUMENTS: Final = "x-partition-arguments"
PARTITIONS_MAX: Final = 1000

SLOTS: Final = 65_536
# The divisor that scales a 32-bit hash to the interval [0, 1).
HASH_RANGE: Final = 4_294_967_296.0
# The number of destinations that can be scored in one unit of `QueueContext.work`.
SCORES_PER_WORK: Final = 8


@final
class _Member:
    """A destination with its total weight. `high` and `low` are the halves of its hash seed."""

    __slots__ = ("destination", "high", "low", "scale", "weight")

    def __init__(self, destination: Destination) -> None:
        identity = f"{destination.kind}:{destination.name}".encode(errors="surrogatepass")
        seed = int.from_bytes(hashlib.blake2b(identity, digest_size=8).digest(), "big")
        self.destination = destination
        self.high: i64 = seed >> 32
        self.low: i64 = seed & MASK
        self.weight = 0
        self.scale = 0.0

    def add(self, weight: int) -> None:
        """Add a binding's weight, which is negative when the binding is removed."""
        self.weight += weight
        self.scale = 1.0 / self.weight if self.weight > 0 else 0.0

    def score(self, slot: i64) -> float:
        """Return this member's score for a slot; the lowest score wins.

        Scores are exponentially distributed with the weight as their rate, so the probability of
        winning is proportional to the weight.
        """
        uniform = mix(mix(slot ^ self.low) ^ self.high)
        return -math.log((float(uniform) + 0.5) / HASH_RANGE) * self.scale

    def precedes(self, other: _Member) -> bool:
        """Return whether this member wins over `other` when their scores are equal."""
        if self.high != other.high:
            return self.high < other.high
        return self.low < other.low


@final
@mypyc_attr(acyclic=True)
class _Owner:
    """The member that won a slot, with its weight and the exchange's number of gains back then."""

    __slots__ = ("gain_count", "member", "weight")

    def __init__(self, member: _Member, gain_count: i64) -> None:
        self.member = member
        self.weight = member.weight
        self.gain_count: i64 = gain_count


@final
class ConsistentHashExchange(Exchange):
    """An exchange that routes each message to one destination by consistent hashing."""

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
        self._hash_header_name = _string_argument(arguments, HASH_HEADER)
        hash_property = _string_argument(arguments, HASH_PROPERTY)
        if hash_property is not None:
            if self._hash_header_name is not None:
                raise precondition_failed("hash-header and hash-property are mutually exclusive")
            if hash_property not in PROPERTIES:
                raise precondition_failed(f"Unsupported property: {hash_property}")
            self.needs_property = hash_property
        self.needs_headers = self._hash_header_name is not None or hash_property is not None
        self.type_arguments = (HASH_HEADER, HASH_PROPERTY, PARTITIONS, PARTITION_ARGUMENTS)
        self.partitions = _parse_partition_count(arguments)
        self.partition_arguments = _partition_arguments(arguments)
        self._members: dict[Destination, _Member] = {}
        self._slot_owners: dict[int, _Owner] = {}
        # The members that have gained weight since the first slot was cached, in that order.
        self._gains: list[_Member] = []
        self._routing_work: i64 = 0

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        return self.route_all([routing_key], headers, None)

    @override
    def route_all(
        self, routing_keys: list[str], headers: Table | None, property_text: str | None
    ) -> list[Destination]:
        if not self._members:
            return []
        hashed: str | None = routing_keys[0]
        if self._hash_header_name is not None:
            hashed = None if headers is None else _header_text(headers.get(self._hash_header_name))
        elif self.needs_property:
            hashed = property_text
        slot: i64 = 0 if hashed is None else hash_text(hashed) % SLOTS
        owner = self._slot_owners.get(slot)
        if owner is None or owner.member.weight < owner.weight:
            owner = self._find_owner(slot, list(self._members.values()))
        elif owner.gain_count < len(self._gains):
            owner = self._find_owner(slot, [owner.member, *self._gains[owner.gain_count :]])
        return [owner.member.destination]

    @override
    def take_routing_work(self) -> i64:
        work = self._routing_work
        self._routing_work = 0
        return work

    def _find_owner(self, slot: i64, candidates: list[_Member]) -> _Owner:
        """Give a slot to the best of these members, of which at least one has a binding."""
        best: _Member | None = None
        lowest = math.inf
        for member in candidates:
            score = member.score(slot) if member.weight > 0 else math.inf
            if best is None or score < lowest or (score == lowest and member.precedes(best)):
                best = member
                lowest = score
        assert best is not None, self.name
        self._routing_work += len(candidates) // SCORES_PER_WORK
        owner = self._slot_owners[slot] = _Owner(best, len(self._gains))
        return owner

    @override
    def _validate(self, key: str, arguments: Table) -> None:
        if _parse_weight(key) < 1:
            raise precondition_failed("The binding key must be greater than 0")

    @override
    def _added(self, binding: Binding) -> None:
        member = self._members.get(binding.destination)
        if member is None:
            member = _Member(binding.destination)
            self._members[binding.destination] = member
        member.add(_parse_weight(binding.key))
        if len(self._gains) >= len(self._members):
            self._slot_owners, self._gains = {}, []
        elif self._slot_owners:
            self._gains.append(member)

    @override
    def _removed(self, binding: Binding) -> None:
        member = self._members[binding.destination]
        member.add(-_parse_weight(binding.key))
        if member.weight == 0:
            del self._members[binding.destination]
        if not self._members:
            self._slot_owners, self._gains = {}, []


def _string_argument(arguments: Table, name: str) -> str | None:
    """Return a string argument of the exchange, or None if absent. Raises 406 for other types."""
    if name not in arguments:
        return None
    value = arguments[name]
    if not isinstance(value, str):
        raise precondition_failed(f"invalid type '{field_type(value)}' for arg '{name}'")
    return value


def _parse_partition_count(arguments: Table) -> int:
    """Return the requested number of partitions, or 0 if there are none. Raises 406 if invalid."""
    if PARTITIONS not in arguments:
        return 0
    value = arguments[PARTITIONS]
    if not isinstance(value, int) or isinstance(value, bool):
        raise precondition_failed(f"invalid type '{field_type(value)}' for arg '{PARTITIONS}'")
    if not 1 <= value <= PARTITIONS_MAX:
        raise precondition_failed(
            f"arg '{PARTITIONS}' must be between 1 and {PARTITIONS_MAX}: {value}"
        )
    return value


def _partition_arguments(arguments: Table) -> Table:
    """Return the arguments for the partition queues. Raises 406 if they are invalid."""
    if PARTITION_ARGUMENTS not in arguments:
        return {}
    value = arguments[PARTITION_ARGUMENTS]
    if not isinstance(value, dict):
        raise precondition_failed(
            f"invalid type '{field_type(value)}' for arg '{PARTITION_ARGUMENTS}'"
        )
    if PARTITIONS not in arguments:
        raise precondition_failed(f"arg '{PARTITION_ARGUMENTS}' without '{PARTITIONS}'")
    return value


def _header_text(value: object) -> str | None:
    """Return the string to hash for a header value, or None if the header has no value."""
    return value if value is None or isinstance(value, str) else term(value)


def _parse_weight(key: str) -> int:
    """Parse a binding key as a weight. Raises 406 if it is not an integer."""
    digits = key[1:] if key[:1] in ("-", "+") else key
    if not (digits.isascii() and digits.isdigit()):
        raise precondition_failed(f"The binding key must be an integer: {term(key)}")
    # A binding key has at most 255 bytes, which bounds the cost of int().
    return int(key)
