"""Publishes to a queue, and waits for its counts, through the HTTP API."""

from __future__ import annotations

import time

MESSAGE = {
    "properties": {"delivery_mode": 2, "headers": {"h": 1}},
    "routing_key": "q",
    "payload": "hello",
    "payload_encoding": "string",
}


def publish(api, **more):
    return api.ask("POST", "exchanges/%2F/amq.default/publish", {**MESSAGE, **more})


def wait_for_queue(api, path, **wanted):
    """Ask until a queue has these figures."""
    end = time.monotonic() + 10
    while time.monotonic() < end:
        found = api.get(path)
        if all(found[name] == value for name, value in wanted.items()):
            return
    raise AssertionError((wanted, {name: found[name] for name in wanted}))
