"""Send the same requests to RabbitMQ and amqbroker, and compare the status, headers and structure
of the responses.

A field differs if only one broker has it, or if its type differs. DIFFERENCES.md lists the
intended differences with their reasons.
"""

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import pika

from interop.management.api import Answer, Api, path

PAGE: Final = Path(__file__).with_name("DIFFERENCES.md")
# A row of the table of differences: request, field and reason.
ROW: Final = re.compile(r"^\| (`[^|]+`) \| (`[^|]+`) \| [^|]+ \|$", re.MULTILINE)
VHOST: Final = "side by side"
QUEUE: Final = "q/1 <b>"

QUORUM: Final = {"durable": True, "arguments": {"x-queue-type": "quorum"}}

Step = tuple[str, str, object]


def steps(connection: str) -> Iterator[Step]:
    """Yield the requests, in order."""
    queue = path("queues", VHOST, QUEUE)
    exchange = path("exchanges", VHOST, "x")
    binding = path("bindings", VHOST, "e", "x", "q", QUEUE)
    yield "PUT", path("queues", VHOST, QUEUE), {"durable": True, "arguments": {}}
    yield "PUT", path("queues", VHOST, QUEUE), {"durable": True}
    yield "PUT", path("queues", VHOST, QUEUE), {"durable": False}
    yield "PUT", path("queues", VHOST, "quorum"), QUORUM
    yield "PUT", exchange, {"type": "topic", "arguments": {"alternate-exchange": "amq.fanout"}}
    yield "PUT", path("exchanges", VHOST, "bad"), {"type": "nope"}
    yield "PUT", path("exchanges", VHOST, "bad"), {}
    yield "POST", binding, {"routing_key": "a.#"}
    yield "POST", binding, {"routing_key": "a.#", "arguments": {"k": "v"}}
    message = {
        "properties": {"content_type": "text/plain", "headers": {"h": 1}},
        "routing_key": "a.b",
        "payload": "hello",
        "payload_encoding": "string",
    }
    yield "POST", f"{exchange}/publish", message
    yield "POST", f"{exchange}/publish", {**message, "payload_encoding": "rot13"}
    yield "POST", f"{exchange}/publish", {}
    take = {"count": 5, "ackmode": "ack_requeue_true", "encoding": "auto"}
    yield "POST", f"{queue}/get", take
    yield "POST", f"{queue}/get", {**take, "encoding": "base64", "truncate": 2}
    yield "POST", f"{queue}/get", {"count": 1}
    yield "PUT", "users/ann", {"password": "secret", "tags": "monitoring,other"}
    yield "PUT", "users/ann", {"password": "secret", "tags": ""}
    yield "PUT", "users/bob", {}
    yield "PUT", path("permissions", VHOST, "ann"), {"configure": "", "write": "", "read": ".*"}
    yield "PUT", path("permissions", VHOST, "nobody"), {"configure": "", "write": "", "read": ""}
    yield "PUT", path("policies", VHOST, "p"), {"pattern": "^q", "definition": {"max-length": 9}}
    yield "PUT", path("policies", VHOST, "p"), {"pattern": "^q", "definition": {"nonsense": 9}}
    yield "PUT", path("vhost-limits", VHOST, "max-queues"), {"value": 100}
    yield "PUT", path("user-limits", "ann", "max-connections"), {"value": 5}
    yield "PUT", "global-parameters/tools", {"value": {"a": 1}}
    yield from _reads(connection)
    yield "DELETE", f"{queue}?if-empty=true", None
    yield "DELETE", f"{queue}/contents", None
    yield "DELETE", f"{binding}/a.%2523", None
    yield "DELETE", queue, None
    yield "DELETE", exchange, None
    yield "DELETE", path("policies", VHOST, "p"), None
    yield "DELETE", path("permissions", VHOST, "ann"), None
    yield "DELETE", "global-parameters/tools", None
    yield "DELETE", "users/ann", None
    yield "DELETE", "users/ann", None
    yield "DELETE", path("connections", connection), None
    yield "DELETE", path("vhosts", VHOST), None


