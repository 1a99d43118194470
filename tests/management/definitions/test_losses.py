"""Import warnings about queues whose message retention would differ."""

from amqbroker.queues.deduplication.cache import deduplication_of
from tests.management.imports import done, losses
from tests.support.node import MemoryNode

# Operator policies only set limits, so the dead-letter exchange is ignored.
LOSING = {"dead-letter-exchange": "d", "max-length": 9}


def operator_policy(
    name: str, pattern: str, definition: dict[str, object], priority: int = 0
) -> dict[str, object]:
    """An operator policy, as RabbitMQ exports it."""
    value = {"pattern": pattern, "definition": dict(definition), "priority": priority}
    return {"vhost": "/", "component": "operator_policy", "name": name, "value": value}


def test_queues_whose_retention_would_differ_are_reported() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("there", durable=True, arguments={"x-max-length": 5, "x-expires": 9000})
    ch.declare_queue("alike", durable=True, auto_delete=True)
    ch.declare_exchange("x", "fanout", durable=True)
    work = done(
        node,
        {
            "queues": [
                {"name": "there", "vhost": "/", "arguments": {"x-max-length": 3}},
                {"name": "alike", "vhost": "/"},
                {"name": "o", "vhost": "/"},
                {"name": "p", "vhost": "/"},
            ],
            "exchanges": [{"name": "x", "vhost": "/", "type": "topic"}],
            "parameters": [
                operator_policy("losing", "^[po]", LOSING),
                operator_policy("above", "^o", {"max-length": 9}, priority=1),
                operator_policy("later", "^later", LOSING),
            ],
        },
    )
    assert losses(work) == [
        "exchange 'x' in vhost '/': type remains fanout instead of topic",
        "queue 'there' in vhost '/': x-expires remains 9000 instead of unset; "
        "x-max-length remains 5 instead of 3",
        "queue 'p' in vhost '/': dead-letter-exchange of policy 'losing' has no effect",
        "future queues that policy 'later' in vhost '/' matches: "
        "dead-letter-exchange has no effect",
    ]
    assert node.queue("o").rules.max_length == 9


def test_an_existing_higher_priority_policy_limits_the_warning_to_future_queues() -> None:
    node = MemoryNode()
    node.channel().declare_queue("q", durable=True)
    own = operator_policy("own", "^q", {"max-length": 9}, priority=1)
    done(node, {"parameters": [own]})
    work = done(node, {"parameters": [operator_policy("losing", "^q", LOSING)]})
    assert losses(work) == [
        "future queues that policy 'losing' in vhost '/' matches: "
        "dead-letter-exchange has no effect"
    ]


def test_deduplication_plugin_queues_get_a_retention_warning() -> None:
    """An export from amqbroker gets no such warning."""
    queues = [
        {"name": name, "vhost": "/", "arguments": {"x-message-deduplication": name == "on"}}
        for name in ("on", "off")
    ]
    document = {"rabbit_version": "3.13.7", "queues": queues}
    assert losses(done(MemoryNode(), document)) == [
        "queue 'on' in vhost '/': RabbitMQ's deduplication plugin forgets an id when its message "
        "leaves the queue, but here the id is remembered for 300000 ms (x-cache-ttl), and later "
        "messages with it are dropped. To keep the plugin's behaviour, set deduplication-mode to "
        "until-finished in a policy or an operator policy"
    ]
    chosen = operator_policy("plugin", "", {"deduplication-mode": "until-finished"})
    node = MemoryNode()
    assert losses(done(node, {**document, "parameters": [chosen]})) == []
    assert node.queue("on").rules.holds_ids_until_finished
    assert deduplication_of(node.queue("off")) is None
    assert losses(done(MemoryNode(), {**document, "product_name": "amqbroker"})) == []


def test_a_deduplication_plugin_policy_gets_a_retention_warning() -> None:
    definition = {"x-message-deduplication": True}
    policy = {"vhost": "/", "name": "p", "pattern": "q", "definition": definition}
    work = done(MemoryNode(), {"queues": [{"name": "q", "vhost": "/"}], "policies": [policy]})
    assert losses(work) == [
        "queue 'q' in vhost '/': x-message-deduplication of policy 'p' has no effect"
    ]
