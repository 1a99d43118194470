"""Streams in the HTTP API, the findings and the metrics."""

import pytest

from tests.support.admin.metrics import metrics
from tests.support.polling import wait_until

LOG = "queues/%2F/log"
ARGUMENTS = {"x-queue-type": "stream", "x-max-age": "1D"}
PEEK = {"count": 2, "ackmode": "ack_requeue_true", "encoding": "auto"}


@pytest.fixture
def channel(api):
    """A channel with a prefetch of 2. The stream `log` exists and holds five messages."""
    assert api.put(LOG, {"durable": True, "arguments": ARGUMENTS}) == 201
    with api.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=2)
        for number in range(5):
            channel.basic_publish("", "log", str(number).encode())
        yield channel
    api.ask("DELETE", LOG)


def consume(channel, name):
    arguments = {"x-stream-offset": "first", "x-stream-consumer-name": name}
    return channel.basic_consume("log", lambda *_: None, arguments=arguments)


def refusal(api, method, path, body=None):
    status, error = api.ask(method, path, body)
    return f"{status} {error['reason']}"


def test_a_stream_is_exported_and_imported(api, channel):
    channel.queue_declare("log", durable=True, arguments=ARGUMENTS)
    exported = api.get("definitions/%2F")
    api.ask("DELETE", LOG)
    assert api.ask("POST", "definitions/%2F", exported)[0] < 300
    stream = api.get(LOG)
    assert (stream["type"], stream["arguments"]) == ("stream", ARGUMENTS)
    assert (stream["first_offset"], stream["last_offset"]) == (None, None)


def test_consuming_a_stream_does_not_reduce_its_ready_count(api, channel):
    consume(channel, "billing")
    stream = api.get(LOG)
    wanted = {
        **{"messages": 5, "messages_ready": 5, "messages_unacknowledged": 0, "consumers": 1},
        **{"type": "stream", "state": "running", "durable": True, "oldest_message_s": 0},
        **{"first_offset": 0, "last_offset": 4, "segments": 0, "messages_overtaken": 0},
        **{"messages_ram": 5, "message_bytes_ram": 5, "message_bytes_paged_out": 0},
    }
    assert {key: stream[key] for key in wanted} == wanted
    assert [stream["leader"]] == [stream["node"]] == stream["online"] == stream["members"]
    assert stream["consumer_details"][0]["arguments"]["x-stream-offset"] == "first"
    assert api.get(f"{LOG}/unacknowledged") == api.get(f"{LOG}/blocked-groups") == []


def test_a_queue_has_no_offsets(api):
    api.put("queues/%2F/plain", {})
    assert "first_offset" not in api.get("queues/%2F/plain")
    assert "is not a stream" in refusal(api, "GET", "queues/%2F/plain/offsets")
    assert "is not a stream" in refusal(api, "POST", "queues/%2F/plain/get", {**PEEK, "offset": 0})
    assert api.ask("GET", "queues/%2F/unknown/offsets")[0] == 404


@pytest.mark.parametrize(
    ("method", "action", "body", "reason"),
    [
        ("POST", "get", PEEK, "basic.get not supported by stream queues"),
        ("POST", "get", {**PEEK, "offset": -1}, "0 or more"),
        ("POST", "get", {**PEEK, "offset": 0, "ackmode": "ack_requeue_false"}, "requires ackmode"),
        ("DELETE", "contents", None, "queue.purge not supported by stream queues"),
        ("DELETE", "?if-empty=true", None, "is not empty"),
        ("POST", "move", {"destination": ""}, "cannot be moved out of stream"),
        ("PUT", "arguments", {"x-queue-type": "quorum", "x-max-age": None}, "cannot change"),
        ("PUT", "offsets/audit", {"offset": 6}, "between 0 and 5, not 6"),
        ("PUT", "offsets/audit", {"offset": "soon"}, "a number, first or next"),
        ("PUT", "offsets/audit", {"offset": None}, "a number, first or next"),
        ("PUT", f"offsets/{'n' * 256}", {"offset": 0}, "more than 255"),
    ],
)
def test_an_unsupported_stream_request_gets_400(api, channel, method, action, body, reason):
    text = refusal(api, method, f"{LOG}/{action}".replace("/?", "?"), body)
    assert text.startswith("400 ")
    assert reason in text
    assert api.get(LOG)["messages"] == 5