def _reads(connection: str) -> Iterator[Step]:
    """Yield the read-only requests."""
    queue = path("queues", VHOST, QUEUE)
    exchange = path("exchanges", VHOST, "x")
    binding = path("bindings", VHOST, "e", "x", "q", QUEUE)
    for name in READ:
        yield "GET", name, None
    yield "GET", f"{queue}?msg_rates_age=60&msg_rates_incr=5&lengths_age=60&lengths_incr=5", None
    yield "GET", f"{queue}/bindings", None
    yield "GET", f"{exchange}/bindings/source", None
    yield "GET", f"{exchange}/bindings/destination", None
    yield "GET", exchange, None
    yield "GET", binding, None
    yield "GET", f"{binding}/a.%2523", None
    yield "GET", path("queues", VHOST, "quorum"), None
    yield "GET", path("connections", connection), None
    yield "GET", f"{path('connections', connection)}/channels", None
    yield "GET", path("channels", f"{connection} (1)"), None
    for kind in ("queues", "exchanges", "bindings", "policies", "consumers", "vhost-limits"):
        yield "GET", path(kind, VHOST), None
        yield "GET", path(kind, "no such one"), None
    for kind in ("queues", "exchanges", "policies"):
        yield "GET", path(kind, VHOST, "none"), None
        yield "DELETE", path(kind, VHOST, "none"), None
    for target in MISSING:
        yield "GET", target, None
        yield "DELETE", target, None
    yield "GET", path("vhosts", VHOST), None
    yield "GET", path("vhosts", VHOST, "permissions"), None
    yield "GET", path("aliveness-test", VHOST), None
    yield "GET", path("definitions", VHOST), None


# Single items that do not exist. Tools such as Terraform take 404 to mean that one was deleted.
MISSING: Final = (
    *("permissions/%2F/ann", "permissions/%2F/nobody", "permissions/none/ann"),
    *("topic-permissions/%2F/ann", "topic-permissions/%2F/nobody", "topic-permissions/none/ann"),
    *("operator-policies/%2F/none", "parameters/shovel/%2F/none", "global-parameters/none"),
    *("vhosts/none", "connections/none", "bindings/%2F/e/amq.direct/e/amq.topic/none"),
)
READ: Final = (
    *("channels/none", "user-limits/nobody", "users/nobody/permissions"),
    *("users/nobody/topic-permissions", "vhosts/none/topic-permissions"),
    *("bindings/%2F/e/none/q/none", "bindings/none/e/none/e/none", "queues/none/none/bindings"),
    *("exchanges/%2F/none/bindings/source", "exchanges/none/none/bindings/destination"),
    *("overview", "cluster-name", "nodes", "extensions", "connections", "channels", "consumers"),
    *("exchanges", "queues", "queues?page=1&page_size=1", "queues?page=9", "bindings", "vhosts"),
    *("queues?columns=name,message_stats.publish&sort=name&sort_reverse=true", "whoami", "auth"),
    *("users", "users/ann", "users/nobody", "users/without-permissions", "users/ann/permissions"),
    *("permissions", "topic-permissions", "parameters", "global-parameters", "policies"),
    *("operator-policies", "vhost-limits", "user-limits", "feature-flags", "definitions"),
    *("health/checks/alarms", "health/checks/local-alarms", "health/checks/virtual-hosts"),
    *("health/checks/port-listener/1", "health/checks/protocol-listener/amqp091"),
    *("health/checks/node-is-quorum-critical", "healthchecks/node", "nowhere", "queues/%2F/"),
)


