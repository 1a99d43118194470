"""The requests that monitoring tools make, and the fields that they read.

KEDA's RabbitMQ scaler, rabbitmq_exporter and Telegraf's input are written in Go, which refuses to
decode `1.0` as an integer, so the JSON types matter too.
"""

import json

import pytest

from tests.api.queue_requests import publish
from tests.support.admin.api import Api
from tests.support.polling import WAIT_S

NUMBER = (int, float)
TOTALS = {"messages": int, "messages_ready": int, "messages_unacknowledged": int}
RATE = {"rate": NUMBER}

KEDA_QUEUE = {
    **TOTALS,
    "name": str,
    "message_stats": {"publish_details": RATE, "deliver_get_details": RATE},
}
OVERVIEW = {
    "node": str,
    "cluster_name": str,
    "rabbitmq_version": str,
    "object_totals": dict.fromkeys(
        ("channels", "connections", "consumers", "exchanges", "queues"), int
    ),
    "queue_totals": TOTALS,
    "message_stats": {
        **dict.fromkeys(("publish", "ack", "deliver", "deliver_get", "return_unroutable"), int),
        **dict.fromkeys(("publish_details", "deliver_details", "deliver_no_ack_details"), RATE),
        "return_unroutable_details": RATE,
    },
    "listeners": [{"protocol": str}],
}
NODE = {
    "name": str,
    **dict.fromkeys(("running", "mem_alarm", "disk_free_alarm"), bool),
    **dict.fromkeys(("mem_used", "mem_limit", "disk_free", "disk_free_limit", "uptime"), int),
    **dict.fromkeys(("fd_used", "fd_total", "sockets_used", "sockets_total", "run_queue"), int),
    **dict.fromkeys(("proc_used", "proc_total"), int),
    "partitions": list,
}
QUEUE = {
    **TOTALS,
    **dict.fromkeys(("name", "vhost", "node", "state"), str),
    **dict.fromkeys(("durable", "auto_delete"), bool),
    **dict.fromkeys(("consumers", "memory", "messages_ram", "messages_ready_ram"), int),
    **dict.fromkeys(("message_bytes", "message_bytes_ready", "message_bytes_ram"), int),
    "arguments": dict,
    "message_stats": {
        **dict.fromkeys(("publish", "ack", "deliver", "deliver_get", "redeliver", "get"), int),
        **dict.fromkeys(("publish_details", "ack_details", "deliver_details"), RATE),
        **dict.fromkeys(("deliver_get_details", "redeliver_details"), RATE),
    },
}
EXCHANGE = {
    **dict.fromkeys(("name", "vhost", "type"), str),
    **dict.fromkeys(("durable", "auto_delete", "internal"), bool),
}
CONNECTION = {
    **dict.fromkeys(("name", "vhost", "node", "peer_host", "user", "state"), str),
    **dict.fromkeys(("channels", "recv_oct", "recv_cnt", "send_oct", "send_cnt", "send_pend"), int),
}

REQUESTS = {
    "KEDA: a queue": ("queues/%2F/watched", KEDA_QUEUE),
    "KEDA: queues by a pattern": (
        "queues/%2F?page=1&use_regex=true&pagination=false&name=%5Ewatch&page_size=100",
        {"items": [KEDA_QUEUE], "page_count": int},
    ),
    "exporter: overview": ("overview?sort=", OVERVIEW),
    "exporter: nodes": ("nodes?sort=", [NODE]),
    "exporter: queues": ("queues?sort=", [QUEUE]),
    "exporter: exchanges": ("exchanges?sort=", [EXCHANGE]),
    "exporter: connections": ("connections?sort=", [CONNECTION]),
    "exporter: aliveness": ("aliveness-test/%2F", {"status": str}),
    "Telegraf: overview": ("overview", OVERVIEW),
    "Telegraf: nodes": ("nodes", [NODE]),
    "Telegraf: memory": ("nodes/{node}/memory", {"memory": {"total": {"rss": int}}}),
    "Telegraf: queues": ("queues", [QUEUE]),
    "Telegraf: exchanges": ("exchanges", [EXCHANGE]),
}


def problems(found, wanted, place=""):
    """Return the fields of a document that are missing or have the wrong type."""
    if isinstance(wanted, dict):
        if not isinstance(found, dict):
            return [f"{place} is {found!r}"]
        return [
            problem
            for name, kind in wanted.items()
            for problem in problems(found.get(name), kind, f"{place}.{name}")
        ]
    if isinstance(wanted, list):
        if not isinstance(found, list) or not found:
            return [f"{place} is {found!r}"]
        return [problem for item in found for problem in problems(item, wanted[0], f"{place}[]")]
    kinds = wanted if isinstance(wanted, tuple) else (wanted,)
    return [] if type(found) in kinds else [f"{place} is {found!r}"]


@pytest.fixture(scope="module")
def used(running):
    """An open connection whose consumer has received and acknowledged one message."""
    api = Api(running)
    with api.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("watched", durable=True)
        channel.basic_consume("watched", lambda ch, method, *_: ch.basic_ack(method.delivery_tag))
        publish(api, routing_key="watched")
        connection.process_data_events(WAIT_S)
        yield connection


def test_the_overview_of_an_unused_broker_has_telegrafs_required_fields(api):
    found = api.get("overview")
    names = ("queue_totals", "object_totals", "message_stats")
    assert [type(found[name]) for name in names] == [dict] * 3
    assert found["listeners"]


@pytest.mark.parametrize("name", REQUESTS)
def test_responses_have_the_fields_and_types_that_monitoring_tools_read(api, used, name):
    path, wanted = REQUESTS[name]
    accept = "application/bert, application/json;q=0.1" if name.startswith("exporter") else "*/*"
    node = api.get("overview")["node"]
    answer = api.open("GET", f"/api/{path.format(node=node)}", Accept=accept)
    assert answer.status == 200
    assert answer.headers["Content-Type"].startswith("application/json")
    assert problems(json.loads(answer.text), wanted) == []
