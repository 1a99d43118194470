"""Derives the policy of a queue, which RabbitMQ 3.13 reports only as part of its statistics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import final

from amqbroker.cli.migration.queues import Item, QueueKey, key_of
from amqbroker.queues.rules.policies import ALL, Policies, Policy, effective_definition
from amqbroker.queues.types import type_named


def read_policy(item: Item) -> Policy:
    """Convert a policy's definition. Raises ValueError if amqbroker cannot use its pattern."""
    return Policy(
        str(item.get("name")),
        str(item.get("pattern")),
        str(item.get("apply-to", ALL)),
        int(item.get("priority", 0)),
        dict(item.get("definition", {})),
    )


@final
class PolicyTable:
    """The policies and operator policies of all virtual hosts."""

    def __init__(self, policies: list[Item], operator_policies: list[Item]) -> None:
        self._policies = _by_vhost(policies)
        self._operator_policies = _by_vhost(operator_policies)

    def definition_for(self, queue: Item) -> Mapping[str, object]:
        """Return the effective definition for a row of RabbitMQ's list of queues."""
        (vhost, name), kind = key_of(queue), type_named(queue.get("type"))
        policies = self._policies[vhost]
        # RabbitMQ names the policy of most queues, which settles a tie between priorities.
        policy = policies.by_name.get(queue.get("policy", "")) or policies.for_queue(name, kind)
        return effective_definition(policy, self._operator_policies[vhost].for_queue(name, kind))

    def exchange_definition(self, key: QueueKey) -> Mapping[str, object]:
        """Return the definition of an exchange's policy."""
        return effective_definition(self._policies[key.vhost].for_exchange(key.name), None)


def _by_vhost(items: list[Item]) -> defaultdict[str, Policies]:
    found: defaultdict[str, Policies] = defaultdict(Policies)
    for item in items:
        # safety.py refuses a migration with such a policy.
        with suppress(ValueError):
            found[key_of(item).vhost].put(read_policy(item))
    return found
