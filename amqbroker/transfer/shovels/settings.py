"""The settings of a shovel, read from the value of its parameter.

Source: RabbitMQ's `rabbit_shovel_parameters`.
"""

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from amqbroker.queues.streams.public import NAME_ARGUMENT
from amqbroker.transfer.relay.spec import (
    DEFAULT_PREFETCH_COUNT,
    DEFAULT_RECONNECT_DELAY_S,
    EndSpec,
    InvalidLinkError,
)
from amqbroker.transfer.relay.stream_position import STREAM_OFFSET
from amqbroker.transfer.relay.values import Fields
from amqbroker.transfer.shovels import migration
from amqbroker.wire import properties

if TYPE_CHECKING:
    from pamqp.common import FieldTable

NEVER: Final = "never"
QUEUE_LENGTH: Final = "queue-length"
# The keys that are also accepted without their prefix, as older RabbitMQ releases write them.
UNPREFIXED_KEYS: Final = (
    "src-prefetch-count",
    "src-delete-after",
    "dest-add-forward-headers",
    "dest-publish-properties",
)
KEYS: Final = (
    *("ack-mode", "reconnect-delay", "internal", "internal_owner"),
    *("src-uri", "src-protocol", "src-queue", "src-queue-args", "src-predeclared"),
    *("src-exchange", "src-exchange-key", "src-consumer-args", "src-consumer-name"),
    *("src-resume-offset", "src-resume-checksum", "src-rest-after"),
    *("dest-uri", "dest-protocol", "dest-queue", "dest-queue-args", "dest-predeclared"),
    *("dest-exchange", "dest-exchange-key", "dest-add-timestamp-header", "dest-keep-address"),
    *migration.KEYS,
    *UNPREFIXED_KEYS,
    *(key.partition("-")[2] for key in UNPREFIXED_KEYS),
)
PUBLISH_PROPERTIES: Final = tuple(name for name in properties.FLAGS if name != "headers")


class ShovelEnd(Struct, frozen=True):
    """The settings that a source (`src-*`) and a destination (`dest-*`) have in common."""

    spec: EndSpec
    queue_arguments: FieldTable
    is_predeclared: bool
    # None if the key is absent, because an empty exchange name and routing key are meaningful.
    exchange: str | None
    routing_key: str | None


@dataclass(frozen=True)
class ShovelSettings:
    """The validated settings of a shovel."""

    source: ShovelEnd
    destination: ShovelEnd
    consumer_arguments: FieldTable
    consumer_tag: str
    prefetch_count: int
    reconnect_delay_s: float
    # A number of messages, NEVER or QUEUE_LENGTH.
    delete_after: int | str
    adds_forward_headers: bool
    adds_timestamp_header: bool
    publish_properties: FieldTable
    migration: migration.MigrationSettings
    rest_after: int | None
    # The stream offset at which the shovel starts. It is left out of comparisons, so that progress
    # can be saved in the parameter without restarting the shovel.
    resume_offset: int | None = field(compare=False)
    resume_checksum: str = field(compare=False)

    def may_read_stream(self) -> bool:
        """Return whether the source could be a stream that does not store the shovel's position."""
        return bool(self.source.spec.queue) and NAME_ARGUMENT not in self.consumer_arguments

    def reads_stream(self) -> bool:
        """Return whether the consumer arguments show that the source is a stream."""
        return any(key.startswith("x-stream-") for key in self.consumer_arguments)

    def addresses(self) -> dict[str, str]:
        """Return the queues, exchanges and routing keys that are set, by parameter key."""
        found: dict[str, str | None] = {}
        for prefix, end in (("src", self.source), ("dest", self.destination)):
            found[f"{prefix}-queue"] = end.spec.queue or None
            found[f"{prefix}-exchange"] = end.exchange
            found[f"{prefix}-exchange-key"] = end.routing_key
        return {key: value for key, value in found.items() if value is not None}


