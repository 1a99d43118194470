"""Checks that RabbitMQ imports `export_definitions --for-rabbitmq`, whatever amqbroker has."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from amqbroker import queue_options
from amqbroker import queue_options as options
from amqbroker.queues.rules.arguments import RATE_OF_BURST
from interop.links.servers import Server
from interop.links.sites import check
from tests.support.process import BrokerProcess

VHOST: Final = "rollback"
#: Valid values that cannot be derived from the table of options.
_VALUES: Final = {"max-age": "1D", "ha-mode": "exactly", "delivery-limit": -1}
_RATE: Final = "1/s"
#: The keys that some keys require.
_COMPANIONS: Final = {"ha-": {"ha-mode": "exactly", "ha-params": 1}}


def check_rollback(ours: Server[BrokerProcess], theirs: Server[Any], directory: Path) -> None:
    """Use every policy key and other extensions, and import the export into RabbitMQ."""
    _use_extensions(ours)
    file = directory / "rollback.json"
    version = check(theirs.api.ask("GET", "overview"))["rabbitmq_version"]
    ours.process.control("export_definitions", str(file))
    assert theirs.api.ask("POST", "definitions", json.loads(file.read_text())).status >= 400
    ours.process.control("export_definitions", "--for-rabbitmq", version, str(file))
    document = json.loads(file.read_text())
    # RabbitMQ cannot read the hash of a password that was set in amqbroker.
    document["users"] = [user | {"password": "guest"} for user in document["users"]]
    for user in document["users"]:
        del user["password_hash"]
    check(theirs.api.ask("POST", "definitions", document))
    assert check(theirs.api.ask("GET", f"policies/{VHOST}/max-length"))["definition"]
    assert check(theirs.api.ask("GET", f"queues/{VHOST}/limited"))["durable"]


def _use_extensions(ours: Server[BrokerProcess]) -> None:
    put = ours.api.put
    put(f"vhosts/{VHOST}", {})
    put(f"permissions/{VHOST}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    for path, keys in (
        ("policies", options.POLICY_KEYS),
        ("operator-policies", options.OPERATOR_POLICY_KEYS),
    ):
        for key, option in keys.items():
            definition = {key: _value_of(option)}
            for prefix, companions in _COMPANIONS.items():
                definition |= companions if key.startswith(prefix) else {}
            if key in RATE_OF_BURST:
                definition[RATE_OF_BURST[key]] = _RATE
            policy = {"pattern": "^none$", "apply-to": "queues", "definition": definition}
            put(f"{path}/{VHOST}/{key}", policy)
    put(f"vhost-limits/{VHOST}/max-publish-rate", {"value": 1000})
    put("user-limits/guest/max-publish-rate", {"value": 1000})
    put(f"queues/{VHOST}/limited", {"durable": True, "arguments": {"x-delivery-limit": 3}})
    uri = f"amqp:///{VHOST}"
    shovel = {"src-uri": uri, "src-queue": "a", "dest-uri": uri, "dest-queue": "b"}
    for key, value in {
        "dest-keep-address": True,
        "src-predeclared": True,
        "src-consumer-name": "c",
        "src-protocol": "local",
    }.items():
        put(f"parameters/shovel/{VHOST}/{key}", {"value": {**shovel, key: value}})


def _value_of(option: options.Option) -> object:
    values = option.values
    if option.name in _VALUES:
        return _VALUES[option.name]
    if values is queue_options.RATE:
        return _RATE
    if values.kind == queue_options.CHOICE:
        return values.choices[0]
    if values.kind == queue_options.INTEGER:
        return max(values.minimum or 0, 1)
    return True if values.kind == queue_options.BOOLEAN else "name"
