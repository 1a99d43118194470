"""Publishes to a queue, and waits for its counts, through the HTTP API."""

from tests.support.polling import wait_until

MESSAGE = {
    "properties": {"delivery_mode": 2, "headers": {"h": 1}},
    "routing_key": "q",
    "payload": "hello",
    "payload_encoding": "string",
}


def publish(api, **more):
    return api.ask("POST", "exchanges/%2F/amq.default/publish", {**MESSAGE, **more})


def wait_for_queue(api, path, **wanted):
    """Wait until the fields of a queue have these values."""
    wait_until(lambda: wanted.items() <= api.get(path).items(), f"{path} has {wanted}")
