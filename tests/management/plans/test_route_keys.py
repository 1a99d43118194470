"""The keys that a link is known to forward."""

import json

import pytest

from amqbroker.core.definitions.parameters import Parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Binding
from amqbroker.management.link_index import Link, LinkIndex
from amqbroker.management.plans.route_keys import RouteKeys
from amqbroker.management.route_graph import RouteGraph


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ({"src-queue": "in"}, ["order.*"]),
        ({"src-exchange": "amq.topic", "src-exchange-key": "mail.*"}, ["mail.*"]),
        ({"src-exchange": "amq.topic", "src-exchange-key": "#"}, []),
        ({"src-queue": "in", "src-uri": "amqp://far"}, []),
    ],
)
def test_a_link_forwards_the_keys_that_select_its_messages(source, expected):
    links, value = LinkIndex(), {"src-uri": "amqp://", "dest-uri": "amqp://", "dest-exchange": "x"}
    links.put("/", ("shovel", "s"), Parameter(json.dumps(value | source)))

    def inputs_of(queue):
        return [(name, Binding(queue, "order.*", {})) for name in ("amq.topic", "amq.fanout")]

    keys = RouteKeys(RouteGraph(VirtualHost("/", None), links), inputs_of)
    assert keys.of_link(Link("/", "shovel", "s")) == expected
