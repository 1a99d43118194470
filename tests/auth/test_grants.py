"""An external user's grants decide the user's permissions on an AMQP connection."""

import pytest

from tests.support.auth.directory import Directory
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer


@pytest.fixture
def bob():
    cluster = MemoryCluster()
    for node in "abc":
        broker(cluster, node).authenticators.add("directory", Directory("bob", cached=True))
    peer = Peer(cluster.nodes["c"].transport())
    peer.handshake("bob", "bob")
    return peer.open_channel()


def test_grants_decide_resource_and_topic_permissions(bob):
    bob.declare_exchange("ext", "topic")
    bob.declare_queue("ext")
    bob.bind("ext", "ext", "ext.#")
    bob.publish(b"allowed", exchange="ext", key="ext.a")
    assert bob.must_get("ext").body == b"allowed"
    bob.publish(b"refused", exchange="ext", key="other")
    bob.expect_channel_close(403)
