"""The fields of a queue in the HTTP API, derived from the columns of `list_queues`."""

from collections.abc import Callable, Iterable
from operator import sub
from typing import Final

from amqbroker.api.listings.documents import Computed, Field, Kind
from amqbroker.api.listings.kinds import absent_if_empty, null_if_empty
from amqbroker.management.columns import ApiVisibility
from amqbroker.management.listings.down_queues import DOWN, LEADER_ONLY_COLUMNS
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS, STREAM_COLUMNS
from amqbroker.queue_options import STREAM
from amqbroker.queues.types import type_named

# The columns in which an empty string becomes null, to match RabbitMQ's API.
NULLABLE_COLUMNS: Final = (
    "policy",
    "operator_policy",
    "exclusive_consumer_tag",
    "single_active_consumer_tag",
)
# The columns that an object lacks while they are empty.
OPTIONAL_COLUMNS: Final = ("message_stats", "in_sync")
# The columns whose fields depend on the queue's type.
REPLICA_COLUMNS: Final = ("leader", "members", "online", "slave_pids", "synchronised_slave_pids")


def _is_up(state: str) -> bool:
    return state != DOWN


def _is_stream(type_name: str) -> bool:
    return type_name == STREAM


def _has_members(type_name: str) -> bool:
    return type_named(type_name).has_members


def _has_mirrors(type_name: str, in_sync: object) -> bool:
    return bool(in_sync) and not _has_members(type_name)


def _recoverable_mirrors(in_sync: Iterable[str], leader: object) -> list[str]:
    return [each for each in in_sync if each != leader]


_UP: Final = (Computed(_is_up, "state"),)
_STREAM: Final = (Computed(_is_stream, "type"),)
_MEMBERS: Final = (Computed(_has_members, "type"),)
_MIRRORS: Final = (Computed(_has_mirrors, "type", "in_sync"),)


def _field_of(name: str) -> Field:
    only_if: tuple[Computed, ...] = _UP if name in LEADER_ONLY_COLUMNS else ()
    if any(column.name == name for column in STREAM_COLUMNS):
        only_if += _STREAM
    if name in NULLABLE_COLUMNS:
        return Field(name, Computed(null_if_empty, name), only_if)
    if name in OPTIONAL_COLUMNS:
        return Field(name, Computed(absent_if_empty, name), only_if)
    return Field(name, name, only_if)


def _queue_kind(*visibilities: ApiVisibility) -> Kind:
    columns = [each.name for each in QUEUE_COLUMNS if each.in_api in visibilities]
    fields = [
        *[_field_of(name) for name in columns if name not in REPLICA_COLUMNS],
        Field("node", "leader"),
        *[Field(name, name, _MEMBERS) for name in ("leader", "members", "online")],
        Field("slave_nodes", "slave_pids", _MIRRORS),
        Field("synchronised_slave_nodes", "synchronised_slave_pids", _MIRRORS),
        Field("recoverable_slaves", Computed(_recoverable_mirrors, "in_sync", "leader"), _MIRRORS),
    ]
    if ApiVisibility.WITH_STATS in visibilities:
        unacked, size = "messages_unacknowledged", "message_bytes"
        fields += [
            Field("messages_ready_ram", Computed(sub, "messages_ram", unacked), _UP),
            Field("messages_unacknowledged_ram", unacked, _UP),
            Field("message_bytes_ready", size, _UP),
            Field("message_bytes_paged_out", Computed(sub, size, "message_bytes_ram"), _UP),
        ]
    common = [each.name for each in QUEUE_COLUMNS if not each.is_individual]
    return Kind("list_queues", ("vhost", "name"), fields, common)


def with_details(kind: Kind, details: Callable[[list[int]], object]) -> Kind:
    """Return a kind whose `messages_ready_details` are computed from the recent samples."""
    return kind.with_field(Field("messages_ready_details", Computed(details, "ready_samples"), _UP))


QUEUE: Final = _queue_kind(ApiVisibility.ALWAYS, ApiVisibility.WITH_STATS)
QUEUE_WITHOUT_STATS: Final = _queue_kind(ApiVisibility.ALWAYS)
