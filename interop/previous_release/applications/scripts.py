"""Operators' scripts on the HTTP API."""

import json
import subprocess
import sys

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import MIB, await_ready_count, fill
from interop.previous_release.deployment import FIRST, LAST, NODE, TIMEOUT_S
from interop.previous_release.phases import Phase


def queue_export(tenant):
    """A script saves a queue with one request, and leaves the messages in it."""
    tenant.await_phase(Phase.EXPORT)
    count = len(fill(tenant, "failed", [MIB] * 15, node=LAST))
    request = {"count": count, "ackmode": "reject_requeue_true", "encoding": "base64"}
    rows = tenant.deployment.api("POST", f"queues/{tenant.vhost}/failed/get", request)
    tenant.check("saved messages", len(rows), count)
    await_ready_count(tenant, "failed", lambda ready: ready == count)
    request["ackmode"] = "ack_requeue_true"
    status, _ = tenant.deployment.request("POST", f"/api/queues/{tenant.vhost}/failed/get", request)
    tenant.check("status with ack_requeue_true", status, 200)
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/failed")


@only_on(NODE)
def large_export(tenant):
    """A script takes 50 MiB out of a queue with one request, which its container can hold."""
    tenant.await_phase(Phase.LARGE_EXPORT)
    ids = fill(tenant, "failed", [MIB] * 50)
    request = {"count": 10_000, "ackmode": "ack_requeue_false", "encoding": "auto"}
    rows = tenant.deployment.api("POST", f"queues/{tenant.vhost}/failed/get", request)
    tenant.check("saved messages", len(rows), len(ids))
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/failed")


def provisioning(tenant):
    """A script creates a route, tests it, makes the usual mistakes, and cleans up."""
    queue, exchange = f"queues/{tenant.vhost}/orders", f"exchanges/{tenant.vhost}/shop"
    message = {"routing_key": "a.b", "payload": "é", "payload_encoding": "string", "properties": {}}
    get = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
    steps = {
        "missing queue": ("GET", queue),
        "declare exchange": ("PUT", exchange, {"type": "topic"}),
        "declare queue": ("PUT", queue, {"durable": True}),
        "declare again": ("PUT", queue, {"durable": "true"}),
        "declare differently": ("PUT", queue, {"durable": False}),
        "bind": ("POST", f"bindings/{tenant.vhost}/e/shop/q/orders", {"routing_key": "a.*"}),
        "publish": ("POST", f"{exchange}/publish", message),
        "list": ("GET", f"queues/{tenant.vhost}?columns=name,durable,arguments,type"),
        "delete if empty": ("DELETE", f"{queue}?if-empty=true"),
        "get": ("POST", f"{queue}/get", get),
        "purge": ("DELETE", f"{queue}/contents"),
        "delete": ("DELETE", queue),
    }
    for name, (method, path, *body) in steps.items():
        status, text = tenant.deployment.request(method, f"/api/{path}", *body)
        tenant.note(name, [status, json.loads(text or "null")])


def rabbitmqadmin(tenant):
    """A machine that has only Python downloads the broker's `rabbitmqadmin`."""
    script = tenant.directory / "rabbitmqadmin"
    script.write_bytes(tenant.deployment.request("GET", "/cli/rabbitmqadmin")[1])
    # -I and -S leave only the standard library.
    command = [sys.executable, "-I", "-S", script, "--host=127.0.0.1", f"--vhost={tenant.vhost}"]
    command += [f"--port={tenant.deployment.http_ports[FIRST]}", "--format=tsv"]
    for words in (
        "declare queue name=jobs",
        "publish routing_key=jobs payload=hello",
        "get queue=jobs ackmode=ack_requeue_false",
    ):
        done = subprocess.run(
            [*command, *words.split()], capture_output=True, text=True, timeout=TIMEOUT_S, env={}
        )
    outcome = "hello" in done.stdout or done.stderr.splitlines()[-1:]
    tenant.check("gets the message that it published", outcome, True)
