"""Validation and equivalence of queue arguments, including the error messages."""

import contextlib
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.errors import PRECONDITION_FAILED, ChannelException
from amqbroker.exchanges.base import Table
from amqbroker.message import LateTimestamp
from amqbroker.queue_options import ARGUMENTS, TIME_MS_MAX
from amqbroker.queues.rules.arguments import (
    Declared,
    check_equivalent_arguments,
    check_equivalent_flag,
    check_queue_arguments,
    queue_type,
    same_value,
)
from amqbroker.queues.types import CLASSIC_TYPE, QUORUM_TYPE

Q = "queue 'q' in vhost '/'"

VALUES: st.SearchStrategy[object] = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=5)
    | st.binary(max_size=5)
    | st.decimals(allow_nan=False, allow_infinity=False, places=2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=5,
)


def _refusal(arguments: Table) -> str:
    with pytest.raises(ChannelException) as caught:
        check_queue_arguments(Q, arguments)
    assert caught.value.code == PRECONDITION_FAILED
    return caught.value.explanation


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"x-expires": 1, "x-message-ttl": 0},
        {"x-expires": TIME_MS_MAX, "x-message-ttl": TIME_MS_MAX},
        {"x-max-length": 0, "x-max-length-bytes": 2**40},
        {"x-max-priority": 0},
        {"x-max-priority": 255},
        {"x-delivery-limit": -1},
        {"x-delayed-retry-type": "all", "x-delayed-retry-min": 5, "x-delayed-retry-max": 5},
        {"x-delayed-retry-type": "disabled", "x-delayed-retry-multiplier": 1},
        {"x-group-header": "customer", "x-group-limit": 5, "x-overflow": "reject-publish"},
        {"x-overflow": "drop-head"},
        {"x-overflow": "reject-publish-dlx"},
        {"x-queue-mode": "lazy"},
        {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "k"},
        {"x-single-active-consumer": False},
        {"x-queue-type": "quorum", "x-quorum-initial-group-size": 3},
        {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once"},
        {"x-queue-type": "quorum", "x-queue-leader-locator": "balanced"},
        {"x-queue-leader-locator": "client-local"},
        {"x-queue-version": 2, "x-queue-master-locator": "random"},
        {"x-unheard-of": [1, {"a": None}], "other": b"\xff"},
    ],
)
def test_valid_arguments_are_accepted(arguments: Table) -> None:
    check_queue_arguments(Q, arguments)


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("x-expires", 0, "{value_zero,0}"),
        ("x-expires", -1, "{value_negative,-1}"),
        ("x-expires", TIME_MS_MAX + 1, f"{{value_too_large,{TIME_MS_MAX + 1}}}"),
        ("x-expires", "10", '"expected integer, got longstr"'),
        ("x-message-ttl", True, '"expected integer, got bool"'),
        ("x-message-ttl", 1.0, '"expected integer, got double"'),
        ("x-max-length", None, '"expected integer, got void"'),
        ("x-max-length-bytes", -(2**63), f"{{value_negative,{-(2**63)}}}"),
        ("x-max-priority", 256, "{max_value_exceeded,256}"),
        ("x-delivery-limit", -2, "{value_negative,-2}"),
        ("x-delayed-retry-type", "some", "invalid_delayed_retry_type"),
        ("x-delayed-retry-type", "all", "delayed_retry_type_but_no_min_defined"),
        ("x-delayed-retry-min", 0, "{value_zero,0}"),
        ("x-delayed-retry-max", "5", '"expected integer, got longstr"'),
        ("x-delayed-retry-multiplier", 0, "{value_zero,0}"),
        ("x-group-header", "", "{unacceptable_type,longstr}"),
        ("x-group-header", 5, "{unacceptable_type,signedint}"),
        ("x-group-limit", 0, "{value_zero,0}"),
        ("x-group-limit", 1, "group_limit_but_no_group_header_defined"),
        ("x-overflow", "drop-tail", "invalid_overflow"),
        ("x-overflow", 1, "{unacceptable_type,signedint}"),
        ("x-queue-mode", "eager", "\"unsupported queue mode 'eager'\""),
        ("x-queue-version", 3, "\"unsupported queue version '3'\""),
        ("x-queue-version", "1", '"expected integer, got longstr"'),
        ("x-dead-letter-routing-key", "k", "routing_key_but_no_dlx_defined"),
        ("x-dead-letter-routing-key", 2**40, "{unacceptable_type,long}"),
        ("x-single-active-consumer", "true", "{unacceptable_type,longstr}"),
        ("x-queue-type", "log", "\"unsupported queue type 'log'\""),
        ("x-queue-version", "2", '"expected integer, got longstr"'),
        ("x-queue-type", [], "{unacceptable_type,array}"),
    ],
)
def test_an_invalid_argument_is_refused_with_a_reason(key: str, value: object, reason: str) -> None:
    assert _refusal({key: value}) == f"invalid arg '{key}' for {Q}: {reason}"


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("x-dead-letter-strategy", "never", "invalid_dlx_strategy"),
        ("x-quorum-initial-group-size", 0, "{value_zero,0}"),
        ("x-queue-leader-locator", "moon", "invalid_queue_locator_arg"),
        ("x-queue-leader-locator", 5, "{unacceptable_type,signedint}"),
        ("x-max-in-memory-length", -1, "{value_negative,-1}"),
        ("x-max-in-memory-bytes", -1, "{value_negative,-1}"),
    ],
)
def test_an_invalid_quorum_queue_argument_is_refused(key: str, value: object, reason: str) -> None:
    refusal = _refusal({key: value, "x-queue-type": "quorum"})
    assert refusal == f"invalid arg '{key}' for {Q}: {reason}"


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        ("quorum", "x-max-priority"),
        ("classic", "x-max-age"),
        ("quorum", "x-queue-mode"),
        ("classic", "x-dead-letter-strategy"),
    ],
)
def test_an_argument_of_another_queue_type_is_refused(kind: str, key: str) -> None:
    value: object = "lazy" if key == "x-queue-mode" else 5
    assert _refusal({"x-queue-type": kind, key: value}) == (
        f"invalid arg '{key}' for {Q} of queue type rabbit_{kind}_queue"
    )


