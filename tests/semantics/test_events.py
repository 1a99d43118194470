"""Broker events published to the event exchange.

In RabbitMQ this exchange is a plugin, so an external broker may not have it.
"""

from collections.abc import Mapping

from pamqp.commands import Basic, Exchange

from tests.support.messages import Message
from tests.support.node import core
from tests.support.peer import Channel

from .conftest import Bench

EVENTS = "amq.rabbitmq.event"


def _listener(bench: Bench, key: str) -> Channel:
    """Return a channel whose queue `events` receives the events that match `key`."""
    ch = bench.channel()
    ch.declare_queue("events")
    ch.bind("events", EVENTS, key)
    return ch


def _events(ch: Channel) -> list[tuple[str, Mapping[str, object]]]:
    """Drain the queue `events`, and return each event's routing key and headers."""
    found: list[tuple[str, Mapping[str, object]]] = []
    while (message := ch.get("events", no_ack=True)) is not None:
        found.append((message.routing_key, message.headers))
    return found


def _names(ch: Channel) -> list[str]:
    return [name for name, _ in _events(ch)]


def test_event_data_is_in_headers(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "queue.*")
    ch.declare_queue("q", auto_delete=True, arguments={"x-max-length": 5})
    event = ch.must_get("events", no_ack=True)
    assert isinstance(event, Message)
    assert event.body == b""
    assert event.method.exchange == EVENTS
    assert event.routing_key == "queue.created"
    assert event.properties.delivery_mode == 2
    headers = dict(event.headers)
    assert headers.pop("timestamp_in_ms")
    assert headers == {
        "name": "q",
        "vhost": "/",
        "durable": False,
        "auto_delete": True,
        "exclusive": False,
        "arguments": {"x-max-length": 5},
    }
    ch.delete_queue("q")
    ((name, facts),) = _events(ch)
    assert (name, facts["name"]) == ("queue.deleted", "q")


def test_exchanges_and_bindings_publish_created_and_deleted_events(
    memory_bench: Bench,
) -> None:
    ch = _listener(memory_bench, "#")
    _events(ch)
    ch.declare_exchange("x", "fanout", auto_delete=True)
    ch.declare_queue("q")
    ch.bind("q", "x", "key")
    ch.delete_queue("q")
    # With --spread, another client connects to declare the queue.
    names = [name for name in _names(ch) if not name.startswith(("user", "connection", "channel"))]
    assert names == [
        "exchange.created",
        "queue.created",
        "binding.created",
        "binding.deleted",
        "exchange.deleted",
        "queue.deleted",
    ]


def test_binding_event_names_source_and_destination(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "binding.created")
    _events(ch)
    ch.declare_exchange("x", "fanout")
    ch.declare_queue("q")
    ch.bind("q", "x", "key")
    ch.bind_exchange("x", "amq.topic", "a.#")
    ends = ("source_name", "source_kind", "destination_name", "destination_kind", "routing_key")
    assert [[facts[end] for end in ends] for _, facts in _events(ch)] == [
        ["x", "exchange", "q", "queue", "key"],
        ["amq.topic", "exchange", "x", "exchange", "a.#"],
    ]


def test_consumer_deleted_precedes_queue_deleted(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "#")
    _events(ch)
    other = memory_bench.connect().open_channel()
    other.declare_queue("q")
    other.consume("q", "tag")
    other.delete_queue("q")
    names = _names(ch)[-2:]
    if memory_bench.is_cluster:
        names.sort()  # The controller reports the queue, and the leader its consumers.
    assert names == ["consumer.deleted", "queue.deleted"]


def test_connections_channels_and_consumers_publish_events(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "#")
    _events(ch)
    peer = memory_bench.connect()
    other = peer.open_channel()
    other.consume("events", "tag")
    other.cancel("tag")
    other.close()
    peer.close()
    memory_bench.connect().drop()
    events = _events(ch)
    assert [name for name, _ in events] == [
        "user.authentication.success",
        "connection.created",
        "channel.created",
        "consumer.created",
        "consumer.deleted",
        "channel.closed",
        "connection.closed",
        "user.authentication.success",
        "connection.created",
        "connection.closed",
    ]
    facts = dict(events)
    assert facts["consumer.created"]["consumer_tag"] == "tag"
    assert facts["channel.created"]["number"] == 1
    assert facts["connection.created"]["user"] == "guest"


def test_a_failed_login_publishes_an_event(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "user.authentication.failure")
    peer = memory_bench.raw()
    peer.greet()
    peer.log_in("guest", "wrong")
    ((_, facts),) = _events(ch)
    assert facts["name"] == "guest"
    assert "invalid credentials" in str(facts["error"])


def test_alarms_publish_set_and_cleared_events(memory_bench: Bench) -> None:
    ch = _listener(memory_bench, "alarm.*")
    memory_bench.node.measured(memory_is_low=True)
    memory_bench.node.measured(memory_is_low=False)
    assert [(name, facts["reason"]) for name, facts in _events(ch)] == [
        ("alarm.set", "low on memory"),
        ("alarm.cleared", "low on memory"),
    ]


def test_event_exchange_rejects_publish_and_delete(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.publish(exchange=EVENTS, key="queue.created")
    ch.expect_channel_close(403, method=Basic.Publish)
    ch.open()
    ch.fails(Exchange.Delete(exchange=EVENTS), 403)
    assert EVENTS in core(memory_bench.node.node).vhosts["/"].exchanges
