"""`GET /api/queue-options` describes every queue argument and policy key."""

from amqbroker.queue_options import OPTIONS


def test_a_management_user_can_list_every_queue_option(api):
    found = {item["name"]: item for item in api.as_user("management").get("queue-options")}
    assert found.keys() == OPTIONS.keys()
    assert "milliseconds" in found["message-ttl"].pop("help")
    assert found["message-ttl"] == {
        "name": "message-ttl",
        "argument": "x-message-ttl",
        "policy_key": "message-ttl",
        "label": "Message TTL",
        "section": "Limits",
        "type": "integer",
        "choices": [],
        "accepts_list": False,
        "minimum": 0,
        "maximum": 315_360_000_000,
        "unit": "milliseconds",
        "queue_types": ["classic", "quorum"],
        "policy_queue_types": ["classic", "quorum"],
        "applies_to": "queues",
        "operator": True,
        "changeable": True,
        "effect": "always",
        "origin": "rabbitmq",
    }
    priority, alternate = found["max-priority"], found["alternate-exchange"]
    assert (priority["policy_key"], priority["changeable"]) == (None, False)
    assert (alternate["argument"], alternate["applies_to"]) == (None, "exchanges")
    assert found["ha-mode"]["choices"] == ["all", "exactly", "nodes"]
