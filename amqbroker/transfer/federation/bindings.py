"""Copies the bindings of a federated exchange to its upstream exchange.

The upstream exchange may itself be federated, so a binding can travel along a chain of links, in
the opposite direction to the messages. Each link prepends a table to the binding's `x-bound-from`
argument, with the number of hops that the binding may still make, including this one. With
`max-hops: 2` on every link of the chain `a <- b <- c <- d`, a binding in `a` reaches `b` with
`hops: 2` and `c` with `hops: 1`, and does not reach `d`.

Source: RabbitMQ's `rabbit_federation_exchange_link:update_binding`.
"""

from typing import TYPE_CHECKING, Final, NamedTuple, cast

from amqbroker.exchanges.base import Exchange, Table, binding_identity
from amqbroker.exchanges.federation_upstream import has_visited
from amqbroker.exchanges.headers import BOUND_FROM, MATCH
from amqbroker.transfer.relay.scripts import Script
from amqbroker.transfer.relay.spec import Peer
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import FieldTable

# The number of changes to send before waiting for a reply. Waiting for each one would take minutes
# for thousands of bindings and a distant upstream.
CHANGES_PER_ROUND_TRIP: Final = 100
# The number of bindings that `refresh` sends at a time.
REFRESH_BATCH_SIZE: Final = 1000


class _Binding(NamedTuple):
    key: str
    arguments: Table


class UpstreamBindings:
    """The bindings that a link has created from the upstream exchange to one inner exchange.

    `hop` has the fields that identify the downstream exchange in `x-bound-from`.
    """

    def __init__(
        self,
        *,
        upstream: Peer,
        upstream_exchange: str,
        inner_exchange: str,
        hop: Table,
        max_hops: int,
    ) -> None:
        self.inner_exchange = inner_exchange
        self._upstream = upstream
        self._upstream_exchange = upstream_exchange
        self._hop = hop
        self._max_hops = max_hops
        self._sent: dict[object, _Binding] = {}
        self._next_to_refresh = 0
        # The local exchange and its `bindings_version` at the last update.
        self._version: tuple[Exchange, int] | None = None

    def is_current(self, exchange: Exchange) -> bool:
        """Return whether the local bindings are unchanged since the last update."""
        return self._version == (exchange, exchange.bindings_version)

    def update(self, exchange: Exchange) -> Script[None]:
        """Send the changes to the local bindings. After an error, the object must be discarded."""
        before, after = self._sent, self._translate(exchange)
        self._sent = after
        self._version = (exchange, exchange.bindings_version)
        # Bind first, because an auto-delete exchange is deleted when it loses its last binding.
        changes: list[tuple[type[m.ExchangeBind | m.ExchangeUnbind], _Binding]] = [
            *((m.ExchangeBind, after[each]) for each in after if each not in before),
            *((m.ExchangeUnbind, before[each]) for each in before if each not in after),
        ]
        return self._send(changes)

    def refresh(self) -> Script[None]:
        """Send the next batch of bindings again, because a recreated exchange has lost them."""
        start = self._next_to_refresh if self._next_to_refresh < len(self._sent) else 0
        self._next_to_refresh = start + REFRESH_BATCH_SIZE
        batch = list(self._sent.values())[start : self._next_to_refresh]
        return self._send([(m.ExchangeBind, binding) for binding in batch])

    def _send(
        self, changes: list[tuple[type[m.ExchangeBind | m.ExchangeUnbind], _Binding]]
    ) -> Script[None]:
        for number, (method, binding) in enumerate(changes, 1):
            yield method(
                destination=self.inner_exchange,
                source=self._upstream_exchange,
                routing_key=binding.key,
                nowait=number < len(changes) and number % CHANGES_PER_ROUND_TRIP != 0,
                arguments=cast("FieldTable", binding.arguments),
            )

    def _translate(self, exchange: Exchange) -> dict[object, _Binding]:
        """Return the upstream bindings by identity.

        Local bindings that differ only in their destination share one upstream binding.
        """
        translated = {}
        for binding in exchange.bindings():
            earlier = binding.arguments.get(BOUND_FROM)
            path = earlier if isinstance(earlier, list) else []
            hops = self._remaining_hops(path)
            if hops > 0:
                arguments = {**binding.arguments, BOUND_FROM: [{**self._hop, "hops": hops}, *path]}
                if arguments.get(MATCH) == "all-with-x" and not self._upstream.supports_links:
                    # This upstream would require `x-bound-from` as a header. `all` selects more
                    # messages than necessary, and the local exchange drops the others.
                    arguments[MATCH] = "all"
                identity = binding_identity(binding.key, arguments)
                translated[identity] = _Binding(binding.key, arguments)
        return translated

    def _remaining_hops(self, path: list[object]) -> int:
        if not path:
            return self._max_hops
        if has_visited(path, self._upstream.cluster_name, self._upstream.uri.vhost):
            return 0
        hops = path[0].get("hops") if isinstance(path[0], dict) else None
        return min(hops - 1, self._max_hops) if isinstance(hops, int) else 0
