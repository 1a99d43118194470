"""The trace context of a message, and the rate limit."""

import pytest

from amqbroker.queues.traces.context import RateLimit, sampled_traceparent
from amqbroker.wire.properties import encode_header

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
VALID = f"00-{TRACE}-{PARENT}-01"


def traceparent_of(headers):
    return sampled_traceparent(encode_header(0, {"headers": headers})).decode()


@pytest.mark.parametrize("value", [VALID, f"00-{TRACE}-{PARENT}-03", f"01-{TRACE}-{PARENT}-01-x"])
def test_a_sampled_context_is_found(value):
    assert traceparent_of({"a": 1, "traceparent": value}) == value[:55]


def test_a_context_in_a_byte_array_is_found():
    assert traceparent_of({"traceparent": bytearray(VALID.encode())}) == VALID


@pytest.mark.parametrize(
    "value",
    [
        *(f"00-{TRACE}-{PARENT}-00", f"00-{TRACE}-{PARENT}-02", f"ff-{TRACE}-{PARENT}-01"),
        *(f"00-{'0' * 32}-{PARENT}-01", f"00-{TRACE}-{'0' * 16}-01", VALID.upper(), VALID[:-1]),
        *(f"{VALID}-x", f"{VALID}\n", f"01-{TRACE}-{PARENT}-01-{'x' * 1000}", "", 1, None, [VALID]),
    ],
)
def test_an_unsampled_or_malformed_context_is_ignored(value):
    assert traceparent_of({"traceparent": value}) == ""


def test_a_context_in_a_nested_table_is_ignored():
    assert traceparent_of({"other": {"traceparent": VALID}}) == ""


def admitted(limit, now, trace_ids):
    return sum(not limit.is_exhausted(now) and limit.try_spend(each) for each in trace_ids)


def test_known_traces_overdraw_the_limit_and_new_ones_repay_it():
    limit = RateLimit(10)
    assert admitted(limit, 100.0, [b"%d" % number for number in range(50)]) == 10
    assert admitted(limit, 100.0, [b"3"] * 50) == 10
    assert admitted(limit, 101.0, [b"new"]) == 0
    assert admitted(limit, 101.5, [b"new%d" % number for number in range(50)]) == 5
