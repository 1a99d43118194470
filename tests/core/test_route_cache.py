"""Cached routes must equal the routes that are computed from scratch, whatever the bindings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.core import route_cache
from amqbroker.core.vhost import CLASS_ROUTES_ADMITTED_MAX, VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.queue import Queue
from amqbroker.wire.addresses import encode_address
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
        vhost.add_queue(Queue(QueueContext(FEATURES), number, name, False, False, 0, {}))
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


EXCHANGES = ["amq.topic", "amq.direct", "amq.fanout", "amq.headers", "second"]
BINDINGS = st.builds(
    Binding,
    DESTINATIONS | st.sampled_from([Destination(EXCHANGE, name) for name in EXCHANGES]),
    st.sampled_from(["a", "a.*", "#", "*.b", "x"]),
    st.builds(
        lambda conditions, mode: {"x-match": mode, **conditions},
        HEADERS,
        st.sampled_from(["all", "any"]),
    ),
)


def routed(vhost, exchange, key, headers):
    """Route a message as a channel does."""
    route = vhost.route(encode_address(exchange.name, key))
    if not route.needs_per_message_routing:
        return route.queues
    header = encode_header(0, {"headers": headers})
    found = vhost.class_routes.find(exchange, route.address, header)
    if found is not None:
        return found
    result = vhost.find_queues(exchange, [key], headers, header)
    vhost.cache_class(exchange, route.address, header, result)
    return result.queues


@given(
    st.lists(st.tuples(st.sampled_from(EXCHANGES), BINDINGS), min_size=4, max_size=12),
    st.lists(st.tuples(keys("a", "b", "x", "y"), HEADERS), min_size=4, max_size=10),
    st.dictionaries(st.sampled_from(EXCHANGES), st.sampled_from([*EXCHANGES, "missing"])),
)
def test_cached_routes_through_several_exchanges_equal_uncached_ones(changes, messages, alternates):
    vhost = make_vhost()
    vhost.add_exchange(make_exchange("second", "topic", False, False, False, {}))
    for name, alternate in alternates.items():
        vhost.exchange(name).alternate = alternate
    for number, (source, binding) in enumerate(changes + changes[:2]):
        toggle(vhost, vhost.exchange(source), binding)
        exchange = vhost.exchange(changes[number // 3][0])
        for key, headers in messages * 2:
            expected = vhost.find_queues(exchange, [key], headers).queues
            assert routed(vhost, exchange, key, headers) == expected


@pytest.mark.parametrize("last", ["second", "amq.fanout", "amq.headers"])
def test_a_chain_of_exchanges_routes_each_class_once(last):
    vhost = make_vhost()
    vhost.add_exchange(make_exchange("second", "topic", False, False, False, {}))
    first = vhost.exchange("amq.topic")
    vhost.bind(first, Binding(Destination(EXCHANGE, last), "order.#", {}))
    vhost.bind(vhost.exchange(last), Binding(Destination(QUEUE, "a"), "order.*", {"a": 1}))
    assert routed(vhost, first, "order.0", {"a": 1, "id": 0}) == [vhost.queue("a")]
    header = encode_header(0, {"headers": {"a": 1, "id": 1}})
    assert vhost.class_routes.find(first, topic_address("order.1"), header) == [vhost.queue("a")]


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
        assert len(routed(vhost, exchange, "", {"id": number})) == (number == 0)
    assert vhost.class_routes.count == 1