def read_settings(name: str, value: object) -> ShovelSettings:
    """Validate the value of the shovel parameter `name`, or raise `InvalidLinkError`."""
    _check_protocols(value)
    fields = Fields(name, value, KEYS)
    source = _read_end(fields, "src")
    destination = _read_end(fields, "dest", fields.flag("dest-keep-address"))
    if not source.spec.queue and source.exchange is None:
        raise InvalidLinkError("Must specify 'src-exchange' or 'src-queue'")
    if destination.spec.keeps_address and not (
        destination.spec.queue and all(uri.is_local for uri in destination.spec.uris)
    ):
        raise InvalidLinkError("dest-keep-address needs 'dest-queue' and a 'dest-uri' without host")
    delete_after = _read_delete_after(fields)
    # Every mode behaves like on-confirm, the only one that cannot lose messages.
    ack_mode = fields.choice("ack-mode", ("on-confirm", "on-publish", "no-ack"))
    if ack_mode == "no-ack" and isinstance(delete_after, int):
        raise InvalidLinkError("Cannot specify 'no-ack' and numerical 'delete-after'")
    return ShovelSettings(
        source=source,
        destination=destination,
        consumer_arguments=fields.table("src-consumer-args"),
        consumer_tag=fields.name("src-consumer-name") or "shovel",
        prefetch_count=fields.integer(
            _spelling(fields, "src-prefetch-count"), DEFAULT_PREFETCH_COUNT, high=0xFFFF
        ),
        reconnect_delay_s=fields.seconds("reconnect-delay", DEFAULT_RECONNECT_DELAY_S),
        delete_after=delete_after,
        adds_forward_headers=fields.flag(_spelling(fields, "dest-add-forward-headers")),
        adds_timestamp_header=fields.flag("dest-add-timestamp-header"),
        publish_properties=_read_publish_properties(fields),
        migration=migration.read_migration_settings(fields),
        rest_after=fields.integer("src-rest-after", 0) if "src-rest-after" in fields else None,
        resume_offset=_read_resume_offset(fields),
        resume_checksum=_read_resume_checksum(fields),
    )


def _check_protocols(value: object) -> None:
    """Reject AMQP 1.0 first, because its keys would otherwise be reported as unknown."""
    for key in ("src-protocol", "dest-protocol"):
        if isinstance(value, dict) and value.get(key) == "amqp10":
            raise InvalidLinkError(f"{key} amqp10 is not supported: use amqp091")


def _spelling(fields: Fields, key: str) -> str:
    """Return `key`, or its unprefixed form if `key` is absent."""
    return key if key in fields else key.partition("-")[2]


def _read_end(fields: Fields, prefix: str, keeps_address: bool = False) -> ShovelEnd:
    queue, exchange, key = f"{prefix}-queue", f"{prefix}-exchange", f"{prefix}-exchange-key"
    uris = fields.uris(f"{prefix}-uri")
    fields.choice(f"{prefix}-protocol", ("amqp091", "local"))
    if queue in fields and exchange in fields:
        raise InvalidLinkError(f"Cannot specify '{exchange}' and '{queue}'")
    if queue in fields and not fields.name(queue):
        raise fields.invalid(queue, "the name of a queue")
    return ShovelEnd(
        spec=EndSpec(uris, fields.name(queue), keeps_address),
        queue_arguments=fields.table(f"{prefix}-queue-args"),
        is_predeclared=fields.flag(f"{prefix}-predeclared"),
        exchange=fields.name(exchange) if exchange in fields else None,
        routing_key=fields.name(key) if key in fields else None,
    )


def _read_delete_after(fields: Fields) -> int | str:
    key = _spelling(fields, "src-delete-after")
    value = fields.get(key) if key in fields else NEVER
    if isinstance(value, str) and value in (NEVER, QUEUE_LENGTH):
        return value
    if type(value) is int and 0 <= value < 1 << 62:
        return value
    raise fields.invalid(key, f'a number greater than or equal to 0, "{NEVER}" or "{QUEUE_LENGTH}"')


def _read_resume_offset(fields: Fields) -> int | None:
    if "src-resume-offset" not in fields:
        return None
    if STREAM_OFFSET not in fields.table("src-consumer-args"):
        raise InvalidLinkError(f"src-resume-offset needs {STREAM_OFFSET} in 'src-consumer-args'")
    return fields.integer("src-resume-offset", 0, high=1 << 62)


def _read_resume_checksum(fields: Fields) -> str:
    checksum = fields.name("src-resume-checksum")
    if checksum and "src-resume-offset" not in fields:
        raise InvalidLinkError("src-resume-checksum needs 'src-resume-offset'")
    if checksum and not re.fullmatch("[0-9]{1,18}:[0-9a-f]*", checksum):
        raise fields.invalid("src-resume-checksum", "the offset_checksum of a shovel's status")
    return checksum


def _read_publish_properties(fields: Fields) -> FieldTable:
    key = _spelling(fields, "dest-publish-properties")
    table = fields.table(key)
    values = Fields(key, table, PUBLISH_PROPERTIES)
    for name in table:
        flag = properties.FLAGS[name]
        if flag & properties.ONE_BYTE_FLAGS:
            values.integer(name, 0, high=0xFF)
        elif flag == properties.TIMESTAMP:
            values.integer(name, 0, high=(1 << 63) - 1)
        else:
            values.name(name)
    return table
