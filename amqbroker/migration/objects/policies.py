"""Derives the policy of a queue or an exchange, and finds ties between policies.

RabbitMQ 3.13 reports a queue's effective policy only as part of its statistics.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, final

from amqbroker.management.definitions.policy_targets import (
    OPERATOR_POLICY,
    as_in_rabbitmq,
    parameter_of,
    policy_of,
)
from amqbroker.migration.objects.queues import Item, QueueKey, key_of
from amqbroker.queues.rules.policies import ALL, Policies, Policy, effective_definition
from amqbroker.queues.types import type_named
from amqbroker.rabbitmq_versions import Version

POLICY: Final = "policy"
# The starts of the keys that affect an exchange, and of those that only say how a queue is stored.
_EXCHANGE_KEYS: Final = ("alternate-exchange", "federation-")
_STORAGE_KEYS: Final = ("ha-", "queue-")


def read_policy(item: Item) -> Policy:
    """Convert a policy's definition. Raises ValueError if amqbroker cannot use its pattern."""
    return Policy(
        str(item.get("name")),
        str(item.get("pattern")),
        str(item.get("apply-to", ALL)),
        int(item.get("priority", 0)),
        dict(item.get("definition", {})),
    )


def operator_policies_in(definitions: Item) -> list[Item]:
    """Return the operator policies among the parameters, in the form of policies."""
    return [
        item | policy_of(item) for item in definitions.get("parameters", []) if _is_operators(item)
    ]


def with_rabbitmq_targets(definitions: Item, version: Version) -> Item:
    """Narrow the policies that would reach more queues in amqbroker than they do in RabbitMQ."""
    parameters: list[Item] = []
    for item in definitions.get("parameters", []):
        if _is_operators(item):
            parameters += [parameter_of(item, x) for x in as_in_rabbitmq(policy_of(item), version)]
        else:
            parameters.append(item)
    policies = [
        x for item in definitions.get("policies", []) for x in as_in_rabbitmq(item, version)
    ]
    return definitions | {"policies": policies, "parameters": parameters}


def _is_operators(parameter: Item) -> bool:
    return parameter.get("component") == OPERATOR_POLICY and isinstance(
        parameter.get("value"), dict
    )


@final
class PolicyTable:
    """The policies and operator policies of all virtual hosts."""

    def __init__(self, policies: list[Item], operator_policies: list[Item]) -> None:
        self._policies = _by_vhost(policies)
        self._operator_policies = _by_vhost(operator_policies)

    @staticmethod
    def of(*documents: Item) -> PolicyTable:
        """Return the policies after importing definitions documents in this order."""
        return PolicyTable(
            [item for each in documents for item in each.get("policies", [])],
            [item for each in documents for item in operator_policies_in(each)],
        )

    def definition_for(self, queue: Item) -> Mapping[str, object]:
        """Return the effective definition for a row of RabbitMQ's list of queues."""
        # Some exports state the type only in the arguments.
        stated = queue.get("type") or (queue.get("arguments") or {}).get("x-queue-type")
        (vhost, name), kind = key_of(queue), type_named(stated)
        policies = self._policies[vhost]
        # RabbitMQ names the policy of most queues, which settles a tie between priorities.
        policy = policies.by_name.get(queue.get("policy", "")) or policies.for_queue(name, kind)
        return effective_definition(policy, self._operator_policies[vhost].for_queue(name, kind))

    def exchange_definition(self, key: QueueKey) -> Mapping[str, object]:
        """Return the definition of an exchange's policy."""
        return effective_definition(self._policies[key.vhost].for_exchange(key.name), None)

    def ties(self, key: QueueKey, queue_type: str | None, row: Item) -> Iterator[tuple[str, str]]:
        """Yield amqbroker's policy, and one with another effect that RabbitMQ may apply instead.

        `queue_type` is None for an exchange. `row` is the object in RabbitMQ's listing, if any.
        """
        for field, table in ((POLICY, self._policies), (OPERATOR_POLICY, self._operator_policies)):
            found = [each for each in table[key.vhost].ranked() if _matches(each, key, queue_type)]
            tied = [each for each in found if each.priority == found[0].priority]
            for other in [each for each in tied if each.name == row.get(field)] or tied:
                if _effect(other, queue_type) != _effect(tied[0], queue_type):
                    yield tied[0].name, other.name


def _matches(policy: Policy, key: QueueKey, queue_type: str | None) -> bool:
    if queue_type is None:
        return policy.matches_exchange(key.name)
    return policy.matches_queue(key.name, type_named(queue_type))


def _effect(policy: Policy, queue_type: str | None) -> Item:
    items = policy.definition.items()
    if queue_type is None:
        return {key: value for key, value in items if key.startswith(_EXCHANGE_KEYS)}
    ignored = (*_STORAGE_KEYS, "alternate-exchange")
    return {key: value for key, value in items if not key.startswith(ignored)}


def _by_vhost(items: list[Item]) -> defaultdict[str, Policies]:
    found: defaultdict[str, Policies] = defaultdict(Policies)
    for item in items:
        # safety.py refuses a migration with such a policy.
        with suppress(ValueError):
            found[key_of(item).vhost].put(read_policy(item))
    return found
