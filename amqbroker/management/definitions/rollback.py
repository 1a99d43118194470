"""Adapts exported definitions to a version of RabbitMQ, which rejects settings that it lacks.

The CLI uses this module, so it must not import the broker.

Source: imports into RabbitMQ 3.13.7 and 4.2.5, which interop/migration/rollback.py repeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, final

from amqbroker.queue_options import AMQBROKER, CLASSIC, POLICY_KEYS
from amqbroker.releases import PUBLISH_LIMITS

# A major and a minor version number of RabbitMQ.
Version = tuple[int, int]
Item = dict[str, Any]

OLDEST_VERSION: Final[Version] = (3, 13)

# The first version of RabbitMQ that accepts each key. Keys that are not listed need no newer
# version than OLDEST_VERSION.
_FIRST_VERSION_BY_KEY: Final[dict[str, Version]] = {
    **dict.fromkeys(("src-predeclared", "dest-predeclared"), (4, 0)),
    **dict.fromkeys(("internal", "internal_owner"), (4, 1)),
    **dict.fromkeys(("delayed-retry-type", "delayed-retry-min", "delayed-retry-max"), (4, 3)),
    **dict.fromkeys(("consumer-disconnected-timeout", "src-consumer-name"), (4, 3)),
}
# The keys of policies, limits and parameters that no supported version accepts.
_UNKNOWN_KEYS: Final = (
    *(key for key, option in POLICY_KEYS.items() if option.origin == AMQBROKER),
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


@final
class Rollback:
    """A copy of exported definitions that a version of RabbitMQ accepts.

    `omissions` describes everything that `document` lacks, one line for each entry.
    """

    def __init__(self, exported: Item, version: Version) -> None:
        self._version = version
        self.omissions: list[str] = []
        adapters: dict[str, Callable[[Item], Item | None]] = {
            "users": self._adapt_user,
            "parameters": self._adapt_parameter,
            "policies": self._adapt_policy,
            "queues": self._adapt_queue,
        }
        self.document = dict(exported)
        for section, adapt in adapters.items():
            if section in exported:
                self.document[section] = [item for item in map(adapt, exported[section]) if item]

    def required_plugins(self) -> list[str]:
        """Return the plugins that RabbitMQ needs in order to import the document."""
        return sorted({_PLUGINS[name] for name in self._features() if name in _PLUGINS})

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

    def _adapt_user(self, user: Item) -> Item:
        return {**user, "limits": self._accepted(f"user '{user['name']}'", user["limits"])}

    def _adapt_policy(self, policy: Item) -> Item | None:
        return self._with_accepted_definition(_describe("policy", policy), policy)

    def _adapt_parameter(self, parameter: Item) -> Item | None:
        resource, value = _describe(parameter["component"], parameter), parameter["value"]
        if not isinstance(value, dict):
            return parameter
        if parameter["component"] == "operator_policy":
            value = self._with_accepted_definition(resource, value)
        elif "dest-keep-address" in value:
            # Without this key the shovel would change routing keys, so it is not kept at all.
            self.omissions.append(f"{resource}, which has dest-keep-address")
            return None
        else:
            value = self._accepted(resource, value)
        return {**parameter, "value": value} if value else None

    def _adapt_queue(self, queue: Item) -> Item:
        """Remove the one argument that RabbitMQ rejects. It ignores arguments that it lacks."""
        arguments = dict(queue["arguments"])
        is_classic = arguments.get("x-queue-type", queue.get("type")) == CLASSIC
        if is_classic and arguments.pop("x-delivery-limit", None) is not None:
            self.omissions.append(f"x-delivery-limit of {_describe('classic queue', queue)}")
        return {**queue, "arguments": arguments}

    def _with_accepted_definition(self, resource: str, policy: Item) -> Item | None:
        """Return a policy without the rejected keys, or None if no key remains."""
        definition = self._accepted(resource, policy["definition"])
        if definition:
            return {**policy, "definition": definition}
        self.omissions.append(f"{resource}, which has no other keys")
        return None

    def _accepted(self, resource: str, settings: Item) -> Item:
        rejected = [key for key, value in settings.items() if self._is_rejected(key, value)]
        if rejected:
            self.omissions.append(f"{', '.join(rejected)} of {resource}")
        return {key: value for key, value in settings.items() if key not in rejected}

    def _is_rejected(self, key: str, value: object) -> bool:
        if key in _UNKNOWN_KEYS:
            return True
        if key.startswith("ha-"):
            return self._version >= (4, 0)
        if (key, value) == ("delivery-limit", -1):
            return self._version < (4, 0)
        if key.endswith("-protocol") and value == "local":
            return self._version < (4, 2)
        return self._version < _FIRST_VERSION_BY_KEY.get(key, OLDEST_VERSION)


def _describe(noun: str, item: Item) -> str:
    place = f" in vhost '{item['vhost']}'" if "vhost" in item else ""
    return f"{noun} '{item['name']}'{place}"
