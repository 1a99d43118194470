"""Exchanges, queues and bindings of an imported document."""

from __future__ import annotations

from amqbroker.management import vhosts
from tests.management.imports import binding, check, done
from tests.support.node import MemoryNode


def test_imported_queue_gets_the_vhost_default_type() -> None:
    """As a queue that an application declares without one."""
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
    # The type of a virtual host that is there counts for later imports.
    later = {"vhosts": [{"name": "shop"}], "queues": [{"name": "later", "vhost": "shop"}]}
    done(node, later)
    assert shop.queues["later"].arguments == quorum


def test_a_classic_queue_may_bring_a_leader_locator() -> None:
    """As files of RabbitMQ 4 have it, though clients cannot declare it."""
    node = MemoryNode()
    arguments = {"x-queue-leader-locator": "balanced"}
    done(node, {"queues": [{"name": "q", "vhost": "/", "arguments": arguments}]})
    assert node.queue("q").arguments == arguments


def test_a_broker_without_virtual_hosts_gets_bindings_of_their_first_exchanges() -> None:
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


def test_reserved_names_are_left_out_as_by_rabbitmq() -> None:
    """Clients cannot make them; those of queues are made up, and made up anew."""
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


def test_no_more_queues_than_a_virtual_host_may_have() -> None:
    """As in RabbitMQ; what the document says about limits comes first."""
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


def test_partitions_count_as_queues() -> None:
    node = MemoryNode()
    vhosts.set_vhost_limits(node.broker, "/", {"max-queues": 1})
    assert check(node, _partitioned([])).problems == [
        "queues: adding 2 to virtual host '/', which has 0, would exceed its limit of 1"
    ]


def _partitioned(queues: list[object], **arguments: object) -> dict[str, object]:
    exchange = {"vhost": "/", "name": "orders", "type": "x-consistent-hash"}
    table = {"x-partitions": 2, **{name.replace("_", "-"): arguments[name] for name in arguments}}
    return {"exchanges": [{**exchange, "arguments": table}], "queues": queues}


def test_a_partitioned_exchange_gets_the_queues_that_are_not_named(node: MemoryNode) -> None:
    named = {"vhost": "/", "name": "orders-1", "arguments": {"x-partition-of": "orders"}}
    work = done(node, _partitioned([named]))
    assert work.notes == []
    assert work.failures == []
    assert sorted(node.vhost().queues) == ["orders-0", "orders-1"]
    exchange = node.vhost().exchanges["orders"]
    assert [each.destination.name for each in exchange.bindings()] == ["orders-0"]
    assert "partitions" in work.counts


def test_a_queue_that_has_the_name_of_a_partition_stays(node: MemoryNode) -> None:
    done(node, _partitioned([{"vhost": "/", "name": "orders-1", "arguments": {}}]))
    assert "x-partition-of" not in node.queue("orders-1").arguments
    assert node.queue("orders-0").arguments["x-partition-of"] == "orders"


def test_partitions_that_cannot_be(node: MemoryNode) -> None:
    work = check(node, _partitioned([], x_partition_arguments={"x-expires": 0}))
    assert work.problems == [
        "exchanges[0].arguments: exchange 'orders' in vhost '/': x-expires must be a whole number "
        "of milliseconds from 1 to 315360000000, not 0"
    ]
