"""The queue endpoints: pagination of long lists, and the life cycle of a queue."""

import pika
import pytest

from tests.support.admin.api import path
from tests.support.history import ask, pass_minutes
from tests.support.polling import wait_until


@pytest.fixture(scope="module")
def many(running):
    """Create queues `q0` to `q5` in the virtual host `many`. Queue `qN` has N messages."""
    from tests.support.admin.api import Api

    api = Api(running)
    api.put("vhosts/many", {})
    queues = [
        {"name": f"q{number}", "arguments": {"x-queue-type": "quorum"} if number % 2 else {}}
        for number in range(6)
    ]
    api.ask("POST", "definitions/many", {"queues": queues})
    with api.connect("many") as connection:
        for number in range(6):
            for _ in range(number):
                connection.channel().basic_publish("", f"q{number}", b"m")
    return api


def names(api, query):
    """Return the queue names on a page, and its item, filtered and total counts."""
    page = api.get(f"queues/many?{query}")
    counts = page["item_count"], page["filtered_count"], page["total_count"]
    return [item["name"] for item in page["items"]], counts


@pytest.mark.parametrize(
    ("query", "found", "counts"),
    [
        ("page=1&page_size=2", ["q0", "q1"], (2, 6, 6)),
        ("page=2&page_size=4&sort=messages_ready&sort_reverse=true", ["q1", "q0"], (2, 6, 6)),
        ("page=1&name=Q[12]&use_regex=true", ["q1", "q2"], (2, 2, 6)),
        ("page=1&type=quorum&sort=messages", ["q1", "q3", "q5"], (3, 3, 3)),
        # This sort key needs the statistics of every queue.
        ("page=1&type=quorum&sort=message_stats.publish", ["q1", "q3", "q5"], (3, 3, 3)),
        ("page=1&state=down", [], (0, 0, 0)),
        ("page=9", [], (0, 6, 6)),
    ],
)
def test_queue_pages_are_filtered_and_sorted(many, query, found, counts):
    assert names(many, query) == (found, counts)


def test_a_paginated_queue_has_the_same_fields_as_in_the_full_list(many):
    # The statistics can change between the two requests.
    wait_until(
        lambda: many.get("queues/many") == many.get("queues/many?page=1")["items"], "they agree"
    )
    assert many.get("queues/many?page=1&disable_stats=true&columns=name")["items"][0] == {
        "name": "q0"
    }
    pass_minutes(many.running, 3)
    (item,) = many.get("queues/many?page=1&name=q5&lengths_age=60&lengths_incr=10")["items"]
    assert len(item["messages_ready_details"]["samples"]) == 7
    assert many.get("queues/detailed")[-1]["name"] == "q5"


def test_a_queue_is_declared_inspected_and_deleted(api):
    place = "queues/%2F/life"
    assert api.put(place, {"durable": True, "arguments": {"x-max-length": 9}}) == 201
    assert api.put(place, {"durable": True, "arguments": {"x-max-length": 9}}) == 204
    status, refusal = api.ask("PUT", place, {"durable": False})
    assert (status, refusal["error"]) == (400, "bad_request")
    assert "inequivalent arg 'durable'" in refusal["reason"]
    found = api.get(place)
    assert (found["durable"], found["arguments"], found["type"]) == (
        True,
        {"x-max-length": 9},
        "classic",
    )
    with api.connect() as connection:
        channel = connection.channel()
        channel.basic_consume("life", lambda *_: None, consumer_tag="c")
        (consumer,) = api.get(place)["consumer_details"]
        assert consumer["channel_details"]["number"] == 1
        assert consumer["consumer_tag"] == "c"
        assert consumer["client"] == f"Pika Python Client Library {pika.__version__}"
        columns = ["peer_host", "user", "client"]
        (row,) = ask(api.running, "list_consumers", columns=columns)
        assert list(row.values()) == ["127.0.0.1", "guest", consumer["client"]]
        assert api.ask("DELETE", f"{place}?if-unused=true")[0] == 400
    assert api.ask("DELETE", place) == (204, None)
    assert api.ask("GET", place)[0] == 404


def test_unacknowledged_messages_are_listed_with_their_consumers(api):
    place = f"queues/{path('/', 'held')}"
    api.put(place, {})
    with api.connect() as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        channel.basic_publish("", "held", b"first")
        channel.basic_publish("", "held", b"second")
        channel.basic_consume("held", lambda *_: None, consumer_tag="c")
        connection.process_data_events(0)
        (message,) = api.get(f"{place}/unacknowledged")
        assert (message["consumer_tag"], message["routing_key"]) == ("c", "held")
        assert message["payload_bytes"] == len(b"first")
        assert message["channel_name"].endswith(" (1)")
        (consumer,) = api.get(place)["consumer_details"]
        assert consumer["idle_reason"] == "the prefetch limit of 1 is reached"
    assert api.get(f"{place}/unacknowledged") == []


def test_a_list_has_no_samples_from_before_a_queue_existed(api):
    api.put("queues/%2F/young", {})
    broker = api.running._require_thread().runner.node.broker
    created_ms = broker.vhosts["/"].queues["young"].ledger.since_ms
    pass_minutes(api.running, 3)
    (item,) = api.get("queues?page=1&name=young&lengths_age=300&lengths_incr=5")["items"]
    assert item["messages_ready_details"]["samples"][-1]["timestamp"] == created_ms // 5000 * 5000


def test_the_end_of_a_background_move_is_an_event_with_its_count(api):
    for name in ("from", "to"):
        api.put(f"queues/%2F/{name}", {})
    message = {"routing_key": "from", "payload": "", "payload_encoding": "string", "properties": {}}
    for _ in range(3):
        api.ask("POST", "exchanges/%2F/amq.default/publish", message)
    api.ask("POST", "queues/%2F/from/move", {"destination": "to", "wait": False})
    path = "events?vhost=%2F&queue=to&action=move_ended"
    wait_until(lambda: api.get(path), "the move has ended")
    (event,) = api.get(path)
    assert event["details"] == {"messages": 3, "state": "done", "destination": "to"}
