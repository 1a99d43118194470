"""Sets, clears and lists policies and operator policies.

Function names and error messages follow rabbitmqctl. A definition is a decoded JSON object. Listed
policies have the same keys as in rabbitmqctl and in definitions files.

Source: RabbitMQ's `rabbit_policy`, `rabbit_runtime_parameters`.
"""

from collections.abc import Mapping
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import policy_changes
from amqbroker.core.older_nodes import first_unsupported_feature
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.management.erlang import json_term
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, REFUSED, ManagementError, Reason
from amqbroker.management.lookup import check_name, find_vhost, is_text
from amqbroker.management.policy_settings import INTEGER_MAX, definition_error
from amqbroker.queue_options import OPERATOR_POLICY_KEYS, POLICY_KEYS
from amqbroker.queues.rules.policies import ALL, APPLY_TO, Policies, Policy, effective_definition

VALIDATION_FAILED: Final = "Validation failed\n\n"


def set_policy(
    broker: Broker,
    vhost: str,
    name: str,
    pattern: object,
    definition: object,
    priority: object = 0,
    apply_to: object = ALL,
) -> int:
    """Create or replace a policy. It applies to both existing and future objects."""
    return _validate_and_set(broker, vhost, name, pattern, definition, priority, apply_to, False)


def set_operator_policy(
    broker: Broker,
    vhost: str,
    name: str,
    pattern: object,
    definition: object,
    priority: object = 0,
    apply_to: object = ALL,
) -> int:
    """Create or replace an operator policy, which can only set limits."""
    return _validate_and_set(broker, vhost, name, pattern, definition, priority, apply_to, True)


def clear_policy(broker: Broker, vhost: str, name: str) -> int:
    """Remove a policy."""
    found = find_vhost(broker, vhost)
    _check_exists(found.policies, name)
    return policy_changes.clear_policy(broker, found, name, False)


def clear_operator_policy(broker: Broker, vhost: str, name: str) -> int:
    """Remove an operator policy."""
    found = find_vhost(broker, vhost)
    _check_exists(found.operator_policies, name)
    return policy_changes.clear_policy(broker, found, name, True)


def list_policies(broker: Broker, vhost: str) -> list[dict[str, object]]:
    """Return the policies of a virtual host, lowest priority first."""
    found = find_vhost(broker, vhost)
    return [_policy_row(found, policy) for policy in reversed(found.policies.ranked())]


def list_operator_policies(broker: Broker, vhost: str) -> list[dict[str, object]]:
    """Return the operator policies of a virtual host, lowest priority first."""
    found = find_vhost(broker, vhost)
    return [_policy_row(found, policy) for policy in reversed(found.operator_policies.ranked())]


def policy_of_exchange(vhost: VirtualHost, exchange: Exchange) -> dict[str, object]:
    """Return the names of an exchange's policies ("" if none) and their merged definition."""
    return _effective_policy_fields(
        vhost.policies.for_exchange(exchange.name),
        vhost.operator_policies.for_exchange(exchange.name),
    )


def _error_beside_imported_keys(
    definition: Table, stored: Policy | None, operator: bool
) -> Reason | None:
    """Validate a definition, which may keep the unknown keys that an import has stored."""
    known = OPERATOR_POLICY_KEYS if operator else POLICY_KEYS
    kept = () if stored is None else stored.definition
    rest = {key: value for key, value in definition.items() if key in known or key not in kept}
    return definition_error(rest, operator) if rest or not definition else None


def _validate_and_set(
    broker: Broker,
    vhost: str,
    name: str,
    pattern: object,
    definition: object,
    priority: object,
    apply_to: object,
    operator: bool,
) -> int:
    found = find_vhost(broker, vhost)
    check_name("a policy", name)
    errors: list[Reason] = []
    checked: Table = {}
    if isinstance(definition, Mapping):
        checked = dict(definition)
        stored = (found.operator_policies if operator else found.policies).by_name.get(name)
        error = _error_beside_imported_keys(checked, stored, operator)
        if error is not None:
            errors.append(error)
    else:
        text = f"definition must be a dictionary: {json_term(definition)}"
        errors.append(Reason(text, "the definition must be a JSON object"))
    if not isinstance(apply_to, str) or apply_to not in APPLY_TO:
        text = (
            f"apply-to '{apply_to}' unrecognised; should be one of: 'queues', 'classic_queues', "
            " 'quorum_queues', 'streams', 'exchanges', or 'all'"
        )
        errors.append(
            Reason(text, f"apply-to must be one of {', '.join(APPLY_TO)}, not {apply_to}")
        )
    if not is_text(pattern):
        text = f"pattern should be a binary but was {json_term(pattern)}"
        errors.append(Reason(text, "the pattern must be a string"))
    if (
        not isinstance(priority, int)
        or isinstance(priority, bool)
        or not -INTEGER_MAX <= priority <= INTEGER_MAX
    ):
        text = f"priority should be a number, actually was {json_term(priority)}"
        errors.append(Reason(text, "the priority must be a 64-bit integer"))
    policy: Policy | None = None
    if not errors:
        assert isinstance(pattern, str)
        assert isinstance(apply_to, str)
        assert isinstance(priority, int)
        try:
            policy = Policy(name, pattern, apply_to, priority, checked)
        except ValueError as invalid:
            text = f"pattern should be regular expression but is invalid: {invalid}"
            errors.append(Reason(text, text))
    if policy is None:
        text = VALIDATION_FAILED + "\n".join([error.text for error in errors])
        raise ManagementError(BAD_ARGUMENT, text, "\n".join([error.plain_text for error in errors]))
    setting, reason = first_unsupported_feature(broker.cluster, checked)
    if reason:
        raise ManagementError(REFUSED, f"{setting}: {reason}")
    return policy_changes.set_policy(broker, found, policy, operator)


def _check_exists(policies: Policies, name: str) -> None:
    if name not in policies.by_name:
        raise ManagementError(NOT_FOUND, "Parameter does not exist")


def _policy_row(vhost: VirtualHost, policy: Policy) -> dict[str, object]:
    return {
        "vhost": vhost.name,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": dict(policy.definition),
        "priority": policy.priority,
    }


def _effective_policy_fields(
    policy: Policy | None, operator_policy: Policy | None
) -> dict[str, object]:
    return {
        "policy": "" if policy is None else policy.name,
        "operator_policy": "" if operator_policy is None else operator_policy.name,
        "effective_policy_definition": dict(effective_definition(policy, operator_policy)),
    }
