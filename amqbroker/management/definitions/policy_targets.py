"""Gives a policy of RabbitMQ the same targets in amqbroker.

In both brokers, a queue passes over a policy with a key that its type lacks, but the types have
different keys. `{"delivery-limit": 5, "max-length": 3}` limits only quorum queues in RabbitMQ. Here
it would also truncate classic queues, and hide their policy. So its `apply-to` is narrowed.

The CLI uses this module, so it must not import the broker.
"""

from typing import Any, Final

from amqbroker.queue_options import CLASSIC, POLICY_KEYS, QUORUM, STREAM, Origin
from amqbroker.queues.rules.policies import (
    ALL,
    CLASSIC_QUEUES,
    EXCHANGES,
    QUEUES,
    QUORUM_QUEUES,
    STREAMS,
)
from amqbroker.rabbitmq_versions import UNSUPPORTED_POLICY_KEYS, Version, is_listed

type Item = dict[str, Any]

OPERATOR_POLICY: Final = "operator_policy"
TYPE_OF_TARGET: Final = {CLASSIC_QUEUES: CLASSIC, QUORUM_QUEUES: QUORUM, STREAMS: STREAM}
# Leaves room for a suffix in a short string.
_NAME_BYTES_MAX: Final = 230


def rabbitmq_targets(policy: Item, version: Version) -> list[str]:
    """Return the `apply-to` of each queue type to which RabbitMQ applies a policy."""
    keys = policy["definition"].items()
    return [
        target
        for target, kind in _meant_types(policy).items()
        if not any(is_listed(UNSUPPORTED_POLICY_KEYS[kind], version, *each) for each in keys)
    ]


def own_targets(policy: Item) -> list[str]:
    """Return the `apply-to` of each queue type to which amqbroker applies a policy."""
    options = [POLICY_KEYS[key] for key in policy["definition"] if key in POLICY_KEYS]
    return [
        target
        for target, kind in _meant_types(policy).items()
        if all(kind in each.policy_types for each in options)
    ]


def as_in_rabbitmq(policy: Item, version: Version) -> list[Item]:
    """Return a policy of RabbitMQ, narrowed if it would reach more queues here."""
    definition = policy.get("definition")
    # RabbitMQ refuses a policy with one of amqbroker's keys, so that was written for amqbroker.
    if not isinstance(definition, dict) or any(
        key in POLICY_KEYS and POLICY_KEYS[key].origin == Origin.AMQBROKER for key in definition
    ):
        return [policy]
    targets = rabbitmq_targets(policy, version)
    return [policy] if set(own_targets(policy)) <= set(targets) else narrowed(policy, targets)


def narrowed(policy: Item, targets: list[str]) -> list[Item]:
    """Return one policy for each of these queue types, and for exchanges if it applies to them.

    The first keeps the name, and the others get a suffix, as in `limits (exchanges)`.
    """
    if policy.get("apply-to", ALL) == ALL:
        targets = [*targets, EXCHANGES]
    name = str(policy.get("name"))
    return [
        policy | {"name": copy_name(name, target) if index else name, "apply-to": target}
        for index, target in enumerate(targets)
    ]


def copy_name(name: str, target: str) -> str:
    return f"{_shortened(name)} ({target})"


def stem_of(name: str) -> str:
    """Return the name that all parts of a narrowed policy have in common."""
    for target in (*TYPE_OF_TARGET, EXCHANGES):
        name = name.removesuffix(f" ({target})")
    return _shortened(name)


def _shortened(name: str) -> str:
    return name.encode(errors="replace")[:_NAME_BYTES_MAX].decode(errors="ignore")


def policy_of(parameter: Item) -> Item:
    """Return the operator policy that a parameter holds."""
    return {**parameter["value"], "name": parameter["name"]}


def parameter_of(parameter: Item, policy: Item) -> Item:
    """Return a copy of a parameter that holds another operator policy."""
    value = {key: item for key, item in policy.items() if key != "name"}
    return parameter | {"name": policy["name"], "value": value}


def _meant_types(policy: Item) -> dict[str, str]:
    apply_to = policy.get("apply-to", ALL)
    return {x: kind for x, kind in TYPE_OF_TARGET.items() if apply_to in (ALL, QUEUES, x)}
