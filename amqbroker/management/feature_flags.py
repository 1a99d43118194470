"""The RabbitMQ feature flags that this broker reports, for tools that check them.

All flags are permanently enabled. Flags for RabbitMQ's internals are omitted.

Source: RabbitMQ 3.13's `rabbit_core_ff`.
"""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.management.errors import NOT_FOUND, ManagementError

ALL: Final = "all"
FLAGS: Final = {
    "classic_mirrored_queue_version": "Support setting version for classic mirrored queues",
    "implicit_default_bindings": "Default bindings are now implicit, instead of being stored in "
    "the database",
    "maintenance_mode_status": "Maintenance mode status",
    "quorum_queue": "Support queues of type `quorum`",
    "stream_filtering": "Support for stream filtering.",
    "stream_queue": "Support queues of type `stream`",
    "user_limits": "Configure connection and channel limits for a user",
    "virtual_host_metadata": "Virtual host metadata (description, tags, etc)",
}


def list_feature_flags(_broker: Broker) -> list[dict[str, object]]:
    """Return one row per feature flag."""
    return [
        {
            "name": name,
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
            "desc": description,
            "doc_url": "",
        }
        for name, description in FLAGS.items()
    ]


def check_feature_flag(name: str) -> None:
    """Raise `ManagementError` unless the name is a known flag or `all`."""
    if name not in FLAGS and name != ALL:
        raise ManagementError(NOT_FOUND, f"there is no feature flag '{name}'")
