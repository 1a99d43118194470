"""The exchange that federation links declare upstream."""

import pytest

from amqbroker.errors import ChannelException
from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.exchanges.registry import DELAYED, FEDERATION_UPSTREAM, make_exchange

ARGUMENTS = {"x-max-hops": 2, "x-downstream-name": "east", "x-downstream-vhost": "v"}
EAST = {"cluster-name": "east", "vhost": "v"}
WEST = {"cluster-name": "west", "vhost": "v"}


@pytest.mark.parametrize(
    ("hops", "is_routed"),
    [
        (None, True),
        ([WEST], True),
        ([{**EAST, "vhost": "other"}], True),
        ([EAST], False),
        ([WEST, WEST], False),
        ("set by a publisher", True),
        ([7], True),
    ],
)
def test_messages_that_looped_or_travelled_too_far_are_dropped(hops, is_routed):
    exchange = make_exchange("x", FEDERATION_UPSTREAM, True, True, True, ARGUMENTS)
    exchange.bind(Destination(QUEUE, "q"), "", {})
    assert bool(exchange.route("any", {"x-received-from": hops})) == is_routed


@pytest.mark.parametrize("arguments", [{}, {"x-max-hops": "2"}, {"x-max-hops": True}])
def test_x_max_hops_is_required_and_must_be_an_integer(arguments):
    with pytest.raises(ChannelException, match="x-max-hops must be an integer"):
        make_exchange("x", FEDERATION_UPSTREAM, True, True, True, arguments)


def test_the_federation_upstream_type_cannot_be_an_x_delayed_type():
    arguments = {**ARGUMENTS, "x-delayed-type": FEDERATION_UPSTREAM}
    with pytest.raises(ChannelException, match="cannot be delayed"):
        make_exchange("x", DELAYED, True, False, False, arguments)
