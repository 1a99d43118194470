"""The firehose tracer, which is enabled outside AMQP."""

from pamqp.commands import Basic

from tests.support.peer import Channel

from .conftest import Bench

TRACE = "amq.rabbitmq.trace"


def _traced(bench: Bench) -> tuple[Channel, Channel]:
    """Enable tracing, and return two channels.

    The first is for the traced traffic, and the second has declared the queue `traces`, which gets
    the trace copies.
    """
    watcher = bench.channel()
    watcher.declare_queue("traces")
    watcher.bind("traces", TRACE, "#")
    bench.trace(is_on=True)
    ch = bench.channel()
    ch.declare_queue("q")
    return ch, watcher


def test_publishes_are_copied(memory_bench: Bench) -> None:
    ch, watcher = _traced(memory_bench)
    properties = Basic.Properties(
        content_type="text/plain",
        priority=3,
        headers={"mine": "x", "BCC": ["nobody"]},
        delivery_mode=2,
    )
    ch.publish(b"body", exchange="", key="q", properties=properties)
    trace = watcher.must_get("traces")
    assert (trace.body, trace.method.exchange) == (b"body", TRACE)
    assert trace.routing_key == "publish."
    headers = trace.properties.headers or {}
    assert headers["exchange_name"] == ""
    assert headers["routing_keys"] == ["q"]
    assert headers["routed_queues"] == ["q"]
    assert headers["properties"] == {
        "content_type": "text/plain",
        "headers": {"mine": "x"},
        "delivery_mode": 2,
        "priority": 3,
    }
    assert (headers["vhost"], headers["user"], headers["channel"]) == ("/", "guest", 1)
    assert headers["node"]
    assert headers["connection"]


def test_deliveries_are_copied(memory_bench: Bench) -> None:
    ch, watcher = _traced(memory_bench)
    ch.publish(b"1", exchange="amq.direct", key="nowhere")
    ch.publish(b"2", key="q")
    first = ch.must_get("q")
    ch.nack(first.tag)
    ch.consume("q", "c")
    ch.expect_delivery(b"2")
    traces = [watcher.must_get("traces") for _ in range(4)]
    assert [trace.routing_key for trace in traces] == [
        "publish.amq.direct",
        "publish.",
        "deliver.q",
        "deliver.q",
    ]
    marks = [(trace.properties.headers or {}).get("redelivered") for trace in traces]
    assert marks == [None, None, 0, 1]


def test_traces_are_not_traced(memory_bench: Bench) -> None:
    _, watcher = _traced(memory_bench)
    watcher.publish(b"m", key="q")
    watcher.consume("traces", "c", no_ack=True)
    watcher.expect_delivery(b"m")
    watcher.expect_nothing()


def test_trace_off_stops_tracing(memory_bench: Bench) -> None:
    ch, watcher = _traced(memory_bench)
    memory_bench.trace(is_on=False)
    ch.publish(b"m", key="q")
    ch.must_get("q")
    assert watcher.get("traces") is None


def test_a_delivery_without_an_ack_is_copied(memory_bench: Bench) -> None:
    ch, watcher = _traced(memory_bench)
    ch.consume("q", no_ack=True)
    memory_bench.channel().publish(b"m", key="q")
    ch.expect_delivery(b"m")
    keys = [watcher.must_get("traces").routing_key for _ in range(2)]
    assert sorted(keys) == ["deliver.q", "publish."]
