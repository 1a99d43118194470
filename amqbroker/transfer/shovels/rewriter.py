"""Rewrites the address, properties and headers of a shovel's messages."""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.core.unroutable import names_a_lasting_queue
from amqbroker.queues.context import QueueContext
from amqbroker.queues.link_ids import LinkIdGenerator
from amqbroker.transfer.relay.rewriter import Rewriter, with_renamed_cc
from amqbroker.wire import properties
from amqbroker.wire.addresses import encode_address
from amqbroker.wire.commands import Delivery
from amqbroker.wire.tables import ARRAY, TABLE, checked_value_end, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldTable

HISTORY_HEADER: Final = "x-shovelled"
TIMESTAMP_HEADER: Final = "x-shovelled-timestamp"
# The maximum number of shovels that the history lists. Without a limit, a message in a ring of
# shovels would grow until its header no longer fitted into a frame.
HISTORY_MAX: Final = 16
_HISTORY_PREFIX: Final = encode_short_string(HISTORY_HEADER) + bytes([ARRAY])


@final
class ShovelRewriter(Rewriter):
    """The changes that one shovel makes to its messages."""

    def __init__(
        self,
        has_queue: bool,
        exchange: str | None,
        routing_key: str | None,
        new_properties: FieldTable,
        history_entry: FieldTable | None,
        clock: QueueContext | None,
        link_ids: LinkIdGenerator | None = None,
        *,
        source_queue: str = "",
        is_move: bool = False,
        keeps_redelivered: bool = False,
    ) -> None:
        """Create the rewriter. An argument that is None leaves its part of the message unchanged.

        `has_queue` tells whether the shovel has a `dest-queue`.
        `history_entry` is prepended to `x-shovelled`, and `clock` provides the timestamp header.
        With `is_move`, a deduplicating queue accepts a message whose id it remembers. That and
        `keeps_redelivered` need `link_ids`.
        """
        super().__init__(True)
        self._has_queue = has_queue
        # The address of the source's namesake, until a message has had another one.
        self._only_address = encode_address("", source_queue)
        # The encoded values are empty if they do not apply.
        self._exchange = b"" if exchange is None else encode_short_string(exchange)
        self._routing_key = b"" if routing_key is None else encode_short_string(routing_key)
        self._address = self._exchange + self._routing_key
        self._addresses_queue = exchange == "" and routing_key is not None
        self._history_entry = (
            b"" if history_entry is None else bytes([TABLE]) + encode_table(history_entry)
        )
        self._properties = new_properties
        self._clock = clock
        self._link_ids = link_ids
        self._is_move = is_move
        self._keeps_redelivered = keeps_redelivered
        self._edits_header = bool(new_properties) or history_entry is not None or clock is not None
        # The most recent edit. Consecutive messages often have the same header.
        self._original = b""
        self._edited = b""
        self._edited_at_s: i64 = 0

    @override
    def keeps(self, exchange: str, routing_key: str) -> bool:
        # If each message names another queue, waiting for one would stop all the others.
        is_only_queue = self._addresses_queue or len(self._only_address) > 0
        return self._has_queue or (is_only_queue and names_a_lasting_queue(exchange, routing_key))

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        if len(self._address) > 0:
            delivery.address = self._new_address(delivery.address)
        if delivery.address != self._only_address:
            self._only_address = b""
        if self._addresses_queue:
            delivery.header = with_renamed_cc(delivery.header)
        if self._edits_header:
            now_s: i64 = 0 if self._clock is None else self._clock.wall_ms() // 1000
            if delivery.header != self._original or now_s != self._edited_at_s:
                self._original = delivery.header
                self._edited = self._new_header(delivery.header, now_s)
                self._edited_at_s = now_s
            delivery.header = self._edited
        if self._link_ids is not None:
            if self._is_move:
                delivery.header = self._link_ids.mark_as_federated(delivery.header)
            if self._keeps_redelivered and delivery.redelivered:
                delivery.header = self._link_ids.mark_as_redelivered(delivery.header)
        return True

    def _new_address(self, address: bytes) -> bytes:
        if len(self._routing_key) == 0:
            return self._exchange + address[1 + address[0] :]
        if len(self._exchange) == 0:
            return address[: 1 + address[0]] + self._routing_key
        return self._address

    def _new_header(self, header: bytes, now_s: i64) -> bytes:
        if self._properties:
            header = properties.with_properties(header, self._properties)
        if self._clock is not None:
            header = properties.with_edited_headers(header, {TIMESTAMP_HEADER: int(now_s)}, [])
        if self._history_entry:
            items = self._history_entry + _recent_history(header)
            entry = _HISTORY_PREFIX + len(items).to_bytes(4, "big") + items
            header = properties.with_first_entries(header, entry, [HISTORY_HEADER])
        return header


def _recent_history(header: bytes) -> bytes:
    """Return the encoded items of a message's history that remain after one more is prepended."""
    position = properties.find_header(header, HISTORY_HEADER)
    if position < 0 or header[position] != ARRAY:
        return b""
    array_end = checked_value_end(header, position)
    start: i64 = position + 5
    end = start
    for _ in range(HISTORY_MAX - 1):
        if end < array_end:
            end = checked_value_end(header, end)
    return header[start:end]
