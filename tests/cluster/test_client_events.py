"""Events about clients whose queue or user the controller deletes."""

import pytest

from amqbroker.exchanges.registry import EVENT_EXCHANGE
from amqbroker.management.access.users import delete_user
from tests.support.peer import Peer


def _channel(node, *login):
    peer = Peer(node.transport())
    peer.handshake(*login)
    return peer.open_channel()


@pytest.mark.parametrize("listener_node", "ab")
@pytest.mark.parametrize(
    ("deleted", "closed"), [("queue", []), ("user", ["channel.closed", "connection.closed"])]
)
def test_a_deletion_and_its_effects_are_each_reported_once(cluster, listener_node, deleted, closed):
    consumer = _channel(cluster.nodes["b"], "alice", "alice-pw")
    consumer.declare_queue("mine-q")
    consumer.consume("mine-q")
    listener = _channel(cluster.nodes[listener_node])
    listener.declare_queue("events", durable=True, arguments={"x-queue-type": "quorum"})
    for key in ("*.deleted", "*.closed"):
        listener.bind("events", EVENT_EXCHANGE, key)
    if deleted == "queue":
        listener.delete_queue("mine-q")
    else:
        delete_user(cluster.administered, "alice")
    cluster.advance(0.1)
    events = iter(lambda: listener.get("events", no_ack=True), None)
    names = sorted(event.routing_key for event in events)
    assert names == [*closed, "consumer.deleted", f"{deleted}.deleted"]
