"""The journal encoding of durable definitions: one key and one value, both bytes, for each.

    key    a kind byte, then short strings (a length byte followed by UTF-8)
           x  vhost  name                                                  exchange
           q  vhost  name                                                  queue
           b  vhost  source  kind byte  destination  key  arguments        binding
           v  vhost                                                        virtual host
           u  name                                                         user
           p  vhost  name                                                  policy
           o  vhost  name                                                  operator policy
           r  vhost  component  name                                       runtime parameter
           g  name                                                         global parameter
           n  name                                                         node-local state
    value  a field table, with `needs` if older releases would ignore part of it
           (core/older_nodes.py)

Delay queues (core/topology/delay_queues.py) are stored as queues named `amq.waiting-` plus their
id.

The store treats keys and values as opaque, and recovery returns them unchanged.
"""

from typing import TYPE_CHECKING, Final, cast, final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.auth.publish_limits import PublishLimit
from amqbroker.auth.users import User
from amqbroker.config.hashes import is_pbkdf2
from amqbroker.core.topology.deletion_intents import INTENTS_FIELD
from amqbroker.exchanges.base import Binding, Destination, Exchange, Table
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.rules.policies import Policy
from amqbroker.queues.rules.settings import Settings
from amqbroker.releases import (
    DELETION_INTENTS_RELEASE,
    NON_DURABLE_REPLICAS_RELEASE,
    PBKDF2_RELEASE,
    PROTECTION_FIELD,
    PUBLISH_LIMITS,
    release_for,
)
from amqbroker.store.journal.local_records import LOCAL_KIND
from amqbroker.wire.tables import decode_table, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.core.vhost import VirtualHost
    from amqbroker.queues.queue import Queue

EXCHANGE_KIND: Final = b"x"
QUEUE_KIND: Final = b"q"
BINDING_KIND: Final = b"b"
VHOST_KIND: Final = b"v"
USER_KIND: Final = b"u"
POLICY_KIND: Final = b"p"
OPERATOR_POLICY_KIND: Final = b"o"
PARAMETER_KIND: Final = b"r"
GLOBAL_PARAMETER_KIND: Final = b"g"
NODE_KIND: Final = LOCAL_KIND

# The name of the field that records the oldest release able to use a definition.
REQUIRED_RELEASE_FIELD: Final = "needs"
# The name of a marker stored once the default user and virtual host have been created, so that they
# are not created again.
DEFAULTS_CREATED: Final = "defaults"
# The hidden global parameter of management/access/file_edits.py.
FILE_EDITS_PARAMETER: Final = "amqbroker-file-edits"


def encode_short_string(text: str) -> bytes:
    """Encode a name as an AMQP short string."""
    raw = text.encode("utf-8", "surrogateescape")
    out = BytesWriter()
    out.append(len(raw))
    out.write(raw)
    return out.getvalue()


def encode(table: Table) -> bytes:
    """Encode a field table."""
    return encode_table(cast("FieldTable", table))


def exchange_key(vhost: str, name: str) -> bytes:
    return EXCHANGE_KIND + encode_short_string(vhost) + encode_short_string(name)


def exchange_value(exchange: Exchange) -> bytes:
    """Encode an exchange's properties, without its bindings."""
    table: Table = {
        "type": exchange.type_name,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": exchange.arguments,
    }
    if exchange.first_release > 0:
        table[REQUIRED_RELEASE_FIELD] = exchange.first_release
    return encode(table)


def queue_key(vhost: str, name: str) -> bytes:
    return QUEUE_KIND + encode_short_string(vhost) + encode_short_string(name)


def queue_value(
    queue: Queue, placement: Placement | None = None, settings: Settings | None = None
) -> bytes:
    """Encode a queue's definition. `placement` and `settings`, if given, override the queue's own.

    The leader is included only in a cluster. The owning connection is included so that other nodes
    know that the queue is exclusive.
    """
    table: Table = {
        "id": int(queue.id),
        "auto_delete": queue.auto_delete,
        **(settings or queue.settings()).to_table(),
    }
    placement = placement or queue.placement
    if placement is not None:
        table["leader"] = placement.leader
        table["mirrors"] = placement.to_table(queue.type.has_offsets)
        if not queue.durable:
            needs = cast("int", table.get(REQUIRED_RELEASE_FIELD, 0))
            table[REQUIRED_RELEASE_FIELD] = max(needs, NON_DURABLE_REPLICAS_RELEASE)
    elif queue.leader:
        table["leader"] = queue.leader
    if queue.owner != 0:
        table["owner"] = queue.owner
    return encode(table)


def binding_key(vhost: str, source: str, binding: Binding) -> bytes:
    """Return a binding's journal key. Bindings have no name, so the key holds all their fields."""
    destination = binding.destination
    return b"".join(
        (
            BINDING_KIND,
            encode_short_string(vhost),
            encode_short_string(source),
            bytes([destination.kind]),
            encode_short_string(destination.name),
            encode_short_string(binding.key),
            encode(dict(sorted(binding.arguments.items())) if binding.arguments else {}),
        )
    )


