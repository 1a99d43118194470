"""The `x-federation-upstream` exchange, which a federation link declares in its upstream broker.

It routes like a fanout exchange, but drops messages that the downstream exchange must not receive,
so that they never cross the network. Each link that forwards a message prepends a table (a hop) to
the header `x-received-from`. A message is dropped if it has reached the limit on hops, or if it has
already been in the downstream virtual host.

Source: RabbitMQ's `rabbit_federation_upstream_exchange` and `rabbit_federation_util`.
"""

from typing import Final, final, override

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Binding, Bucket, Destination, Exchange, Table
from amqbroker.releases import LINKS_RELEASE

RECEIVED_FROM: Final = "x-received-from"
MAX_HOPS: Final = "x-max-hops"
DOWNSTREAM_NAME: Final = "x-downstream-name"
DOWNSTREAM_VHOST: Final = "x-downstream-vhost"


@final
class FederationUpstreamExchange(Exchange):
    """Routes to all bound destinations, unless a message has looped or travelled too far."""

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
        max_hops = arguments.get(MAX_HOPS)
        if not isinstance(max_hops, int) or isinstance(max_hops, bool):
            raise precondition_failed(f"Argument {MAX_HOPS} must be an integer")
        self.needs_headers = True
        self.first_release = LINKS_RELEASE
        self._max_hops = max_hops
        self._downstream_cluster = arguments.get(DOWNSTREAM_NAME)
        self._downstream_vhost = arguments.get(DOWNSTREAM_VHOST)
        self._all_bindings = Bucket()

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        hops = None if headers is None else headers.get(RECEIVED_FROM)
        if may_forward(hops, self._max_hops, self._downstream_cluster, self._downstream_vhost):
            return self._all_bindings.destinations()
        return []

    @override
    def _added(self, binding: Binding) -> None:
        self._all_bindings.add(binding)

    @override
    def _removed(self, binding: Binding) -> None:
        self._all_bindings.remove(binding)


def may_forward(hops: object, max_hops: int, cluster: object, vhost: object) -> bool:
    """Return whether a message may make another hop, into this cluster and virtual host.

    `hops` is the value of `x-received-from`. A publisher can set that header to anything, so a
    value other than an array counts as no hops.
    """
    if not isinstance(hops, list):
        return True
    return len(hops) < max_hops and not has_visited(hops, cluster, vhost)


def has_visited(hops: list[object], cluster: object, vhost: object) -> bool:
    """Return whether one of the hops of a message or binding names this cluster and vhost."""
    for hop in hops:
        if (
            isinstance(hop, dict)
            and hop.get("cluster-name", "") == cluster
            and hop.get("vhost", "") == vhost
        ):
            return True
    return False
