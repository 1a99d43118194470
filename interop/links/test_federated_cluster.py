"""A cluster of three amqbrokers and the remote broker federate each other, while a node fails."""

import json

import pika
import pytest

from amqbroker.testing import cluster
from interop.links.sites import ALL_PERMISSIONS, check, numbers, until

QUORUM = {"x-queue-type": "quorum"}
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def cluster_definitions(remote):
    """Return definitions that federate the exchange `x` and the queue `work` from `remote`."""
    upstream = {"uri": remote.uri, "reconnect-delay": 1}
    sections = {
        "permissions": [{"user": "guest", **ALL_PERMISSIONS}],
        "parameters": [{"component": "federation-upstream", "name": "up", "value": upstream}],
        "policies": [
            {"name": "p", "pattern": "^(x|work)$", "definition": {"federation-upstream": "up"}}
        ],
    }
    return {
        "vhosts": [{"name": "/"}],
        "users": [{"name": "guest", "password": "guest", "tags": []}],
        **{name: [{"vhost": "/", **row} for row in rows] for name, rows in sections.items()},
    }


@pytest.fixture
def nodes(pair, remote, tmp_path):
    if not pair.startswith("amqbroker"):
        pytest.skip("the local end is always a cluster of amqbrokers")
    remote.exchange()
    remote.queue("q", bound_to="x", key="k")
    remote.queue("work")
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps(cluster_definitions(remote)))
    with cluster(3, definitions={"file": str(file)}) as running:
        with pika.BlockingConnection(pika.URLParameters(running.urls[0])) as connection:
            channel = connection.channel()
            channel.exchange_declare("x", "topic", durable=True)
            for queue in ("q", "work"):
                channel.queue_declare(queue, durable=True, arguments=QUORUM)
            channel.queue_bind("q", "x", "k")
        # RabbitMQ reads a trailing slash as the virtual host with an empty name.
        uris = [f"{url}%2F" for url in running.urls]
        upstream = {"uri": uris, "reconnect-delay": 1, "queue-type": "quorum"}
        check(remote.put("federation-upstream", "up", upstream))
        check(remote.policy({"federation-upstream": "up"}, "^(x|work)$", "all"))
        until(lambda: len(remote.links("running")) == 2)
        until(lambda: remote.federated_keys() == ["k"])
        yield running
        # Otherwise the remote links would reconnect to nodes that are shutting down.
        check(remote.api("DELETE", f"policies/{remote.vhost}/p"))
        until(lambda: not remote.links())


def receive_all(channel, queue, expected):
    """Consume until the expected bodies have arrived. A failover may deliver some twice."""
    missing = set(expected)
    for method, _, body in channel.consume(queue, inactivity_timeout=30):
        assert method is not None, f"missing from {queue}: {sorted(missing)}"
        channel.basic_ack(method.delivery_tag)
        missing.discard(body.decode())
        if not missing:
            break
    channel.cancel()


def send(channel, exchange, key, prefix):
    """Publish twenty persistent messages, and return their bodies."""
    bodies = [f"{prefix} {number}" for number in numbers(20)]
    for body in bodies:
        channel.basic_publish(exchange, key, body, PERSISTENT)
    return bodies


def check_both_directions(channel, remote, phase):
    sent = send(remote.channel, "x", "k", f"remote {phase}")
    sent += send(channel, "x", "k", f"cluster {phase}")
    for each in (channel, remote.channel):
        receive_all(each, "q", sent)
    receive_all(remote.channel, "work", send(channel, "", "work", f"cluster {phase}"))
    receive_all(channel, "work", send(remote.channel, "", "work", f"remote {phase}"))


def test_messages_cross_in_both_directions_before_and_after_a_failover(nodes, remote):
    with pika.BlockingConnection(pika.URLParameters(nodes.urls[2])) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        check_both_directions(channel, remote, "before")
        # Node 0 is the controller and leads both queues, so it runs both of the cluster's links.
        nodes.stop(0)
        check_both_directions(channel, remote, "after")
