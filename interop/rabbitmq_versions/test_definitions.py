"""The tables of amqbroker/rabbitmq_versions.py agree with the servers."""

import json
import re

from amqbroker import queue_options as options
from amqbroker.management.definitions.policy_targets import TYPE_OF_TARGET, rabbitmq_targets
from amqbroker.management.definitions.rollback import Rollback
from amqbroker.queues.rules.arguments import RATE_OF_BURST
from amqbroker.rabbitmq_versions import parse_version
from interop.links.sites import check

VHOST = "rollback"
#: Valid values that cannot be derived from the table of options.
VALUES = {"max-age": "1D", "ha-mode": "exactly", "delivery-limit": -1}
RATE = "1/s"
#: The keys that some keys require.
COMPANIONS = {"ha-": {"ha-mode": "exactly", "ha-params": 1}}


def test_each_export_of_rabbitmq_can_be_applied(amqbroker, rabbitmq, theirs, tmp_path):
    vhost, queue = theirs.vhost, {"durable": True, "arguments": {"x-queue-type": "quorum"}}
    limited = {"pattern": "^q", "definition": {"max-length": 5}}
    for path, body in {
        f"queues/{vhost}/q": queue,
        f"exchanges/{vhost}/x": {"type": "topic"},
        f"policies/{vhost}/p": limited,
        f"operator-policies/{vhost}/o": limited,
        f"vhost-limits/{vhost}/max-queues": {"value": 50},
        f"parameters/federation-upstream/{vhost}/u": {"value": {"uri": theirs.uri}},
    }.items():
        check(rabbitmq.api.ask("PUT", path, body))
    check(rabbitmq.api.ask("POST", f"bindings/{vhost}/e/x/q/q", {"routing_key": "#"}))
    file = tmp_path / "export.json"
    exports = {"apply": check(rabbitmq.api.ask("GET", "definitions"))}
    exports[f"apply/{vhost}"] = check(rabbitmq.api.ask("GET", f"definitions/{vhost}"))
    # `rabbitmqctl export_definitions` has other fields than the HTTP API.
    encoded = "rabbit_json:encode(rabbit_definitions:all_definitions())"
    rabbitmq.process.call(f'file:write_file("{file}", {encoded})')
    exports["apply?prune=."] = json.loads(file.read_text())
    for path, export in exports.items():
        check(amqbroker.api.ask("POST", path, export))
    assert check(amqbroker.api.ask("GET", f"queues/{vhost}/q"))["type"] == "quorum"


def test_rabbitmq_accepts_all_that_a_rollback_keeps(version, amqbroker, rabbitmq, tmp_path):
    use_extensions(amqbroker)
    file = tmp_path / "rollback.json"
    amqbroker.process.control("export_definitions", "--for-rabbitmq", version, str(file))
    document = json.loads(file.read_text())
    if version == "4.3":
        # The proxies add refusals, but not the keys that are new in that version.
        older = Rollback(document, (4, 2)).document
        document |= {section: older[section] for section in ("policies", "parameters")}
    rabbitmq.api.put(f"vhosts/{VHOST}", {})
    rabbitmq.api.put(
        f"permissions/{VHOST}/guest", dict.fromkeys(("configure", "write", "read"), ".*")
    )
    refusals = [
        (item["name"], answer.document)
        for section in ("policies", "parameters", "queues")
        for item in document[section]
        if (answer := rabbitmq.api.ask("POST", "definitions", {section: [item]})).status >= 400
    ]
    queues = check(rabbitmq.api.ask("GET", f"queues/{VHOST}?disable_stats=true"))
    rabbitmq.api.ask("DELETE", f"vhosts/{VHOST}")
    assert not refusals, "\n".join(map(str, refusals))
    assert {each["name"] for each in document["queues"]} <= {each["name"] for each in queues}


def test_a_rollback_omits_no_policy_key_that_rabbitmq_accepts(version, theirs):
    accepted = []
    for component, keys in (
        ("policy", options.POLICY_KEYS),
        ("operator_policy", options.OPERATOR_POLICY_KEYS),
    ):
        for key in keys:
            item = {"vhost": theirs.vhost, "name": "p"}
            document = {"policies": [item | policy_with(key)]}
            if component != "policy":
                document = {
                    "parameters": [item | {"component": component, "value": policy_with(key)}]
                }
            is_omitted = Rollback(document, parse_version(version)).omissions
            if is_omitted and theirs.api("POST", "definitions", document).status < 300:
                accepted.append((component, key))
    assert not accepted


def test_queue_types_pass_over_the_listed_policy_keys(version, rabbitmq):
    for target, kind in TYPE_OF_TARGET.items():
        term = f"maps:get(unsupported_policies, rabbit_{kind}_queue:capabilities())"
        printed = rabbitmq.process.call(f"[binary_to_atom(Key) || Key <- {term}]")
        listed = set(re.findall(r"[a-z-]+", printed))
        expected = {
            key
            for key in options.POLICY_KEYS
            if target not in rabbitmq_targets({"definition": {key: 1}}, parse_version(version))
        }
        # A version need not list a key that it lacks.
        unknown = {"target-group-size"} if parse_version(version) < (3, 12) else set()
        assert listed & set(options.POLICY_KEYS) == expected - unknown, kind


def policy_with(key):
    definition = {key: value_of(options.OPTIONS[key])}
    for prefix, companions in COMPANIONS.items():
        definition |= companions if key.startswith(prefix) else {}
    if key in RATE_OF_BURST:
        definition[RATE_OF_BURST[key]] = RATE
    return {"pattern": "^none$", "apply-to": "queues", "priority": 0, "definition": definition}


def use_extensions(ours):
    """Use every policy key and queue argument, and the other settings that RabbitMQ may lack."""
    put = ours.api.put
    put(f"vhosts/{VHOST}", {})
    for path, keys in (
        ("policies", options.POLICY_KEYS),
        ("operator-policies", options.OPERATOR_POLICY_KEYS),
    ):
        for key in keys:
            put(f"{path}/{VHOST}/{key}", policy_with(key))
    for target in TYPE_OF_TARGET:
        put(f"policies/{VHOST}/{target}", policy_with("max-length-bytes") | {"apply-to": target})
    put(f"vhost-limits/{VHOST}/max-publish-rate", {"value": 1000})
    for key, option in options.ARGUMENTS.items():
        value = (
            3_600_000
            if key == "x-expires"
            else 3
            if key == "x-delivery-limit"
            else value_of(option)
        )
        for kind in option.argument_types if option.origin == options.Origin.RABBITMQ else ():
            queue = {"durable": True, "arguments": {key: value, "x-queue-type": kind}}
            # Some arguments need another one.
            ours.api.ask("PUT", f"queues/{VHOST}/{kind}.{key}", queue)
    uri = f"amqp:///{VHOST}"
    shovel = {"src-uri": uri, "src-queue": "a", "dest-uri": uri, "dest-queue": "b"}
    for key, value in {
        "dest-keep-address": True,
        "src-predeclared": True,
        "src-consumer-name": "c",
        "src-protocol": "local",
    }.items():
        put(f"parameters/shovel/{VHOST}/{key}", {"value": {**shovel, key: value}})


def value_of(option):
    values = option.values
    if option.name in VALUES:
        return VALUES[option.name]
    if values is options.RATE:
        return RATE
    if values.kind == options.ValueKind.CHOICE:
        return values.choices[0]
    if values.kind == options.ValueKind.INTEGER:
        return max(values.minimum or 0, 1)
    return True if values.kind == options.ValueKind.BOOLEAN else "name"
