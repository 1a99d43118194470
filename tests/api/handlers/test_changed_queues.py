"""Pausing and changing queues over HTTP while they are in use, and the permissions required."""

from contextlib import suppress

import pika
from pika.exceptions import AMQPConnectionError

from tests.support.admin.api import path

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def test_a_paused_queue_is_still_paused_after_kill_9(api):
    place = "queues/%2F/in-use"
    api.put(place, {"durable": True})
    with suppress(AMQPConnectionError), api.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "in-use", b"1", PERSISTENT)
        assert api.put(f"{place}/pause", None) == 204
        assert api.put(f"{place}/arguments", {"x-max-length": 3, "x-queue-type": "quorum"}) == 204
        channel.basic_publish("", "in-use", b"2", PERSISTENT)
        api.running.kill()
    api.running.restart()
    found = api.get(place)
    assert found["state"] == "paused"
    assert found["arguments"] == {"x-max-length": 3, "x-queue-type": "quorum"}
    with api.connect() as connection:
        channel = connection.channel()
        # Redeclare with the original arguments.
        channel.queue_declare("in-use", durable=True)
        bodies = []
        channel.basic_consume("in-use", lambda *got: bodies.append(got[3]), auto_ack=True)
        assert channel.basic_get("in-use") == (None, None, None)
        body = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
        status, (first,) = api.ask("POST", f"{place}/get", body | {"count": 1})
        assert (status, first["payload"]) == (200, "1")
        assert api.put(f"{place}/resume", None) == 204
        while not bodies:
            connection.process_data_events(time_limit=5)
        assert bodies == [b"2"]


def test_pausing_or_changing_a_queue_needs_the_configure_permission(api):
    api.put("queues/%2F/guarded", {"durable": True})
    permissions = {"configure": "^mine", "write": ".*", "read": ".*"}
    api.put(f"permissions/{path('/', 'management')}", permissions)
    user = api.as_user("management")
    for what, body in (("pause", None), ("resume", None), ("arguments", {"x-max-length": 1})):
        assert user.ask("PUT", f"queues/%2F/guarded/{what}", body)[0] == 401
        assert user.ask("PUT", f"queues/%2F/mine/{what}", body)[0] == 404
    status, refusal = api.ask("PUT", "queues/%2F/guarded/arguments", {"x-max-priority": 3})
    assert status == 400
    assert refusal["reason"].startswith("cannot change x-max-priority ")


def test_an_http_publish_above_the_rate_limit_gets_429(api):
    api.put("queues/%2F/limited", {})
    api.put(f"user-limits/{path('other', 'max-publish-rate')}", {"value": 0})
    api.put(f"vhost-limits/{path('/', 'max-publish-byte-rate')}", {"value": 1})
    body = {"routing_key": "limited", "payload": "m" * 100, "payload_encoding": "string"}
    body["properties"] = {}
    publish = "exchanges/%2F/amq.default/publish"
    try:
        assert api.ask("POST", publish, body)[0] == 200
        assert api.ask("POST", publish, body)[0] == 429
    finally:
        api.ask("DELETE", f"vhost-limits/{path('/', 'max-publish-byte-rate')}")
    assert api.ask("POST", publish, body)[0] == 200