def test_messages_are_browsed_from_any_offset_even_during_a_pause(api, channel):
    def browse(offset):
        _, messages = api.ask("POST", f"{LOG}/get", {**PEEK, "offset": offset})
        return [(each["payload"], each["message_count"]) for each in messages]

    api.put(f"{LOG}/pause", {})
    assert browse(2) == [("2", 2), ("3", 1)]
    assert browse("first") == [("0", 4), ("1", 3)]
    assert browse("4") == [("4", 0)]
    assert browse(5) == browse(2**70) == []


def test_offsets_are_set_listed_and_deleted(api, channel):
    for name, offset in (("a", "first"), ("b%2Fc", "3"), ("d", "next")):
        api.put(f"{LOG}/offsets/{name}", {"offset": offset})
    assert api.ask("DELETE", f"{LOG}/offsets/a")[0] == 204
    assert api.ask("DELETE", f"{LOG}/offsets/a")[0] == 404
    assert api.get(f"{LOG}/offsets") == [
        {"name": "b/c", "offset": 3, "lag": 2, "consumers": 0},
        {"name": "d", "offset": 5, "lag": 0, "consumers": 0},
    ]


def test_a_consumer_name_in_use_has_one_active_consumer_and_a_locked_offset(api, channel):
    first, second = consume(channel, "billing"), consume(channel, "billing")
    states = {
        each["consumer_tag"]: (each["active"], each["idle_reason"])
        for each in api.get(LOG)["consumer_details"]
    }
    assert states == {
        first: (True, "the prefetch limit of 2 is reached"),
        second: (False, "another consumer with the same name is active"),
    }
    for method in ("PUT", "DELETE"):
        assert "is in use" in refusal(api, method, f"{LOG}/offsets/billing", {"offset": 0})


def test_changing_an_offset_needs_the_configure_permission(api, channel):
    api.put("users/reader", {"password": "reader", "tags": "management"})
    api.put("permissions/%2F/reader", {"configure": "", "write": ".*", "read": ".*"})
    reader = api.as_user("reader")
    assert reader.get(f"{LOG}/offsets") == []
    for method in ("PUT", "DELETE"):
        assert reader.ask(method, f"{LOG}/offsets/billing", {"offset": 0})[0] == 401


def test_retained_stream_messages_are_not_reported_as_a_backlog(api, channel, metrics_url):
    api.running.pass_time(7200)
    assert api.get("attention")["findings"] == []
    assert {
        "rabbitmq_queue_messages_ready 5.0",
        "rabbitmq_queue_messages_without_consumer 0.0",
        "rabbitmq_queue_oldest_message_seconds 0.0",
    } <= set(metrics(f"{metrics_url}/metrics"))


def test_metrics_report_lag_and_overtaken_messages(api, channel, metrics_url):
    def samples():
        lines = metrics(f"{metrics_url}/metrics/detailed?family=stream_consumer_metrics")
        return [line for line in lines if line.startswith("rabbitmq_detailed_stream_")]

    api.put("queues/%2F/plain", {})
    api.put(f"{LOG}/offsets/billing", {"offset": 1})
    assert samples() == [
        'rabbitmq_detailed_stream_consumer_lag{name="billing",queue="log",vhost="/"} 4.0',
        'rabbitmq_detailed_stream_messages_overtaken_total{queue="log",vhost="/"} 0.0',
    ]
    api.put(f"{LOG}/arguments", {"x-max-length-bytes": 1})
    api.running.pass_time(2)
    wait_until(lambda: api.get(LOG)["first_offset"] == 4, "retention has removed four messages")
    consume(channel, "billing")
    assert [sample.split()[1] for sample in samples()] == ["1.0", "3.0"]
    named = 'rabbitmq_finding_messages{kind="overtaken",queue="log",vhost="/"} 3.0'
    assert named in metrics(f"{metrics_url}/metrics")