@pytest.mark.parametrize(
    ("arguments", "plain"),
    [
        ({"x-max-priority": 300}, "x-max-priority must be a whole number from 0 to 255, not 300"),
        (
            {"x-delayed-retry-min": 5, "x-delayed-retry-max": 4},
            "x-delayed-retry-max must not be less than x-delayed-retry-min",
        ),
        ({"x-group-limit": 1}, "x-group-limit requires x-group-header"),
        (
            {"x-group-header": "customer", "x-max-priority": 5},
            "x-group-header cannot be combined with x-max-priority or x-overflow: drop-head",
        ),
        (
            {"x-group-header": "customer", "x-overflow": "drop-head"},
            "x-group-header cannot be combined with x-max-priority or x-overflow: drop-head",
        ),
        ({"x-delayed-retry-type": "all"}, "x-delayed-retry-type requires x-delayed-retry-min"),
        ({"x-max-length": "5"}, 'x-max-length must be a whole number from 0, not "5"'),
        ({"x-max-length": None}, "x-max-length must be a whole number from 0, not null"),
        ({"x-queue-mode": []}, "x-queue-mode must be default or lazy, not a list"),
        (
            {"x-overflow": "drop-tail"},
            "x-overflow must be one of drop-head, reject-publish, reject-publish-dlx, "
            'not "drop-tail"',
        ),
        (
            {"x-dead-letter-routing-key": "k"},
            "x-dead-letter-routing-key requires x-dead-letter-exchange",
        ),
        ({"x-max-age": "1D"}, "x-max-age is not supported by classic queues"),
    ],
)
def test_argument_errors_have_a_plain_explanation(arguments: Table, plain: str) -> None:
    with pytest.raises(ChannelException) as caught:
        check_queue_arguments(Q, arguments)
    assert caught.value.plain_explanation == f"{Q}: {plain}"


def test_an_invalid_value_is_reported_before_an_unsupported_argument() -> None:
    assert "'x-expires'" in _refusal({"x-max-age": "1D", "x-expires": 0})
    assert "'x-queue-type'" in _refusal({"x-expires": 0, "x-queue-type": "log"})


@pytest.mark.parametrize("key", ["x-message-ttl", "x-expires", "x-max-length", "x-max-priority"])
@pytest.mark.parametrize("moment", [datetime(2024, 1, 1, tzinfo=UTC), LateTimestamp(2**64 - 1)])
def test_a_timestamp_is_refused_for_an_integer_argument(key: str, moment: object) -> None:
    reason = '"expected integer, got timestamp"'
    assert _refusal({key: moment}) == f"invalid arg '{key}' for {Q}: {reason}"


