"""The objects that a link's parameter uses."""

import pytest

from amqbroker.exchanges.base import EXCHANGE, QUEUE
from amqbroker.transfer.link_ends import LinkObject, link_objects
from tests.support.links.sites import FAR, Sites, shovel_value

FROM_EXCHANGE = {"src_queue": None, "src_exchange": "amq.topic", "src_exchange_key": "#"}


def shovel_objects(**keys):
    return link_objects("/", "shovel", "s", shovel_value(**keys))


def test_only_local_ends_are_listed():
    assert shovel_objects() == [LinkObject("/", QUEUE, "in", "source")]
    assert shovel_objects(src_uri=FAR, **FROM_EXCHANGE) == []
    found = shovel_objects(src_uri=FAR, dest_uri="amqp:///v", dest_queue=None, dest_exchange="x")
    assert found == [LinkObject("v", EXCHANGE, "x", "destination", None)]


def test_the_own_queue_is_the_one_that_the_shovel_declares():
    sites = Sites()
    sites.push(**FROM_EXCHANGE)
    [name] = sites.sites["here"].broker.vhosts["/"].queues
    assert shovel_objects(**FROM_EXCHANGE) == [
        LinkObject("/", EXCHANGE, "amq.topic", "source", "#"),
        LinkObject("/", QUEUE, name, "own"),
    ]


def test_an_upstream_names_its_sources():
    found = link_objects("v", "federation-upstream", "u", {"uri": "amqp://", "queue": "q"})
    assert found == [LinkObject("v", QUEUE, "q", "source")]


@pytest.mark.parametrize("component", ["shovel", "federation-upstream", "federation-upstream-set"])
@pytest.mark.parametrize("value", [None, [], {}, {"uri": 1}, {"src-uri": "x"}])
def test_an_invalid_value_has_no_objects(component, value):
    assert link_objects("/", component, "s", value) == []
