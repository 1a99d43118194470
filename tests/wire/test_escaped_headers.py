"""Headers that RabbitMQ accepts are stored in an escaped form, and delivered unchanged."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.errors import AmqpError
from amqbroker.wire.escaped_headers import ENTRY_PREFIX, escape_headers, unescape_headers
from amqbroker.wire.properties import check_properties, headers_of
from tests.support.odd_headers import LATIN_1, header_with, nested, sized

PLAIN = b"\x01at\x01"


@pytest.mark.parametrize("entry", [LATIN_1, b"\x01aF" + sized(LATIN_1), nested(5000)])
def test_an_unusual_header_is_valid_once_escaped_and_round_trips(entry):
    header = header_with(PLAIN + entry + PLAIN)
    escaped = escape_headers(header, True)
    check_properties(escaped)
    assert list(headers_of(escaped)) == ["a", "x-escaped-header"]
    assert unescape_headers(escaped) == header
    assert headers_of(header)["a"] is True


def test_only_a_shovel_or_federation_link_may_exceed_the_nesting_limit():
    with pytest.raises(AmqpError, match="nested deeper"):
        escape_headers(header_with(nested(100)), False)


@pytest.mark.parametrize("value", [b"", b"\xff", LATIN_1 + b"!", b"\x02CCt\x01"])
def test_a_header_that_only_looks_escaped_is_left_unchanged(value):
    header = header_with(ENTRY_PREFIX + sized(value))
    assert unescape_headers(header) == header


@given(st.binary(max_size=30))
def test_any_header_table_is_either_refused_or_round_trips(entries):
    header = header_with(entries)
    try:
        escaped = escape_headers(header, True)
    except AmqpError:
        return
    check_properties(escaped)
    assert unescape_headers(escaped) == header
