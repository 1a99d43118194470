"""Adapts exported definitions to a version of RabbitMQ, which rejects settings that it lacks.

The CLI uses this module, so it must not import the broker.

rabbitmq_versions.py has the differences between the versions.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, final

from amqbroker.config.hashes import DEFAULT_ALGORITHM, is_argon2, is_pbkdf2, stored_hash
from amqbroker.management.definitions.policy_targets import (
    OPERATOR_POLICY,
    TYPE_OF_TARGET,
    narrowed,
    own_targets,
    parameter_of,
    policy_of,
    rabbitmq_targets,
)
from amqbroker.queue_options import CLASSIC, POLICY_KEYS, Origin
from amqbroker.queues.rules.policies import QUEUES
from amqbroker.rabbitmq_versions import (
    HAS_MODULUS_HASH,
    HAS_TYPED_POLICIES,
    PROTECTS_VHOSTS,
    READS_PBKDF2,
    REJECTED_ARGUMENTS,
    REJECTED_KEYS,
    REJECTED_OPERATOR_KEYS,
    Span,
    Version,
    is_listed,
)
from amqbroker.releases import PROTECTION_FIELD, PUBLISH_LIMITS

type Item = dict[str, Any]

# The keys of policies, limits and parameters that no supported version accepts.
_UNKNOWN_KEYS: Final = (
    *(key for key, option in POLICY_KEYS.items() if option.origin == Origin.AMQBROKER),
    *PUBLISH_LIMITS,
    *("ha-policy", "src-resume-offset", "src-resume-checksum", "src-rest-after"),
    *("src-yield", "src-skip-mark", "dest-mark", "dest-via-exchange", "queue-suffix"),
)
# The plugin that provides each exchange type and parameter component.
_PLUGINS: Final = {
    "x-consistent-hash": "rabbitmq_consistent_hash_exchange",
    "x-delayed-message": "rabbitmq_delayed_message_exchange",
    "x-modulus-hash": "rabbitmq_sharding",
    "x-federation-upstream": "rabbitmq_federation",
    "federation-upstream": "rabbitmq_federation",
    "federation-upstream-set": "rabbitmq_federation",
    "shovel": "rabbitmq_shovel",
}


def has_unreadable_hash(user: Item, version: Version) -> bool:
    """Return whether an exported user has a hash with which this RabbitMQ admits nobody."""
    stored = stored_hash(str(user.get("password_hash")))
    return is_argon2(stored) or (is_pbkdf2(stored) and not READS_PBKDF2.has(version))


@final
class Rollback:
    """A copy of exported definitions that a version of RabbitMQ accepts.

    `omissions` describes everything that `document` lacks, one line for each entry.
    """

    def __init__(self, exported: Item, version: Version) -> None:
        self._version = version
        self.omissions: list[str] = []
        adapters: dict[str, Callable[[Item], list[Item]]] = {
            "vhosts": self._adapt_vhost,
            "users": self._adapt_user,
            "parameters": self._adapt_parameter,
            "policies": self._adapt_policy,
            "queues": self._adapt_queue,
        }
        self.document = dict(exported)
        for section, adapt in adapters.items():
            if section in exported:
                self.document[section] = [
                    each for item in exported[section] for each in adapt(item)
                ]

    def required_plugins(self) -> list[str]:
        """Return the plugins that RabbitMQ needs in order to import the document."""
        features = _PLUGINS.keys() & set(self._features())
        if HAS_MODULUS_HASH.has(self._version):
            features.discard("x-modulus-hash")
        return sorted({_PLUGINS[name] for name in features})

    def schedule_warnings(self) -> list[str]:
        """Return a warning for each queue whose messages RabbitMQ would deliver early."""
        return [
            f"RabbitMQ ignores x-schedule-header of {_describe('queue', queue)}, and delivers its "
            "scheduled messages at once"
            for queue in self.document["queues"]
            if "x-schedule-header" in queue["arguments"]
        ]

    def _features(self) -> Iterator[str]:
        yield from (exchange["type"] for exchange in self.document["exchanges"])
        yield from (parameter["component"] for parameter in self.document["parameters"])
        for policy in self.document["policies"]:
            yield from policy["definition"]

    def _adapt_vhost(self, vhost: Item) -> list[Item]:
        metadata = dict(vhost.get("metadata", {}))
        if PROTECTS_VHOSTS.has(self._version) or not metadata.pop(PROTECTION_FIELD, False):
            return [vhost]
        self.omissions.append(f"{PROTECTION_FIELD} of {_describe('vhost', vhost)}")
        return [{**vhost, "metadata": metadata}]

    def _adapt_user(self, user: Item) -> list[Item]:
        if has_unreadable_hash(user, self._version):
            # An algorithm that RabbitMQ lacks can fail the whole import.
            user = user | {"hashing_algorithm": DEFAULT_ALGORITHM}
        return [{**user, "limits": self._accepted(f"user '{user['name']}'", user["limits"])}]

    def _adapt_policy(self, policy: Item) -> list[Item]:
        return self._accepted_policies(_describe("policy", policy), policy, REJECTED_KEYS)

    def _adapt_parameter(self, parameter: Item) -> list[Item]:
        resource, value = _describe(parameter["component"], parameter), parameter["value"]
        if not isinstance(value, dict):
            return [parameter]
        if parameter["component"] == OPERATOR_POLICY:
            tables = REJECTED_KEYS, REJECTED_OPERATOR_KEYS
            found = self._accepted_policies(resource, policy_of(parameter), *tables)
            return [parameter_of(parameter, each) for each in found]
        if "dest-keep-address" in value:
            # Without this key the shovel would change routing keys, so it is not kept at all.
            self.omissions.append(f"{resource}, which has dest-keep-address")
            return []
        value = self._accepted(resource, value, REJECTED_KEYS)
        return [{**parameter, "value": value}] if value else []

    def _adapt_queue(self, queue: Item) -> list[Item]:
        arguments = queue["arguments"]
        kind = arguments.get("x-queue-type", queue.get("type", CLASSIC))
        table = REJECTED_ARGUMENTS[kind]
        rejected = [
            key
            for key, value in arguments.items()
            if key.startswith("x-") and is_listed(table, self._version, key[2:], value)
        ]
        resource = _describe(f"{kind} queue", queue)
        return [{**queue, "arguments": self._without(resource, arguments, rejected)}]

    def _accepted_policies(
        self, resource: str, original: Item, *tables: Mapping[str, Span]
    ) -> list[Item]:
        """Return a policy without the rejected keys, or nothing if it cannot be expressed."""
        definition = self._accepted(resource, original["definition"], *tables)
        if not definition:
            self.omissions.append(f"{resource}, which has no other keys")
            return []
        policy = {**original, "definition": definition}
        found = [policy]
        # An omitted key, such as ha-mode, may have kept the policy's limits from other queues.
        gained = set(own_targets(policy)) - set(own_targets(original))
        if gained and any(POLICY_KEYS[x].affects_retention for x in definition if x in POLICY_KEYS):
            found = narrowed(policy, own_targets(original))
        return [each for part in found for each in self._with_known_target(resource, part)]

    def _with_known_target(self, resource: str, policy: Item) -> list[Item]:
        target = policy.get("apply-to")
        if target not in TYPE_OF_TARGET or HAS_TYPED_POLICIES.has(self._version):
            return [policy]
        # The keys may confine it to the same type.
        wider = {**policy, "apply-to": QUEUES}
        if rabbitmq_targets(wider, self._version) == [target]:
            return [wider]
        self.omissions.append(f"{resource}, which applies only to {target}")
        return []

    def _accepted(self, resource: str, settings: Item, *tables: Mapping[str, Span]) -> Item:
        rejected = [
            key
            for key, value in settings.items()
            if key in _UNKNOWN_KEYS or any(is_listed(x, self._version, key, value) for x in tables)
        ]
        return self._without(resource, settings, rejected)

    def _without(self, resource: str, settings: Item, keys: list[str]) -> Item:
        if keys:
            self.omissions.append(f"{', '.join(keys)} of {resource}")
        return {key: value for key, value in settings.items() if key not in keys}


def _describe(noun: str, item: Item) -> str:
    place = f" in vhost '{item['vhost']}'" if "vhost" in item else ""
    return f"{noun} '{item['name']}'{place}"
