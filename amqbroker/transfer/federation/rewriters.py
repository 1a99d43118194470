"""The changes that federation links make to each message.

Most messages make a single hop, so the headers for that case are encoded once, and the message's
own headers are not decoded.

Source: RabbitMQ's `rabbit_federation_exchange_link`, `rabbit_federation_queue_link` and
`rabbit_federation_link_util`.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.exchanges.federation_upstream import RECEIVED_FROM, may_forward
from amqbroker.queues.link_ids import LinkIdGenerator
from amqbroker.transfer.relay.rewriter import Rewriter, with_renamed_cc
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import (
    USER_ID,
    flags_of,
    has_entry,
    headers_of,
    with_edited_headers,
    with_first_entries,
    without_property,
)
from amqbroker.wire.tables import INT64_MAX, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldTable, FieldValue

ORIGINAL_EXCHANGE: Final = "x-original-exchange"
ORIGINAL_ROUTING_KEY: Final = "x-original-routing-key"
VISIT_COUNT: Final = "visit-count"
_RECEIVED_FROM_FIELD: Final = encode_short_string(RECEIVED_FROM)


class FederationRewriter(Rewriter):
    """Removes `user_id` unless the upstream is trusted."""

    def __init__(self, is_mandatory: bool, trusts_user_id: bool) -> None:
        super().__init__(is_mandatory)
        self._trusts_user_id = trusts_user_id

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        if not self._trusts_user_id and flags_of(delivery.header) & USER_ID != 0:
            delivery.header = without_property(delivery.header, USER_ID)
        return True


@final
class HomeRewriter(FederationRewriter):
    """Marks a message as federated, and leaves its address and visible headers unchanged."""

    def __init__(self, trusts_user_id: bool, link_ids: LinkIdGenerator) -> None:
        super().__init__(True, trusts_user_id)
        self._link_ids = link_ids

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        delivery.header = self._link_ids.mark_as_federated(delivery.header)
        return super().rewrite(delivery)


@final
class ExchangeRewriter(FederationRewriter):
    """Readdresses a message to the federated exchange, and records the hop.

    It drops the same messages as the `x-federation-upstream` exchange, which an upstream may lack.
    `hop` describes the upstream, and `cluster` and `vhost` the downstream.
    """

    def __init__(
        self,
        *,
        trusts_user_id: bool,
        hop: FieldTable,
        exchange: str,
        cluster: str,
        vhost: str,
        max_hops: int,
    ) -> None:
        super().__init__(False, trusts_user_id)
        self._hop = hop
        self._encoded_exchange = encode_short_string(exchange)
        self._cluster = cluster
        self._vhost = vhost
        self._max_hops = max_hops
        self._first_hop = _encode_entries(self._new_headers(False, []))

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        header = delivery.header
        if delivery.redelivered or has_entry(header, _RECEIVED_FROM_FIELD):
            hops = _hops_of(headers_of(header) or {})
            if not may_forward(hops, self._max_hops, self._cluster, self._vhost):
                return False
            changes = self._new_headers(delivery.redelivered, hops)
            delivery.header = with_edited_headers(header, changes, [])
        else:
            delivery.header = with_first_entries(header, self._first_hop, [])
        address = delivery.address
        delivery.address = self._encoded_exchange + address[1 + address[0] :]
        return super().rewrite(delivery)

    def _new_headers(self, redelivered: bool, hops: list[FieldValue]) -> FieldTable:
        return {RECEIVED_FROM: [{**self._hop, "redelivered": redelivered}, *hops]}


@final
class QueueRewriter(FederationRewriter):
    """Readdresses a message to the federated queue, and records the hop and the original address.

    A message may move between two queues any number of times. Its header does not grow, because a
    repeated hop replaces the earlier one and increments `visit-count`.
    """

    def __init__(
        self, *, trusts_user_id: bool, link_ids: LinkIdGenerator, uri: str, queue: str
    ) -> None:
        super().__init__(True, trusts_user_id)
        self._link_ids = link_ids
        self._uri = uri
        self._queue = queue
        self._address = encode_short_string("") + encode_short_string(queue)
        # The encoded headers for the first hop of a message with the address `_cached_address`.
        self._cached_address = b""
        self._first_hop = b""

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        header = self._link_ids.mark_as_federated(with_renamed_cc(delivery.header))
        if delivery.redelivered or has_entry(header, _RECEIVED_FROM_FIELD):
            changes = self._new_headers(delivery, headers_of(header) or {})
            delivery.header = with_edited_headers(header, changes, [])
        else:
            if delivery.address != self._cached_address:
                self._cached_address = delivery.address
                self._first_hop = _encode_entries(self._new_headers(delivery, {}))
            replaced = [ORIGINAL_EXCHANGE, ORIGINAL_ROUTING_KEY]
            delivery.header = with_first_entries(header, self._first_hop, replaced)
        delivery.address = self._address
        return super().rewrite(delivery)

    def _new_headers(self, delivery: Delivery, headers: FieldTable) -> FieldTable:
        hops = _hops_of(headers)
        changes: FieldTable = {}
        if not hops:
            exchange_end = 1 + delivery.address[0]
            changes[ORIGINAL_EXCHANGE] = delivery.address[1:exchange_end]
            changes[ORIGINAL_ROUTING_KEY] = delivery.address[exchange_end + 1 :]
        visits = 0
        other_hops: list[FieldValue] = []
        for hop in hops:
            if (
                isinstance(hop, dict)
                and hop.get("uri") == self._uri
                and hop.get("queue") == self._queue
            ):
                visits = _visit_count(hop)
            else:
                other_hops.append(hop)
        this_hop: FieldTable = {
            "uri": self._uri,
            "queue": self._queue,
            "redelivered": delivery.redelivered,
            VISIT_COUNT: visits + 1,
        }
        changes[RECEIVED_FROM] = [this_hop, *other_hops]
        return changes


def _hops_of(headers: FieldTable) -> list[FieldValue]:
    hops = headers.get(RECEIVED_FROM)
    return hops if isinstance(hops, list) else []


def _visit_count(hop: FieldTable) -> int:
    """Return the hop's visit count, or 0 if a publisher has set it to an unusable value."""
    count = hop.get(VISIT_COUNT)
    return count if isinstance(count, int) and 0 < count < INT64_MAX else 0


def _encode_entries(table: FieldTable) -> bytes:
    """Encode a table without its length prefix."""
    return encode_table(table)[4:]
