"""Runtime parameters: JSON values stored per virtual host and component, or globally.

They are stored and listed only for the benefit of external tools. The broker itself reads none of
them: federation and shovels are not built in, and virtual host and user limits have their own
functions.

Source: RabbitMQ's `rabbit_runtime_parameters`.
"""

from __future__ import annotations

import json
from typing import Final

from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.exchanges.base import Table
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from amqbroker.management.lookup import check_name, find_vhost
from amqbroker.management.values import DEPTH_MAX, is_too_deep
from amqbroker.redaction import without_secrets

# The parameter components that RabbitMQ's bundled plugins define.
COMPONENTS: Final = (
    "federation",
    "federation-upstream",
    "federation-upstream-set",
    "shovel",
)
POLICY_COMPONENTS: Final = ("policy", "operator_policy")
# The component under which RabbitMQ lists the limits of a virtual host.
VHOST_LIMITS: Final = "vhost-limits"


def set_parameter(broker: Broker, vhost: str, component: str, name: str, value: object) -> int:
    """Create or replace a parameter. `value` is decoded JSON."""
    found = find_vhost(broker, vhost)
    if component in POLICY_COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, "policies may not be set using this method")
    if component == VHOST_LIMITS:
        raise ManagementError(BAD_ARGUMENT, "use set_vhost_limits to set virtual host limits")
    if component not in COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, f"Validation failed\n\ncomponent {component} not found")
    check_name("a parameter", name)
    text = encode_value(value)
    found.parameters[(component, name)] = text
    event: Table = {"component": component, "name": name, "vhost": vhost}
    broker.events.emit("parameter.set", {**event, "value": encode_value(without_secrets(value))})
    return broker.journal.define(
        definitions.parameter_key(vhost, component, name), definitions.parameter_value(text)
    )


def clear_parameter(broker: Broker, vhost: str, component: str, name: str) -> int:
    """Remove a parameter."""
    found = find_vhost(broker, vhost)
    if component in POLICY_COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, "policies may not be cleared using this method")
    if found.parameters.pop((component, name), None) is None:
        raise ManagementError(NOT_FOUND, "Parameter does not exist")
    event: Table = {"component": component, "name": name, "vhost": vhost}
    broker.events.emit("parameter.cleared", event)
    return broker.journal.undefine(definitions.parameter_key(vhost, component, name))


def list_parameters(broker: Broker, vhost: str) -> list[dict[str, object]]:
    """Return the parameters of a virtual host, sorted by component and name."""
    found = find_vhost(broker, vhost)
    return [
        {"vhost": vhost, "component": component, "name": name, "value": json.loads(text)}
        for (component, name), text in sorted(found.parameters.items())
    ]


def set_global_parameter(broker: Broker, name: str, value: object) -> int:
    """Create or replace a global parameter. `value` is decoded JSON."""
    check_name("a global parameter", name)
    text = encode_value(value)
    broker.global_parameters[name] = text
    broker.events.emit(
        "parameter.set", {"name": name, "value": encode_value(without_secrets(value))}
    )
    return broker.journal.define(
        definitions.global_parameter_key(name), definitions.parameter_value(text)
    )


def clear_global_parameter(broker: Broker, name: str) -> int:
    """Remove a global parameter."""
    if broker.global_parameters.pop(name, None) is None:
        raise ManagementError(NOT_FOUND, "Parameter does not exist")
    broker.events.emit("parameter.cleared", {"name": name})
    return broker.journal.undefine(definitions.global_parameter_key(name))


def list_global_parameters(broker: Broker) -> list[dict[str, object]]:
    """Return the global parameters, sorted by name."""
    return [
        {"name": name, "value": json.loads(text)}
        for name, text in sorted(broker.global_parameters.items())
    ]


def encode_value(value: object) -> str:
    """Encode a parameter value as JSON for storage, or raise `ManagementError`."""
    # A value that is nested too deeply could be stored, but not listed afterwards.
    if is_too_deep(value):
        raise ManagementError(BAD_ARGUMENT, f"the value is nested deeper than {DEPTH_MAX} levels")
    try:
        return json.dumps(value, allow_nan=False)
    except (TypeError, ValueError, RecursionError) as error:
        raise ManagementError(BAD_ARGUMENT, f"the value is not valid JSON: {error}") from error
