"""Message filters by headers, routing key and dead-letter origin."""

import pytest

from amqbroker.errors import AmqpError
from amqbroker.queues.dead_letters.headers import Death, build_dead_letter, demote_marker, origin_of
from amqbroker.transfer.selection import Selection
from amqbroker.wire.properties import encode_header
from tests.support.factories import make_message


def message_with(headers, key="orders.new"):
    message = make_message(key=key)
    message.header = encode_header(1, {"headers": headers} if headers else {})
    return message


def dead(message, queue="q", reason="rejected"):
    return build_dead_letter(message, Death(queue, reason, 1, "dlx", "elsewhere", True)).message


def has(fields, message):
    return Selection(fields).matches(message, origin_of(message.header, False))


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({}, True),
        ({"tenant": "a"}, True),
        ({"tenant": "a", "x-try": 2}, True),
        ({"tenant": None}, True),
        ({"tenant": "b"}, False),
        ({"tenant": "a", "x-try": 3}, False),
        ({"other": None}, False),
    ],
)
def test_a_header_filter_requires_every_header_to_match(headers, expected):
    assert has({"headers": headers}, message_with({"tenant": "a", "x-try": 2})) is expected


def test_a_message_without_headers_matches_no_header_filter():
    assert has({}, message_with({}))
    assert not has({"headers": {"a": 1}}, message_with({}))


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [("orders.new", True), ("orders.*", True), ("#", True), ("orders", False), ("", False)],
)
def test_a_routing_key_filter_is_a_topic_pattern_on_the_original_key(pattern, expected):
    message = message_with({})
    assert has({"routing_key": pattern}, message) is expected
    assert has({"routing_key": pattern}, dead(message)) is expected


def test_death_filters_match_only_the_latest_death():
    message = dead(dead(message_with({}), "first", "expired"), "second")
    assert has({"died_in": "second", "reason": "rejected"}, message)
    assert not has({"died_in": "first"}, message)
    assert not has({"reason": "expired"}, message)
    assert not has({"died_in": "second"}, message_with({}))


def test_an_untrusted_publisher_cannot_forge_an_origin():
    forged = dead(message_with({}))
    forged.header = demote_marker(forged.header)
    assert origin_of(forged.header, False) is None


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"header": {}}, "cannot be selected by 'header'"),
        ({"headers": []}, "'headers' must be an object"),
        ({"routing_key": 5}, "'routing_key' must be a string"),
        ({"died_in": None}, "'died_in' must be a string"),
    ],
)
def test_an_invalid_filter_is_refused_with_a_reason(fields, why):
    with pytest.raises(AmqpError, match=why):
        Selection(fields)
