"""A federated exchange keeps its upstream bindings and messages through changes at either end."""

import pytest
from pamqp.commands import Exchange

from tests.support.links.sites import FULL, imitate_rabbitmq, numbers
from tests.support.transports import NodeBroker
from tests.transfer.federation.sites import ALL_UPSTREAMS, Sites


def federate(exchange_type, binding=None, queue=None, is_rabbitmq=False):
    sites = Sites(up=NodeBroker(), down=NodeBroker())
    if is_rabbitmq:
        imitate_rabbitmq(sites.sites["up"])
    down = sites.channel("down")
    down.declare_exchange("e", exchange_type, durable=True)
    down.declare_queue("q", arguments=queue)
    down.bind("q", "e", "", arguments=binding)
    sites.add_upstream("down", "up")
    sites.set_policy("down", "^e$", ALL_UPSTREAMS)
    return sites, sites.channel("up"), down


@pytest.mark.parametrize("is_rabbitmq", [False, True])
def test_all_with_x_bindings_are_forwarded(is_rabbitmq):
    binding = {"x-match": "all-with-x", "x-tenant": "7"}
    sites, up, down = federate("headers", binding, is_rabbitmq=is_rabbitmq)
    for tenant in "78":
        up.publish(tenant.encode(), exchange="e", headers={"x-tenant": tenant})
    sites.run()
    assert down.get_bodies("q") == [b"7"]


def test_a_recreated_upstream_exchange_is_bound_again():
    sites, up, down = federate("fanout")
    up.call(Exchange.Delete(exchange="e"), Exchange.DeleteOk)
    up.declare_exchange("e", "fanout", durable=True)
    sites.advance(11)
    up.publish(b"m", exchange="e")
    sites.run()
    assert down.get_bodies("q") == [b"m"]


def test_messages_waiting_upstream_survive_clearing_and_restoring_the_federation_policy():
    sites, up, down = federate("fanout", queue=FULL)
    for body in numbers(4):
        up.publish(body, exchange="e")
    sites.run()
    sites.clear_policy("down")
    received = down.get_bodies("q")
    sites.set_policy("down", "^e$", ALL_UPSTREAMS)
    assert received + down.get_bodies("q") == numbers(4)
