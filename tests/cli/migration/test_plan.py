"""Which definitions and queues a migration includes, and what it warns about."""

import pytest

from amqbroker.cli.migration.plan import Plan, select_definitions
from amqbroker.cli.migration.source import QueueKey, SourceQueue

KEY = QueueKey("/", "q")
FIVE = SourceQueue(ready=5, messages=5)


def plan(queue=FIVE, arguments=None, *, read=".*", policy=None, here=None, force=False, **sections):
    """Return the plan for one queue. `here` is its length in the target, if it exists there."""
    settings = {"arguments": arguments or {}, "effective_policy_definition": policy or {}}
    definitions = {
        "users": [{"name": "admin"}],
        "permissions": [] if read is None else [{"user": "admin", "vhost": "/", "read": read}],
        "queues": [{**KEY._asdict(), "arguments": arguments}],
        "exchanges": [],
        "parameters": [],
    }
    target = {**settings, "messages": here, "message_bytes": 10 * (here or 0)}
    return Plan(
        definitions=definitions | sections,
        source_queues={KEY: queue},
        source_statistics={KEY: {**settings, "message_bytes": 50}},
        target_queues={} if here is None else {KEY: target},
        user="admin",
        force=force,
    )


@pytest.mark.parametrize(
    ("options", "reason", "is_forcible"),
    [
        ({"queue": SourceQueue(is_exclusive=True)}, "exclusive", False),
        ({"queue": SourceQueue(is_auto_delete=True)}, "auto-delete", False),
        ({"queue": SourceQueue(type="rabbit_mqtt_qos0_queue")}, "cannot be imported", False),
        ({"read": "^other$"}, "no permission", False),
        ({"read": ""}, "no permission", False),
        ({"read": None}, "no permission", False),
        ({"arguments": {"x-expires": 1000}}, "would expire", True),
        ({"policy": {"expires": 1000}}, "would expire", True),
        ({"arguments": {"x-max-length": 6}, "here": 2}, "length limit", True),
        ({"policy": {"max-length-bytes": 60}, "here": 2}, "length limit", True),
    ],
)
def test_queues_that_are_not_moved(options, reason, is_forcible):
    assert reason in plan(**options).obstacle(KEY)
    assert (plan(**options, force=True).obstacle(KEY) == "") == is_forcible


@pytest.mark.parametrize(
    "options",
    [
        # A resumed migration finds part of a full queue in each broker.
        {"arguments": {"x-max-length": 7}, "here": 2},
        {"arguments": {"x-max-length": 1, "x-overflow": "reject-publish"}, "here": 1},
        {"users": [], "read": None},
        {"read": r"\p{L}"},
    ],
    ids=["within the limit", "rejects instead of dropping", "external user", "PCRE only"],
)
def test_queues_that_are_moved(options):
    assert plan(**options).obstacle(KEY) == ""


def test_warnings():
    assert plan().warnings() == []
    assert plan(SourceQueue(is_exclusive=True)).warnings() == []
    assert plan(policy={"message-ttl": 0}).warnings() == [f"the message TTL starts again in {KEY}"]
    [stream] = plan(SourceQueue("stream", ready=None, messages=None)).warnings()
    assert "offsets and ages change" in stream
    named = {"vhost": "/", "name": "n"}
    delayed, shovel = plan(
        exchanges=[{**named, "type": "x-delayed-message"}],
        parameters=[{**named, "component": "shovel"}],
    ).warnings()
    assert "delayed exchange 'n'" in delayed
    assert "shovel 'n' in vhost '/' is imported paused" in shovel


def test_one_virtual_host_brings_only_its_users():
    document = {
        "rabbit_version": "4.2.5",
        "vhosts": [{"name": "a"}, {"name": "b"}],
        "users": [{"name": "ann"}, {"name": "bob"}],
        "permissions": [{"user": "ann", "vhost": "a"}, {"user": "bob", "vhost": "b"}],
        "global_parameters": [{"name": "cluster_name"}],
    }
    assert select_definitions(document, "") == document
    assert select_definitions(document, "a") == {
        "rabbit_version": "4.2.5",
        "vhosts": [{"name": "a"}],
        "users": [{"name": "ann"}],
        "permissions": [{"user": "ann", "vhost": "a"}],
        "global_parameters": [],
    }
