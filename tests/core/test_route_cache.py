"""Cached routes must equal the routes that are computed from scratch, whatever the bindings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.core import route_cache
from amqbroker.core.vhost import CLASS_ROUTES_ADMITTED_MAX, VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination
from amqbroker.queues.context import QueueContext
from amqbroker.queues.queue import Queue
from amqbroker.wire.properties import encode_header

DESTINATIONS = st.sampled_from(
    [Destination(QUEUE, "a"), Destination(QUEUE, "b"), Destination(EXCHANGE, "amq.direct")]
)
HEADERS = st.dictionaries(st.sampled_from("abc"), st.sampled_from([1, "1", None]))


def keys(*words):
    return st.lists(st.sampled_from(words), max_size=3).map(".".join)


def make_vhost():
    """Return a virtual host whose queue `c` is reached through amq.direct with the key `x`."""
    vhost = VirtualHost("/", None)
    for number, name in enumerate("abc", 1):
        vhost.add_queue(Queue(QueueContext(), number, name, False, False, 0, {}))
    vhost.bind(vhost.exchange("amq.direct"), Binding(Destination(QUEUE, "c"), "x", {}))
    return vhost


def toggle(vhost, exchange, binding):
    if exchange.find(binding.destination, binding.key, binding.arguments) is None:
        vhost.bind(exchange, binding)
    else:
        vhost.unbind(exchange, binding)


def topic_address(key):
    return b"\x09amq.topic" + bytes([len(key)]) + key.encode()


@pytest.mark.long
@given(
    st.lists(st.tuples(DESTINATIONS, keys("a", "b", "", "*", "#")), max_size=6),
    st.lists(keys("a", "b", "x", "y", "", "*"), max_size=8),
)
def test_cached_topic_routes_equal_uncached_ones(changes, routing_keys):
    vhost = make_vhost()
    exchange = vhost.exchange("amq.topic")
    for destination, pattern in changes + changes[:2]:
        toggle(vhost, exchange, Binding(destination, pattern, {}))
        for key in [*routing_keys, "y", "x"]:
            expected = vhost.find_queues(exchange, [key], None).queues
            assert vhost.route(topic_address(key)).queues == expected


@given(
    st.lists(st.tuples(DESTINATIONS, HEADERS, st.sampled_from(["all", "any"])), max_size=5),
    st.lists(HEADERS, max_size=6),
    st.sampled_from([None, "amq.direct"]),
)
def test_cached_headers_routes_equal_uncached_ones(changes, messages, alternate):
    vhost = make_vhost()
    exchange = vhost.exchange("amq.headers")
    exchange.alternate = alternate
    for destination, conditions, mode in changes + changes[:2]:
        toggle(vhost, exchange, Binding(destination, "", {"x-match": mode, **conditions}))
        for headers in messages:
            expected = vhost.find_queues(exchange, ["x"], headers).queues
            found = vhost.route_by_headers_class(exchange, encode_header(0, {"headers": headers}))
            assert found is None or found == expected


def test_keys_that_match_the_same_bindings_share_one_cached_route():
    vhost = make_vhost()
    vhost.bind(vhost.exchange("amq.topic"), Binding(Destination(QUEUE, "a"), "order.*", {}))
    for number in range(2 * CLASS_ROUTES_ADMITTED_MAX):
        assert vhost.route(topic_address(f"order.{number}")).queues == [vhost.queue("a")]
    assert vhost.class_routes.count == 1
    assert len(vhost.routes) == CLASS_ROUTES_ADMITTED_MAX


def test_the_number_of_cached_route_classes_is_bounded():
    vhost = make_vhost()
    exchange = vhost.exchange("amq.headers")
    vhost.bind(exchange, Binding(Destination(QUEUE, "a"), "", {"id": 0}))
    for number in range(route_cache.CLASSES_MAX + 1):
        header = encode_header(0, {"headers": {"id": number}})
        assert len(vhost.route_by_headers_class(exchange, header)) == (number == 0)
    assert vhost.class_routes.count == 1
