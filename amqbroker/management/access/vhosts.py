"""Manages virtual hosts and their limits at run time.

Names, values and error messages follow `rabbitmqctl`. A configured virtual host is reset from the
configuration at the next start, and an administrator who changes it is warned about that.

Source: RabbitMQ's `rabbit_vhost`, `rabbit_vhost_limit` and `rabbitmq_cli`.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Final

from amqbroker.auth.users import NO_LIMIT
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import is_configured_vhost
from amqbroker.core.definitions.encoding import vhost_value
from amqbroker.core.topology.deletions import VhostDeletion
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.management.access.limits import (
    active_limits,
    check_limits_supported,
    checked_limits,
    publish_rates,
)
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError
from amqbroker.management.lookup import check_name, check_tags, check_text, find_vhost
from amqbroker.management.parameters import set_global_parameter
from amqbroker.queue_options import ALL_TYPES
from amqbroker.rabbitmq_versions import MIGRATED_PARAMETER
from amqbroker.releases import PROTECTION_FIELD, PUBLISH_LIMITS
from amqbroker.runtime import log
from amqbroker.transfer.link_ends import hand_over_queue

MAX_CONNECTIONS: Final = "max-connections"
MAX_QUEUES: Final = "max-queues"
LIMITS: Final = (MAX_CONNECTIONS, MAX_QUEUES, *PUBLISH_LIMITS)
DESCRIPTION_BYTES_MAX: Final = 4096


def config_warning(broker: Broker, name: str) -> str:
    """Return a warning if the next start will reset this vhost from the configuration, else ""."""
    if not is_configured_vhost(broker, name):
        return ""
    return (
        f"vhost '{name}' is set in the configuration, which overrides this at the next start: "
        "change it there too"
    )


def add_vhost(
    broker: Broker,
    name: str,
    description: str | None = None,
    tags: Sequence[str] | None = None,
    default_queue_type: str | None = None,
) -> int:
    """Create a virtual host, or update the given fields of an existing one.

    No user has access to a new virtual host.
    """
    check_name("a virtual host", name)
    check_tags(tags or ())
    if default_queue_type is not None and default_queue_type not in ALL_TYPES:
        text = (
            f"Unsupported default queue type '{default_queue_type}': "
            f"use one of {', '.join(ALL_TYPES)}"
        )
        raise ManagementError(BAD_ARGUMENT, text)
    if description is not None:
        check_description(description)
    vhost = broker.vhosts.get(name)
    if vhost is not None and vhost.deletion_intents.includes_vhost:
        raise ManagementError(REFUSED, f"Virtual host '{name}' is being deleted")
    is_new = vhost is None
    before = b"" if vhost is None else vhost_value(vhost)
    if vhost is None:
        vhost = VirtualHost(name, broker.journal, broker.events)
        vhost.default_queue_type = broker.config.default_queue_type
        broker.vhosts[name] = vhost
    if description is not None:
        vhost.description = description
    if tags is not None:
        vhost.tags = tuple(tags)
    if default_queue_type is not None:
        vhost.default_queue_type = default_queue_type
    if vhost_value(vhost) == before:
        return vhost.store_definition()
    if is_new:
        broker.events.emit("vhost.created", {"name": name})
    return _record_change(broker, vhost, "was added" if is_new else "was changed")


def check_description(text: str) -> None:
    """Reject a description that is too long or not valid Unicode."""
    check_text("the description", text)
    if len(text.encode()) > DESCRIPTION_BYTES_MAX:
        raise ManagementError(
            BAD_ARGUMENT, f"the description is limited to {DESCRIPTION_BYTES_MAX} bytes"
        )


def update_vhost(
    broker: Broker,
    name: str,
    description: str | None = None,
    tags: Sequence[str] | None = None,
    default_queue_type: str | None = None,
) -> int:
    """Change the description, tags or default queue type of an existing virtual host."""
    find_vhost(broker, name)
    return add_vhost(broker, name, description, tags, default_queue_type)


def set_vhost_tags(broker: Broker, name: str, tags: Sequence[str]) -> int:
    """Replace the tags of a virtual host."""
    return update_vhost(broker, name, tags=tags)


def set_protection(broker: Broker, name: str, is_protected: bool) -> int:
    """Forbid or allow the deletion of a virtual host."""
    vhost = find_vhost(broker, name)
    if vhost.is_protected_from_deletion != is_protected:
        vhost.is_protected_from_deletion = is_protected
        change = f"is {'now' if is_protected else 'no longer'} protected from deletion"
        broker.log(log.INFO, f"vhost '{name}' {change}", vhost=name)
    return vhost.store_definition()


def enable_vhost_deletion_protection(broker: Broker, name: str) -> int:
    """Protect a virtual host from deletion."""
    return set_protection(broker, name, True)


def disable_vhost_deletion_protection(broker: Broker, name: str) -> int:
    """Allow the deletion of a virtual host."""
    return set_protection(broker, name, False)


def delete_vhost(broker: Broker, name: str) -> int:
    """Delete a virtual host with its connections, queues, exchanges, policies and permissions.

    A large deletion continues in later turns. The returned position then covers only its start.
    """
    vhost = find_vhost(broker, name)
    if vhost.is_protected_from_deletion:
        text = "Cannot delete this virtual host: it is protected from deletion"
        raise ManagementError(REFUSED, f"{text}. Run disable_vhost_deletion_protection first")
    # Otherwise `migrate` would take a new virtual host's lack of entries for deliberate deletions.
    migrated = json.loads(broker.global_parameters.get(MIGRATED_PARAMETER, "{}"))
    if isinstance(migrated, dict) and migrated.pop(name, None) is not None:
        set_global_parameter(broker, MIGRATED_PARAMETER, migrated)
    # A shovel's queue may be in another virtual host.
    for component, parameter in vhost.parameters:
        hand_over_queue(broker, vhost, component, parameter, None)
    VhostDeletion(broker, vhost).start()
    _log_change(broker, name, "is being deleted" if name in broker.vhosts else "was deleted")
    return int(broker.journal.position)


def list_vhosts(broker: Broker) -> list[dict[str, object]]:
    """Return one row per virtual host, sorted by name."""
    return [vhost_row(broker.vhosts[name]) for name in sorted(broker.vhosts)]


def vhost_row(vhost: VirtualHost) -> dict[str, object]:
    return {
        "name": vhost.name,
        "description": vhost.description,
        "tags": list(vhost.tags),
        "default_queue_type": vhost.default_queue_type,
        "tracing": vhost.is_traced,
        PROTECTION_FIELD: vhost.is_protected_from_deletion,
    }


def set_vhost_limits(broker: Broker, name: str, limits: Mapping[str, object]) -> int:
    """Replace the limits of a virtual host. An omitted or negative limit means unlimited."""
    vhost = find_vhost(broker, name)
    checked = checked_limits("vhost-limits", limits, LIMITS)
    check_limits_supported(broker, active_limits(checked))
    vhost.max_connections = checked.get(MAX_CONNECTIONS, NO_LIMIT)
    vhost.max_queues = checked.get(MAX_QUEUES, NO_LIMIT)
    rates = [checked.get(each, NO_LIMIT) for each in PUBLISH_LIMITS]
    broker.limit_publishes(vhost.publish_limit, *rates)
    remaining: Table = dict(_limits_of(vhost))
    event = "vhost.limits.set" if remaining else "vhost.limits.cleared"
    broker.events.emit(event, {"name": name, **remaining})
    return _record_change(broker, vhost, f"now has the limits {_limits_of(vhost)}")


def clear_vhost_limits(broker: Broker, name: str) -> int:
    """Remove all limits of a virtual host."""
    return set_vhost_limits(broker, name, {})


def list_vhost_limits(broker: Broker, name: str | None = None) -> list[dict[str, object]]:
    """Return the limits of one virtual host, or of all virtual hosts that have limits."""
    vhosts = sorted(broker.vhosts) if name is None else [find_vhost(broker, name).name]
    rows: list[dict[str, object]] = [
        {"vhost": each, "limits": _limits_of(broker.vhosts[each])} for each in vhosts
    ]
    return [row for row in rows if name is not None or row["limits"]]


def _limits_of(vhost: VirtualHost) -> dict[str, int]:
    limits = {MAX_CONNECTIONS: vhost.max_connections, MAX_QUEUES: vhost.max_queues}
    return active_limits(limits | publish_rates(vhost.publish_limit))


def _record_change(broker: Broker, vhost: VirtualHost, change: str) -> int:
    """Log and persist a change to a virtual host; return the journal position to wait for."""
    _log_change(broker, vhost.name, change)
    return vhost.store_definition()


def _log_change(broker: Broker, name: str, change: str) -> None:
    warning = config_warning(broker, name)
    broker.log(
        log.INFO, f"vhost '{name}' {change}" + (f"; {warning}" if warning else ""), vhost=name
    )
