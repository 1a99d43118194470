"""Federated queues, which fetch messages from upstream only for local consumers."""

from interop.links.parameters import federate
from interop.links.sites import QUIET_S, numbers, until


def test_queue_fetches_messages_only_for_a_consumer(local, remote):
    local.queue("q", {"x-max-length": 99})
    federate(local, remote, "^q$", "queues")
    assert remote.get(f"queues/{remote.vhost}/q")["arguments"]["x-max-length"] == 99
    remote.publish("q", numbers(3))
    assert local.channel.basic_get("q")[0] is None
    assert remote.settles_at("q", 3)
    assert [body.decode() for _, _, body in local.consume("q", 3)] == numbers(3)
    until(lambda: remote.inspect("q").consumer_count == 0)


def test_a_queue_link_has_rabbitmqs_status_fields_and_headers(local, remote):
    local.queue("q")
    remote.queue("other", bound_to="amq.topic", key="k")
    link = federate(local, remote, "^q$", "queues", queue="other")
    expected = {"type": "queue", "queue": "q", "upstream_queue": "other", "upstream": "up"}
    assert {**expected, "consumer_tag": "federation-link-up"}.items() <= link.items()
    remote.publish("k", exchange="amq.topic", headers={"CC": ["c"]})
    [(method, properties, _)] = local.consume("q", 1)
    assert (method.exchange, method.routing_key) == ("", "q")
    # The header names the downstream queue, not the upstream queue.
    hop = {"uri": remote.public_uri, "queue": "q", "redelivered": False, "visit-count": 1}
    expected = {"x-original-exchange": "amq.topic", "x-original-routing-key": "k"}
    expected |= {"x-original-cc": ["c"], "x-received-from": [hop]}
    assert properties.headers == expected


def test_upstream_consumers_take_precedence_over_the_link(local, remote):
    local.queue("q")
    federate(local, remote, "^q$", "queues")
    local.channel.basic_consume("q", lambda *_: None)
    [link] = until(lambda: remote.get(f"consumers/{remote.vhost}"))
    assert link["arguments"]["x-priority"] == -1
    received = []
    remote.channel.basic_consume("q", lambda *delivery: received.append(delivery), auto_ack=True)
    remote.publish("q", numbers(10))
    until(lambda: remote.connection.process_data_events(0.05) or len(received) == 10)


def test_two_queues_that_federate_each_other_serve_the_side_with_a_consumer(local, middle):
    for site in (local, middle):
        site.queue("q")
    federate(local, middle, "^q$", "queues")
    federate(middle, local, "^q$", "queues", name="back")
    local.publish("q", ["a"])
    assert middle.consume("q", 1, QUIET_S, **{"x-priority": -1}) == []
    assert local.count("q") == 1
    assert middle.consume("q", 1)[0][2] == b"a"
    until(lambda: local.inspect("q").consumer_count == 0)
    middle.publish("q", ["b"])
    assert local.consume("q", 1)[0][2] == b"b"
