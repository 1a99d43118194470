"""Sends every request of the HTTP API successfully, about objects that it creates and deletes.

openapi/test_document.py fails if a request is missing here.
"""

import pika
import pytest

from tests.api.conftest import EVERYTHING
from tests.api.openapi.described_api import DOCUMENT
from tests.api.queue_requests import MESSAGE
from tests.support.admin.api import path
from tests.support.links.parameters import SHOVEL
from tests.support.polling import WAIT_S, wait_until

UPSTREAM = "parameters/federation-upstream/v/n"
EXCHANGE_SHOVEL = {
    f"{end}-{key}": value
    for end, name in (("src", "amq.topic"), ("dest", "amq.direct"))
    for key, value in (("uri", "amqp://"), ("exchange", name), ("exchange-key", "k"))
}
# These objects are created in order, and deleted in reverse. Most are called `n`.
OBJECTS = {
    "vhosts/v": {"description": "d", "tags": ["t"], "tracing": False},
    "users/n": {"password": "n", "tags": "management"},
    "users/unused": {"tags": []},
    "permissions/v/n": EVERYTHING,
    "topic-permissions/v/n": {"exchange": "n", "write": "", "read": ""},
    "user-limits/n/max-connections": {"value": 9},
    "vhost-limits/v/max-queues": {"value": 999},
    "global-parameters/n": {"value": 1},
    "exchanges/v/n": {
        "type": "x-delayed-message",
        "durable": True,
        "arguments": {"x-delayed-type": "direct"},
    },
    "exchanges/v/federated": {},
    "queues/v/federated": {},
    "queues/v/n": {"durable": True, "arguments": {"x-group-header": "h"}},
    "queues/v/q": {"durable": True, "arguments": {"x-queue-type": "quorum"}},
    "queues/v/log": {"durable": True, "arguments": {"x-queue-type": "stream"}},
    "queues/v/log/offsets/n": {"offset": "first"},
    "policies/v/n": {"pattern": "federated", "definition": {"federation-upstream": "n"}},
    "operator-policies/v/n": {
        "pattern": "^q$",
        "definition": {"max-length": 99},
        "apply-to": "queues",
    },
    "parameters/shovel/v/exchanges": {"value": EXCHANGE_SHOVEL},
}


def send_every_request(api):
    running = api.running
    for address, body in OBJECTS.items():
        api.put(address, body)
    api.put(UPSTREAM, {"value": {"uri": f"amqp://nobody:x@{running.host}:{running.port}"}})
    api.put("parameters/shovel/v/n", {"value": SHOVEL})
    for destination in ("n/q/n", "amq.direct/e/n"):
        api.do("POST", f"bindings/v/e/{destination}", {"routing_key": "n"})
    parameters = pika.URLParameters(running.url_of(vhost="v"))
    parameters.client_properties = {"connection_name": "worker"}
    with pika.BlockingConnection(parameters) as connection:
        connection.channel().basic_consume("n", lambda *_: None)
        use_messages(api)
        wait_until(lambda: api.get("federation-links/state/down"), "a link has failed")
        read_everything(api)
        plan_everything(api)
        change_everything(api)
        (consumer,) = api.get("queues/v/n")["consumer_details"]
        api.do("DELETE", path("connections", consumer["channel_details"]["connection_name"]))
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            connection.sleep(WAIT_S)  # Ends when the close arrives.
    for address in reversed(OBJECTS):
        api.do("DELETE", address)


