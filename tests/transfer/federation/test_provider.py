"""The federation links that policies and upstreams create."""

import re

import pytest

from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.management.errors import ManagementError
from amqbroker.management.parameters import import_parameter, set_global_parameter, set_parameter
from amqbroker.management.policies import set_policy
from amqbroker.transfer.federation.provider import FederationProvider
from tests.support.node import MemoryNode

UPSTREAM = "federation-upstream"
ALL = {"federation-upstream-set": "all"}


@pytest.fixture
def node():
    """A node in the cluster `east` with the upstream `up`."""
    node = MemoryNode()
    set_global_parameter(node.broker, "cluster_name", "east")
    set_parameter(node.broker, "/", UPSTREAM, "up", {"uri": "amqp://west"})
    return node


def links(node, pattern, definition):
    set_policy(node.broker, "/", "p", pattern, definition)
    found = FederationProvider().links(node.broker, node.vhost())
    return {link.id.name: link for link in found if link is not None}


def test_default_internal_and_exclusive_objects_are_not_federated(node):
    ch = node.channel()
    ch.declare_exchange("x")
    ch.declare_exchange("x-inner", internal=True)
    ch.declare_queue("x")
    ch.declare_queue("x-buffer", arguments={"x-internal-purpose": "federation"})
    ch.declare_queue("x-private", exclusive=True)
    assert list(links(node, "^(x.*|)$", ALL)) == ["exchange x from up", "queue x from up"]


def test_only_home_partitions_get_links(node):
    node.channel().declare_exchange("p", "x-consistent-hash", arguments={"x-partitions": 3})
    found = links(node, "^p", {**ALL, "partition-homes": ["east", "west"]})
    assert list(found) == ["queue p-0 from up", "queue p-2 from up"]


def test_two_links_never_share_an_upstream_queue(node):
    node.channel().declare_exchange("x")
    set_parameter(node.broker, "/", UPSTREAM, "up2", {"uri": "amqp://ann:pw@west:5672"})
    members = [{"upstream": name} for name in ("up", "up", "up2")]
    set_parameter(node.broker, "/", "federation-upstream-set", "some", members)
    found = links(node, "^x$", {"federation-upstream-set": "some"})
    assert {name: link.error for name, link in found.items()} == {
        "exchange x from up": "",
        "exchange x from up2": "upstream 'up' federates the same exchange already",
    }


@pytest.mark.parametrize(
    ("exchange", "vhost", "name"),
    [
        ("x", "/", "federation: x -> east"),
        ("y", "/", "federation: y -> east:x"),
        ("x", "v", "federation: x -> east:/:x"),
    ],
)
def test_upstream_queues_have_the_names_that_rabbitmq_gives_them(node, exchange, vhost, name):
    node.channel().declare_exchange("x")
    value = {"uri": "amqp://west", "exchange": exchange}
    set_parameter(node.broker, "/", UPSTREAM, "up", value)
    [link] = links(node, "^x$", ALL).values()
    assert link.queue_name(vhost) == name


def test_long_queue_names_are_shortened_and_stay_distinct(node):
    for suffix in "ab":
        node.channel().declare_exchange("x" * 126 + suffix)
    names = {link.queue_name("v") for link in links(node, "^x", ALL).values()}
    assert [len(name) for name in names] == [253, 253]


def test_an_invalid_upstream_is_not_stored(node):
    with pytest.raises(ManagementError, match="not found in bad"):
        set_parameter(node.broker, "/", UPSTREAM, "bad", {})
    assert list(node.vhost().parameters) == [(UPSTREAM, "up")]


def test_the_first_active_upstream_makes_the_default_cluster_name_unique():
    node = MemoryNode()
    import_parameter(node.broker, "/", UPSTREAM, "paused", {"uri": "amqp://west"}, True)
    assert cluster_name(node.broker) == "amqbroker"
    set_parameter(node.broker, "/", UPSTREAM, "up", {"uri": "amqp://west"})
    name = cluster_name(node.broker)
    assert re.fullmatch(r"amqbroker-\d{8}", name)
    set_parameter(node.broker, "/", UPSTREAM, "other", {"uri": "amqp://north"})
    node.run()
    node.restart(clean=False)
    assert cluster_name(node.broker) == name
