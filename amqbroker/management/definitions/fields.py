"""The fields of a definitions document, and the kinds of their values."""

import re
from enum import StrEnum
from typing import Final

from amqbroker.management.definitions.export import (
    AUTHOR_FIELD,
    EARLIER_ARGUMENTS_FIELD,
    NATIVE_HASH_FIELD,
    PAUSED_FIELD,
    PRIORITIES_FIELD,
)
from amqbroker.queue_options import ARGUMENTS, POLICY_KEYS, ValueKind
from amqbroker.releases import PROTECTION_FIELD

_OWN_QUEUE_FIELDS: Final = (EARLIER_ARGUMENTS_FIELD, PRIORITIES_FIELD)
IGNORED_FIELDS: Final = (
    "rabbit_version",
    "rabbitmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_vhost_name",
    "original_cluster_name",
    "explanation",
    "metadata",
)
# The keys that identify an entry, by section. OTHER_KEYS lists the other valid keys.
IDENTITY_KEYS: Final[dict[str, tuple[str, ...]]] = {
    "vhosts": ("name",),
    "users": ("name",),
    "permissions": ("user", "vhost"),
    "topic_permissions": ("user", "vhost", "exchange"),
    "parameters": ("vhost", "component", "name"),
    "global_parameters": ("name",),
    "policies": ("vhost", "name"),
    "exchanges": ("vhost", "name"),
    "queues": ("vhost", "name"),
    "bindings": ("vhost", "source", "destination", "destination_type", "routing_key", "arguments"),
}
OTHER_KEYS: Final[dict[str, tuple[str, ...]]] = {
    "vhosts": ("description", "tags", "default_queue_type", "limits", "metadata", PROTECTION_FIELD),
    "users": (
        "password",
        "password_hash",
        "hashing_algorithm",
        "tags",
        "limits",
        NATIVE_HASH_FIELD,
    ),
    "permissions": ("configure", "write", "read"),
    "topic_permissions": ("write", "read"),
    "parameters": ("value", AUTHOR_FIELD, PAUSED_FIELD),
    "global_parameters": ("value",),
    "policies": ("pattern", "apply-to", "priority", "definition"),
    "exchanges": ("type", "durable", "auto_delete", "internal", "arguments"),
    "queues": ("type", "durable", "auto_delete", "arguments", *_OWN_QUEUE_FIELDS),
    "bindings": (),
}
# The fields without effect that only the exports of RabbitMQ 4 and LavinMQ have. RabbitMQ repeats
# the `limits` of a virtual host in its parameters.
FOREIGN_FIELDS: Final = ("description", "limits", "lavinmq_version")
FOREIGN_KEYS: Final = {
    "vhosts": ("dir", "tracing", "cluster_state"),
    "users": ("has_password",),
    "bindings": ("properties_key",),
}
# Top-level keys with this prefix hold YAML anchors, as in Compose files.
ANCHORS_PREFIX: Final = "x-"


class FieldKind(StrEnum):
    """What the format of a definitions file expects in a field."""

    TEXT = "text"
    FLAG = "flag"
    ANY = "any"


_FLAGS: Final = (
    *("durable", "auto_delete", "internal", "tracing"),
    *(PAUSED_FIELD, PRIORITIES_FIELD, PROTECTION_FIELD),
)
_OPTION_KINDS: Final = {ValueKind.STRING: FieldKind.TEXT, ValueKind.BOOLEAN: FieldKind.FLAG}
# The texts in the value of a shovel, an upstream or an operator policy.
_PARAMETER_TEXT: Final = re.compile(
    r"(.*-)?(queue|exchange|key|name|tag|checksum|upstream|pattern)"
)


def kind_at(path: tuple[str, ...]) -> FieldKind:
    """Return the kind of scalar that these keys lead to. Lists do not appear in the path."""
    match path:
        case ["definitions", *rest]:  # In the body of POST /api/apply.
            return kind_at(tuple(rest))
        case [section, *_] if section not in IDENTITY_KEYS:
            return FieldKind.TEXT if section.endswith("_version") else FieldKind.ANY
        case ["vhosts", "metadata", key] | [_, key]:
            if key in ("priority", "value", "arguments", "limits"):
                return FieldKind.ANY
            return FieldKind.FLAG if key in _FLAGS else FieldKind.TEXT
        case ["queues" | "exchanges", "arguments", key]:
            option = ARGUMENTS.get(key) or (
                POLICY_KEYS[key] if key == "alternate-exchange" else None
            )
        case ["policies", "definition", key] | ["parameters", "value", "definition", key]:
            option = POLICY_KEYS.get(key)
        case ["parameters", "value", key] if _PARAMETER_TEXT.fullmatch(key):
            return FieldKind.TEXT
        case ["parameters", "value", table, key] if table.endswith("publish-properties"):
            return (
                FieldKind.ANY
                if key in ("delivery_mode", "priority", "timestamp")
                else FieldKind.TEXT
            )
        case ["parameters", "value", table, key] if table.endswith("-args"):
            option = ARGUMENTS.get(key)
        case _:
            return FieldKind.ANY
    return FieldKind.ANY if option is None else _OPTION_KINDS.get(option.values.kind, FieldKind.ANY)
