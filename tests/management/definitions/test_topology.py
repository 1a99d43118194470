"""Importing exchanges, queues and bindings."""

import pytest

from amqbroker.management.access import vhosts
from amqbroker.management.definitions.export import _queue_item
from tests.management.imports import binding, check, done
from tests.support.node import MemoryNode


def test_imported_queue_gets_the_vhost_default_type() -> None:
    """The same rule applies when a client declares a queue without a type."""
    node = MemoryNode()
    quorum = {"x-queue-type": "quorum"}
    queues: dict[str, tuple[dict[str, object], dict[str, object]]] = {
        "plain": ({}, quorum),
        "limited": ({"arguments": {"x-max-length": 3}}, {"x-max-length": 3, **quorum}),
        "transient": ({"durable": False}, {}),
        "passing": ({"auto_delete": True}, {}),
        "classic": ({"type": "classic"}, {}),
        "chosen": (
            {"arguments": {"x-queue-type": "classic"}},
            {"x-queue-type": "classic"},
        ),
    }
    document = {
        "vhosts": [{"name": "shop", "default_queue_type": "quorum"}],
        "queues": [{"name": name, "vhost": "shop", **more} for name, (more, _) in queues.items()],
    }
    done(node, document)
    shop = node.broker.vhosts["shop"]
    made = {name: queue.arguments for name, queue in shop.queues.items()}
    assert made == {name: arguments for name, (_, arguments) in queues.items()}
    # Later imports use the default type of the existing virtual host.
    later = {"vhosts": [{"name": "shop"}], "queues": [{"name": "later", "vhost": "shop"}]}
    done(node, later)
    assert shop.queues["later"].arguments == quorum


def test_an_imported_classic_queue_may_have_a_leader_locator() -> None:
    node = MemoryNode()
    arguments = {"x-queue-leader-locator": "balanced"}
    done(node, {"queues": [{"name": "q", "vhost": "/", "arguments": arguments}]})
    for declared in (arguments, {}):
        node.channel().declare_queue("q", durable=node.queue("q").durable, arguments=declared)
    assert node.queue("q").arguments == arguments


def test_bindings_may_use_the_predeclared_exchanges_of_a_new_vhost() -> None:
    node = MemoryNode()
    node.broker.vhosts.clear()
    first = {"vhost": "v", "destination": "q", "destination_type": "queue"}
    work = done(
        node,
        {
            "vhosts": [{"name": "v"}],
            "queues": [{"name": "q", "vhost": "v"}],
            "bindings": [
                {"source": "amq.topic", **first},
                {"source": "amq.rabbitmq.event", **first},
            ],
        },
    )
    assert work.counts["bindings"] == 1
    assert work.notes == [
        "bindings[1]: there is no exchange 'amq.rabbitmq.event' in vhost 'v'; skipped"
    ]


def test_reserved_amq_names_are_skipped_as_in_rabbitmq() -> None:
    """Clients cannot declare `amq.` names, and server-named queues get new names anyway."""
    node = MemoryNode()
    work = done(
        node,
        {
            "queues": [{"name": "amq.gen-a", "vhost": "/"}],
            "exchanges": [
                {"name": "amq.new", "vhost": "/", "type": "direct"},
                {"name": "amq.direct", "vhost": "/", "type": "topic"},
            ],
            "bindings": [binding("amq.direct", "amq.gen-a"), binding("amq.new", "amq.gen-a")],
        },
    )
    assert work.notes == [
        "exchanges[0]: names that begin with amq. are reserved; skipped",
        "queues[0]: names that begin with amq. are reserved; skipped",
    ]
    assert "amq.new" not in node.vhost().exchanges
    assert node.vhost().queues == {}


def test_an_import_cannot_exceed_the_vhost_queue_limit() -> None:
    """As in RabbitMQ, the document's own limits are applied first."""
    node = MemoryNode()
    vhosts.set_vhost_limits(node.broker, "/", {"max-queues": 2})
    node.channel().declare_queue("a")
    queues = [{"name": name, "vhost": "/"} for name in ("a", "b", "c")]
    assert check(node, {"queues": queues}).problems == [
        "queues: adding 2 to virtual host '/', which has 1, would exceed its limit of 2"
    ]
    limits = {"vhost": "/", "component": "vhost-limits", "name": "limits"}
    done(node, {"queues": queues[:2]})
    done(node, {"queues": queues, "parameters": [{**limits, "value": {"max-queues": 3}}]})
    assert list(node.vhost().queues) == ["a", "b", "c"]


def test_partitions_count_towards_the_queue_limit() -> None:
    node = MemoryNode()
    vhosts.set_vhost_limits(node.broker, "/", {"max-queues": 1})
    assert check(node, _partitioned([])).problems == [
        "queues: adding 2 to virtual host '/', which has 0, would exceed its limit of 1"
    ]


def _partitioned(queues: list[object], **arguments: object) -> dict[str, object]:
    exchange = {"vhost": "/", "name": "orders", "type": "x-consistent-hash"}
    table = {"x-partitions": 2, **{name.replace("_", "-"): arguments[name] for name in arguments}}
    return {"exchanges": [{**exchange, "arguments": table}], "queues": queues}


def test_importing_a_partitioned_exchange_creates_its_missing_partitions(node: MemoryNode) -> None:
    named = {"vhost": "/", "name": "orders-1", "arguments": {"x-partition-of": "orders"}}
    work = done(node, _partitioned([named]))
    assert work.notes == []
    assert work.failures == []
    assert sorted(node.vhost().queues) == ["orders-0", "orders-1"]
    exchange = node.vhost().exchanges["orders"]
    assert [each.destination.name for each in exchange.bindings()] == ["orders-0"]
    assert "partitions" in work.counts


def test_a_plain_queue_with_a_partitions_name_is_left_unchanged(node: MemoryNode) -> None:
    done(node, _partitioned([{"vhost": "/", "name": "orders-1", "arguments": {}}]))
    assert "x-partition-of" not in node.queue("orders-1").arguments
    assert node.queue("orders-0").arguments["x-partition-of"] == "orders"


def test_invalid_partition_arguments_are_refused(node: MemoryNode) -> None:
    work = check(node, _partitioned([], x_partition_arguments={"x-expires": 0}))
    assert work.problems == [
        "exchanges[0].arguments: exchange 'orders' in vhost '/': x-expires must be a whole number "
        "of milliseconds from 1 to 315360000000, not 0"
    ]


def test_a_quorum_queue_with_a_maximum_priority_is_accepted() -> None:
    arguments = {"x-queue-type": "quorum", "x-max-priority": 5}
    document = {"queues": [{"name": "q", "vhost": "/", "arguments": arguments}]}
    assert not check(MemoryNode(), document).problems


@pytest.mark.parametrize(
    ("origin", "field", "expected"),
    [
        ({}, {}, True),
        ({"rabbit_version": "4.2.5"}, {}, True),
        ({"rabbit_version": "3.13.7"}, {}, False),
        ({"product_name": "amqbroker"}, {}, False),
        ({"product_name": "amqbroker"}, {"amqbroker_default_priorities": True}, True),
    ],
)
def test_an_imported_quorum_queue_has_the_order_that_it_had_before(origin, field, expected):
    node = MemoryNode()
    done(node, {**origin, "queues": [{"name": "q", "vhost": "/", "type": "quorum", **field}]})
    assert node.broker.vhosts["/"].queues["q"].has_priorities == expected
    exported = _queue_item(node.broker.vhosts["/"], node.broker.vhosts["/"].queues["q"])
    assert exported.get("amqbroker_default_priorities", False) == expected
