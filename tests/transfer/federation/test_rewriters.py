"""The addresses and headers of federated messages."""

import pytest

from amqbroker.queues.link_ids import LinkIdGenerator, without_link_id
from amqbroker.transfer.federation.rewriters import (
    ExchangeRewriter,
    FederationRewriter,
    QueueRewriter,
)
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import decode_properties, encode_header, headers_of

HOP = {"uri": "amqp://east", "exchange": "up", "cluster-name": "east", "vhost": "/"}
NORTH = {"cluster-name": "north", "vhost": "/"}
WEST = {"cluster-name": "west", "vhost": "/"}


def delivery(address=b"\x02up\x01k", *, redelivered=False, **properties):
    return Delivery(1, redelivered, address, encode_header(0, properties), b"")


def exchange_rewriter():
    return ExchangeRewriter(
        trusts_user_id=False, hop=HOP, exchange="x", cluster="west", vhost="/", max_hops=2
    )


def queue_rewriter(uri="amqp://east"):
    return QueueRewriter(trusts_user_id=False, link_ids=LinkIdGenerator(None), uri=uri, queue="q")


@pytest.mark.parametrize("redelivered", [False, True])
@pytest.mark.parametrize(
    ("headers", "earlier_hops"),
    [({}, []), ({"x-received-from": [NORTH]}, [NORTH]), ({"x-received-from": "junk"}, [])],
)
def test_an_exchange_link_prepends_its_hop(headers, earlier_hops, redelivered):
    message = delivery(redelivered=redelivered, headers={"n": 1, **headers})
    assert exchange_rewriter().rewrite(message)
    assert message.address == b"\x01x\x01k"
    hops = [{**HOP, "redelivered": redelivered}, *earlier_hops]
    assert headers_of(message.header) == {"x-received-from": hops, "n": 1}


@pytest.mark.parametrize("hops", [[WEST], [NORTH, NORTH]])
def test_an_exchange_link_drops_messages_that_looped_or_travelled_too_far(hops):
    assert not exchange_rewriter().rewrite(delivery(headers={"x-received-from": hops}))


def test_a_queue_link_records_the_address_of_each_message():
    rewriter = queue_rewriter()
    for address, exchange, key in [(b"\x01a\x01k", "a", "k"), (b"\x00\x01\xff", "", b"\xff")]:
        message = delivery(address, headers={"x-original-exchange": "stale"})
        assert rewriter.rewrite(message)
        assert message.address == b"\x00\x01q"
        assert b"stale" not in message.header
        assert headers_of(without_link_id(message.header)) == {
            "x-original-exchange": exchange,
            "x-original-routing-key": key,
            "x-received-from": [
                {"uri": "amqp://east", "queue": "q", "redelivered": False, "visit-count": 1}
            ],
        }


def test_the_headers_of_a_message_that_keeps_moving_between_queues_do_not_grow():
    message = delivery(headers={"CC": ["other"]})
    for uri in ["amqp://east", "amqp://west"] * 3:
        queue_rewriter(uri).rewrite(message)
    headers = headers_of(without_link_id(message.header))
    hops = [(hop["uri"], hop["visit-count"]) for hop in headers.pop("x-received-from")]
    assert hops == [("amqp://west", 3), ("amqp://east", 3)]
    assert headers == {
        "x-original-exchange": "up",
        "x-original-routing-key": "k",
        "x-original-cc": ["other"],
    }


@pytest.mark.parametrize("count", ["many", -1, 2**63 - 1])
def test_an_unusable_visit_count_starts_again(count):
    hop = {"uri": "amqp://east", "queue": "q", "visit-count": count}
    message = delivery(headers={"x-received-from": [hop]})
    queue_rewriter().rewrite(message)
    assert headers_of(without_link_id(message.header))["x-received-from"][0]["visit-count"] == 1


@pytest.mark.parametrize(
    ("rewriter", "user_id"),
    [
        (FederationRewriter(True, True), "ann"),
        (FederationRewriter(True, False), None),
        (exchange_rewriter(), None),
        (queue_rewriter(), None),
    ],
)
def test_user_id_is_forwarded_only_over_a_trusted_link(rewriter, user_id):
    message = delivery(user_id="ann", app_id="shop")
    rewriter.rewrite(message)
    properties = decode_properties(message.header)
    assert (properties.get("user_id"), properties["app_id"]) == (user_id, "shop")
