"""The shovel settings that `ctl migrate` needs and RabbitMQ lacks.

`src-yield`          Do not consume while the source queue has other consumers.
`dest-via-exchange`  Reach `dest-queue` through this fanout exchange, which keeps the routing key.
`dest-mark`          Set the header `x-shovel-mark`, so that a shovel in the opposite direction can
`src-skip-mark`      skip the messages of a stream that came from its own destination.
`dest-accept-known-ids`  Let a deduplicating queue accept known ids from a stream too.

A shovel whose `src-queue` is a delay queue also sets `x-delay` to each message's remaining delay.
"""

from typing import Final, final, override

from msgspec import Struct

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.core.vhost import DELAY_QUEUE_PREFIX
from amqbroker.exchanges.registry import FANOUT
from amqbroker.queues.context import QueueContext
from amqbroker.queues.delayed_exchange.public import with_remaining_delay
from amqbroker.transfer.relay.rewriter import Rewriter, with_renamed_cc
from amqbroker.transfer.relay.scripts import Script
from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.relay.values import Fields
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import find_header, with_edited_headers

KEYS: Final[tuple[str, ...]] = (
    *("src-yield", "src-skip-mark"),
    *("dest-mark", "dest-via-exchange", "dest-accept-known-ids"),
)
MARK_HEADER: Final = "x-shovel-mark"


class MigrationSettings(Struct, frozen=True, kw_only=True):
    """The values of `KEYS`, and the queues to which they apply. Absent names are empty."""

    source_queue: str
    destination_queue: str
    yields: bool
    skipped_mark: str
    mark: str
    via_exchange: str
    accepts_known_ids: bool

    @property
    def reads_delay_queue(self) -> bool:
        return self.source_queue.startswith(DELAY_QUEUE_PREFIX)


def read_migration_settings(fields: Fields) -> MigrationSettings:
    """Validate the values of `KEYS`, or raise `InvalidLinkError`."""
    settings = MigrationSettings(
        source_queue=fields.name("src-queue"),
        destination_queue=fields.name("dest-queue"),
        yields=fields.flag("src-yield"),
        skipped_mark=fields.name("src-skip-mark"),
        mark=fields.name("dest-mark"),
        via_exchange=fields.name("dest-via-exchange"),
        accepts_known_ids=fields.flag("dest-accept-known-ids"),
    )
    if settings.yields and not settings.source_queue:
        raise InvalidLinkError("src-yield needs 'src-queue'")
    if settings.via_exchange and not settings.destination_queue:
        raise InvalidLinkError("dest-via-exchange needs 'dest-queue'")
    if settings.via_exchange and fields.flag("dest-keep-address"):
        raise InvalidLinkError("Cannot specify 'dest-via-exchange' and 'dest-keep-address'")
    return settings


@final
class MigrationHooks:
    """The part of a shovel's driver that implements these settings."""

    def __init__(self, settings: MigrationSettings, clock: QueueContext) -> None:
        self.is_yielding = False
        self._settings = settings
        self._clock = clock

    def prepare_destination(self) -> Script[None]:
        """Declare the fanout exchange. It is auto-delete, so it is deleted with its queue."""
        if name := self._settings.via_exchange:
            yield m.ExchangeDeclare(
                exchange=name, exchange_type=FANOUT, durable=True, auto_delete=True
            )
            yield m.QueueBind(queue=self._settings.destination_queue, exchange=name)

    def look_for_consumers(self, has_subscribed: bool) -> Script[None]:
        """Update `is_yielding`. Before the shovel subscribes, every consumer is someone else's."""
        if self._settings.yields:
            reply = yield m.QueueDeclare(queue=self._settings.source_queue, passive=True)
            self.is_yielding = reply.consumer_count > int(has_subscribed)

    def extend(self, rewriter: Rewriter) -> Rewriter:
        """Return a rewriter that applies these settings after `rewriter`."""
        settings = self._settings
        names = (settings.mark, settings.skipped_mark, settings.via_exchange)
        if any(names) or settings.reads_delay_queue:
            return _MigrationRewriter(rewriter, settings, self._clock)
        return rewriter


@final
class _MigrationRewriter(Rewriter):
    def __init__(self, first: Rewriter, settings: MigrationSettings, clock: QueueContext) -> None:
        super().__init__(first.is_mandatory)
        self._first = first
        self._settings = settings
        self._clock = clock
        self._via_exchange = encode_short_string(settings.via_exchange)
        self._queue_address = b"\0" + encode_short_string(settings.destination_queue)
        mark = settings.skipped_mark.encode()
        self._skipped_value = len(mark).to_bytes(4, "big") + mark

    @override
    def keeps(self, exchange: str, routing_key: str) -> bool:
        return self._first.keeps(exchange, routing_key)

    @override
    def rewrite(self, delivery: Delivery) -> bool:
        settings = self._settings
        if self._is_skipped(delivery.header) or not self._first.rewrite(delivery):
            return False
        if settings.mark:
            delivery.header = with_edited_headers(delivery.header, {MARK_HEADER: settings.mark}, [])
        if settings.reads_delay_queue:
            delivery.header = with_remaining_delay(delivery.header, self._clock.wall_ms())
        if settings.via_exchange:
            address = delivery.address
            if address == self._queue_address:
                delivery.header = with_renamed_cc(delivery.header)
            else:
                delivery.address = self._via_exchange + address[1 + address[0] :]
        return True

    def _is_skipped(self, header: bytes) -> bool:
        position = find_header(header, MARK_HEADER) if self._settings.skipped_mark else -1
        return position >= 0 and header.startswith(self._skipped_value, position + 1)