def use_messages(api):
    message = {**MESSAGE, "properties": {"message_id": "m", "headers": {"h": 1}}}
    for queue in ("n", "n", "log", *"qqqqqqqq", "missing"):
        api.do("POST", "exchanges/v/amq.default/publish", {**message, "routing_key": queue})
    api.do(
        "POST",
        "exchanges/v/n/publish",
        {**MESSAGE, "properties": {"headers": {"x-delay": 600_000}}},
    )
    get = {"count": 1, "encoding": "auto", "ackmode": "ack_requeue_true"}
    (leased,) = api.do("POST", "queues/v/q/get", {**get, "ackmode": "manual", "return_after_s": 60})
    api.get("queues/v/q/unacknowledged")
    api.do("POST", "queues/v/q/settle", {"tokens": [leased["token"], "x"], "outcome": "requeue"})
    api.do("POST", "queues/v/q/get", {**get, "where": "hello", "state": "ready", "truncate": 2})
    api.do("POST", "queues/v/log/get", {**get, "offset": "first"})
    found = api.do("POST", "search/v", {"where": {"text": "hello"}})["messages"]
    refs = [each["ref"] for each in found if each["queue"] == "q"]
    api.do("POST", "search/v/count", {"by": "header:h"})
    for action in ("deliver-now", "delete-messages"):
        api.do("POST", f"queues/v/q/{action}", {"where": {"ref": refs[0]}})
        api.do("POST", f"exchanges/v/n/{action}", {"where": "hello"})
    future = {"lang": "py", "task": "t", "id": "i", "eta": "2999-01-01T00:00:00+00:00"}
    task = {**MESSAGE, "routing_key": "q", "properties": {"headers": future}}
    api.do("POST", "exchanges/v/amq.default/publish", task)
    api.do("POST", "queues/v/q/delete-messages", {"where": {"newer_than": "1h", "headers": future}})
    api.do("POST", "queues/v/q/move", {"destination": "n", "where": {"ref": refs[1]}})
    api.do("POST", "queues/v/q/move", {"destination": "n", "rate": 1, "wait": False})
    api.do("DELETE", "queues/v/q/move")


def read_everything(api):
    """Send every GET request, also for a page and for samples where those are described."""
    channel = api.get("queues/v/n")["consumer_details"][0]["channel_details"]
    names = {
        "nodes": channel["node"],
        "auth": channel["node"],
        "connections": channel["connection_name"],
        "channels": channel["name"],
    }
    values = {"vhost": "v", "kind": "q", "component": "shovel", "within": 1, "unit": "days"}
    values |= {"port": api.port, "protocol": "amqp"}
    for template, operations in DOCUMENT["paths"].items():
        if "get" not in operations:
            continue
        name = "log" if template.endswith("offsets") else names.get(template.split("/")[1], "n")
        parameters = {each["name"]: "n" for each in operations["get"]["parameters"]}
        address = template[1:].format_map({**parameters, **values, "name": path(name)})
        api.get(address)
        if "page" in parameters:
            assert api.get(f"{address}?page=1&page_size=1")["page_size"] == 1
        elif "columns" in parameters:
            assert api.get(f"{address}?columns=nothing") == {}
        if "lengths_age" in parameters:
            api.get(f"{address}?lengths_age=60")
    assert api.ask("GET", "queues/v/missing")[0] == 404
    assert api.ask("GET", "health/checks/port-listener/1")[0] == 503
    assert api.ask("GET", "health/checks/protocol-listener/mqtt")[0] == 503


def plan_everything(api):
    limit = {"pattern": "^n$", "definition": {"max-length": 0}}
    for request in (
        {"method": "PUT", "path": "policies/v/n", "body": limit},
        {"method": "DELETE", "path": "users/guest"},
        {"method": "DELETE", "path": "vhosts/v"},
    ):
        api.do("POST", "plan", {"requests": [request]})
    for address in "apply", "apply/v":
        api.do("POST", address, {"definitions": {"queues": []}, "prune": ".", "dry_run": True})


def change_everything(api):
    for method in ("POST", "DELETE"):
        api.do(method, "vhosts/v/deletion/protection")
    link = api.get("federation-links")[0]
    api.do("DELETE", path("federation-links", "vhost", "v", link["id"], link["node"], "restart"))
    api.do("DELETE", "shovels/vhost/v/n/restart")
    for address in ("queues/v/q", "shovels/v/n", UPSTREAM):
        api.do("PUT", f"{address}/pause")
        api.do("PUT", f"{address}/resume")
    api.put("queues/v/q/arguments", {"x-max-length": 50})
    api.put("cluster-name", {"name": "n"})
    api.put("topic-permissions/v/guest", OBJECTS["topic-permissions/v/n"])
    api.do("PUT", "feature-flags/quorum_queue/enable")
    api.do("POST", "queues/v/q/retry-now")
    api.do("POST", "rebalance/queues")
    api.do("POST", "definitions", {"queues": []})
    api.do("POST", "definitions/v", {"queues": []})
    api.do("POST", "users/bulk-delete", {"users": ["missing"]})
    api.do("POST", "auth/hash_password", {"password": "p"})
    for address in (
        "queues/v/q/contents?report=true",
        "shovels/vhost/v/n",
        "bindings/v/e/n/q/n/n",
        "topic-permissions/v/guest/n",
        "connections/username/n",
    ):
        api.do("DELETE", address)