def vhost_key(name: str) -> bytes:
    return VHOST_KIND + encode_short_string(name)


def vhost_value(vhost: VirtualHost) -> bytes:
    """Encode a virtual host's metadata, limits and unfinished deletions."""
    table: Table = {
        "description": vhost.description,
        "tags": list(vhost.tags),
        "default_queue_type": vhost.default_queue_type,
        "max_connections": vhost.max_connections,
        "max_queues": vhost.max_queues,
        **_publish_limit_fields(vhost.publish_limit),
        **intent_fields(vhost),
    }
    if vhost.is_protected_from_deletion:
        table[PROTECTION_FIELD] = True
    return encode(table)


def intent_fields(vhost: VirtualHost) -> Table:
    """Return the fields that record a virtual host's unfinished deletions."""
    if vhost.deletion_intents.is_empty():
        return {}
    return {
        INTENTS_FIELD: vhost.deletion_intents.to_table(),
        REQUIRED_RELEASE_FIELD: DELETION_INTENTS_RELEASE,
    }


def user_key(name: str) -> bytes:
    return USER_KIND + encode_short_string(name)


def user_value(user: User) -> bytes:
    """Encode a user.

    Permissions map a virtual host to [configure, write, read]. Topic permissions map a virtual host
    and an exchange to [write, read].
    """
    needs = {REQUIRED_RELEASE_FIELD: PBKDF2_RELEASE} if is_pbkdf2(user.password_hash or "") else {}
    return encode(
        {
            "password_hash": user.password_hash,
            "tags": list(user.tags),
            "permissions": {
                vhost: [allowed.configure.text, allowed.write.text, allowed.read.text]
                for vhost, allowed in user.permissions.items()
            },
            "topic_permissions": {
                vhost: {
                    exchange: [allowed.write.text, allowed.read.text]
                    for exchange, allowed in exchanges.items()
                }
                for vhost, exchanges in user.topic_permissions.items()
            },
            "max_connections": user.max_connections,
            "max_channels": user.max_channels,
            **_publish_limit_fields(user.publish_limit),
            **needs,
        }
    )


def _publish_limit_fields(limit: PublishLimit) -> Table:
    if not limit.is_limited():
        return {}
    return {
        "max_publish_rate": int(limit.messages.per_second),
        "max_publish_byte_rate": int(limit.bytes.per_second),
        REQUIRED_RELEASE_FIELD: release_for(PUBLISH_LIMITS),
    }


def policy_key(vhost: str, name: str, operator: bool) -> bytes:
    """Return the key of a policy or an operator policy."""
    return (
        (OPERATOR_POLICY_KIND if operator else POLICY_KIND)
        + encode_short_string(vhost)
        + encode_short_string(name)
    )


def policy_value(policy: Policy) -> bytes:
    """Encode a policy, including the minimum release that its definition requires."""
    table: Table = {
        "pattern": policy.pattern,
        "apply_to": policy.apply_to,
        "priority": policy.priority,
        "definition": policy.definition,
    }
    if release_for(policy.definition) > 0:
        table[REQUIRED_RELEASE_FIELD] = release_for(policy.definition)
    return encode(table)


def parameter_key(vhost: str, component: str, name: str) -> bytes:
    """Return the key of a runtime parameter."""
    return (
        PARAMETER_KIND
        + encode_short_string(vhost)
        + encode_short_string(component)
        + encode_short_string(name)
    )


def global_parameter_key(name: str) -> bytes:
    return GLOBAL_PARAMETER_KIND + encode_short_string(name)


def parameter_value(text: str) -> bytes:
    """Encode a parameter as JSON text, since a field table cannot hold every JSON number or key."""
    return encode({"json": text})


@final
class KeyReader:
    """A cursor that decodes the fields of a definition key in order."""

    def __init__(self, key: bytes) -> None:
        self.kind = key[:1]
        self._key = key
        self._offset: i64 = 1

    def name(self) -> str:
        """Read the next short string."""
        start: i64 = self._offset + 1
        end: i64 = start + i64(self._key[self._offset])
        self._offset = end
        return self._key[start:end].decode("utf-8", "surrogateescape")

    def byte(self) -> int:
        """Read the next byte."""
        self._offset += 1
        return self._key[self._offset - 1]

    def table(self) -> Table:
        """Read the field table at the end of the key."""
        return dict(decode_table(self._key, self._offset))


def read_binding(reader: KeyReader) -> tuple[str, Binding]:
    """Read the source exchange and the binding from a key, starting after the virtual host."""
    source = reader.name()
    kind = reader.byte()
    destination = Destination(kind, reader.name())
    key = reader.name()
    return source, Binding(destination, key, reader.table())