def test_known_arguments_include_all_classic_and_quorum_arguments() -> None:
    assert {*CLASSIC_TYPE.arguments, *QUORUM_TYPE.arguments} < set(ARGUMENTS)


@given(st.dictionaries(st.sampled_from(list(ARGUMENTS)), VALUES, max_size=4))
def test_arbitrary_arguments_raise_only_channel_exceptions(arguments: Table) -> None:
    """Also, every argument table is equivalent to itself."""
    assert isinstance(queue_type(arguments), str)
    with contextlib.suppress(ChannelException):
        check_queue_arguments(Q, arguments)
    check_equivalent_arguments(
        Declared("queue", "q", "/"), dict(arguments), arguments, tuple(ARGUMENTS)
    )


def _difference(received: Table, current: Table) -> str:
    with pytest.raises(ChannelException) as caught:
        check_equivalent_arguments(
            Declared("queue", "q", "/"), received, current, CLASSIC_TYPE.arguments
        )
    return caught.value.explanation


@pytest.mark.parametrize(
    ("received", "current"),
    [
        ({}, {"x-queue-type": "classic"}),
        ({"x-queue-type": "classic"}, {}),
        ({"unknown": 1}, {"unknown": 2}),
        ({"x-max-length": 5}, {"x-max-length": 5}),
        ({"x-consumer-timeout": 10_000}, {"x-consumer-timeout": 20_000}),
        ({"x-consumer-timeout": 10_000}, {}),
    ],
)
def test_equivalent_arguments_pass_the_redeclaration_check(received: Table, current: Table) -> None:
    check_equivalent_arguments(
        Declared("queue", "q", "/"), received, current, CLASSIC_TYPE.arguments
    )


@pytest.mark.parametrize(
    ("received", "current", "difference"),
    [
        (
            {"x-max-length": 5},
            {"x-max-length": 6},
            "'x-max-length' for {}: received '5' but current is '6'",
        ),
        (
            {"x-message-ttl": 10.0},
            {"x-message-ttl": 10},
            "'x-message-ttl' for {}: received '10.0' but current is '10'",
        ),
        (
            {"x-max-length": True},
            {"x-max-length": 1},
            "'x-max-length' for {}: received 'true' but current is '1'",
        ),
        (
            {"x-max-length": 5},
            {},
            "'x-max-length' for {}: received the value '5' of type 'signedint' but current is none",
        ),
        (
            {},
            {"x-overflow": "drop-head"},
            "'x-overflow' for {}: received none "
            "but current is the value 'drop-head' of type 'longstr'",
        ),
        (
            {"x-queue-type": "quorum"},
            {},
            "'x-queue-type' for {}: received the value 'quorum' of type 'longstr' "
            "but current is none",
        ),
    ],
)
def test_inequivalent_arguments_are_reported_with_both_values(
    received: Table, current: Table, difference: str
) -> None:
    assert _difference(received, current) == f"inequivalent arg {difference.format(Q)}"


def test_an_inequivalent_flag_is_reported_by_name() -> None:
    check_equivalent_flag("durable", Declared("queue", "q", "/"), True, True)
    with pytest.raises(ChannelException) as caught:
        check_equivalent_flag("durable", Declared("queue", "q", "/"), True, False)
    assert caught.value.explanation == (
        f"inequivalent arg 'durable' for {Q}: received 'true' but current is 'false'"
    )


@pytest.mark.parametrize(
    ("left", "right", "same"),
    [
        (1, 1, True),
        (1, True, False),
        (1, 1.0, False),
        (1, Decimal(1), False),
        (1.0, True, False),
        (False, 0, False),
        (1, "1", False),
        (60, datetime(1970, 1, 1, 0, 1, tzinfo=UTC), True),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}, True),
        ({"a": 1}, {"a": 1.0}, False),
        (None, None, True),
        ("a", "b", False),
    ],
)
def test_argument_values_are_compared_by_amqp_type_and_value(
    left: object, right: object, same: bool
) -> None:
    assert same_value(left, right) is same
    assert same_value(Decimal("1.0"), Decimal("1.0"))