def shape(document: Any, at: str = "") -> dict[str, str]:
    """Return the type of every field by its path. All items of a list share one path."""
    if isinstance(document, dict):
        found = {at: "object"}
        if at.endswith("cluster_state"):
            return found  # Its keys are node names.
        for name, value in document.items():
            found.update(shape(value, f"{at}.{name}"))
        return found
    if isinstance(document, list):
        found = {at: "list"}
        for value in document:
            found.update(shape(value, f"{at}[]"))
        return found
    kinds = {bool: "bool", int: "number", float: "number", str: "text", type(None): "null"}
    return {at: kinds[type(document)]}


def differences(theirs: Answer, ours: Answer) -> Iterator[str]:
    """Yield one line for each field that differs."""
    if theirs.status != ours.status:
        yield f"status: {theirs.status}, not {ours.status}"
    for name in ("content-type", "location", "www-authenticate"):
        if (name in theirs.headers) != (name in ours.headers):
            yield f"header {name}: {theirs.headers.get(name)}, not {ours.headers.get(name)}"
    one, other = shape(theirs.document), shape(ours.document)
    for field in sorted(one.keys() | other.keys()):
        parent = field.rpartition(".")[0]
        if parent and (parent in one) != (parent in other):
            continue  # Already reported for the parent.
        if one.get(field) != other.get(field):
            yield f"{field}: {one.get(field, 'nothing')}, not {other.get(field, 'nothing')}"


def run(theirs: Api, ours: Api, uris: tuple[str, str]) -> list[str]:
    """Return the unlisted differences, and the listed ones that did not occur."""
    listed = {(request.strip("`"), field.strip("`")): False for request, field in _rows()}
    problems = []
    plays = []
    connections = []
    for api, uri in zip((theirs, ours), uris, strict=True):
        api.ask("PUT", path("vhosts", VHOST), {"description": "both"})
        connection, name = _connect(api, uri)
        connections.append(connection)
        plays.append(steps(name))
    for (method, target, body), (_, own_target, _) in zip(*plays, strict=True):
        request = f"{method} {re.sub(r'127[^/]*', 'NAME', unquote(target))}"
        if method == "GET":
            _wait_counted(theirs, target)
        answers = theirs.ask(method, target, body), ours.ask(method, own_target, body)
        for difference in differences(*answers):
            field = difference.partition(":")[0]
            known = [row for row in listed if _matches(row, request, field)]
            for row in known:
                listed[row] = True
            if not known:
                problems.append(f"{request}  {difference}")
    for connection in connections:
        try:
            connection.close()
        except pika.exceptions.AMQPError:
            continue  # One of the requests closed it.
    problems += [f"listed, but not found: {row}" for row, was_met in listed.items() if not was_met]
    return problems


def _rows() -> list[tuple[str, str]]:
    return ROW.findall(PAGE.read_text(encoding="utf-8"))


def _matches(row: tuple[str, str], request: str, field: str) -> bool:
    """Return whether a listed difference matches. `*` is a wildcard."""
    return all(
        re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), text)
        for pattern, text in zip(row, (request, field), strict=True)
    )


def _connect(api: Api, uri: str) -> tuple[pika.BlockingConnection, str]:
    """Connect a consumer. Return the connection and its name in the API."""
    parameters = pika.URLParameters(uri)
    parameters.virtual_host = VHOST
    connection = pika.BlockingConnection(parameters)
    channel = connection.channel()
    channel.queue_declare("consumed")
    channel.basic_consume("consumed", lambda *_: None)
    channel.basic_publish("", "consumed", b"m")
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline:
        # RabbitMQ lists a connection only after a few seconds.
        found = api.ask("GET", "connections").document
        if found and found[0].get("name") and "user" in found[0]:
            return connection, str(found[0]["name"])
        connection.process_data_events(0.2)
    raise TimeoutError("a connection is not listed")


def _wait_counted(theirs: Api, target: str) -> None:
    """Wait for RabbitMQ's statistics of new queues, which take up to five seconds to appear."""
    if target == READ[0]:
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            queues = theirs.ask("GET", path("queues", VHOST)).document
            if all("messages" in queue for queue in queues):
                return
            time.sleep(0.2)
