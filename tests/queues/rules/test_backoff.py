"""Retry delays, and the arguments and policies that configure them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.exchanges.base import Table
from amqbroker.queue_options import TIME_MS_MAX
from amqbroker.queues.rules.backoff import Backoff, read_backoff
from tests.support.cases import long_after

INTEGER_MAX = 2**63 - 1


def delays(backoff: Backoff | None, count: int = 6) -> list[int]:
    """Return the delays after each of the first `count` failed deliveries."""
    assert backoff is not None
    return [int(backoff.delay_ms(number, True)) for number in range(1, count + 1)]


@pytest.mark.parametrize(
    ("shortest", "longest", "multiplier", "expected"),
    [
        (100, 450, 0, [100, 200, 300, 400, 450, 450]),
        (100, 0, 0, [100] * 6),
        (100, 100, 0, [100] * 6),
        (100, 1000, 2, [100, 200, 400, 800, 1000, 1000]),
        (100, 0, 3, [100, 300, 900, 2700, 8100, 24300]),
        (100, 1000, 1, [100] * 6),
        (TIME_MS_MAX, 0, 2, [TIME_MS_MAX] * 6),
    ],
)
def test_backoff_grows_up_to_the_maximum(
    shortest: int, longest: int, multiplier: int, expected: list[int]
) -> None:
    assert delays(Backoff("all", shortest, longest, multiplier)) == expected


@pytest.mark.parametrize(
    ("kind", "failed", "returned"), [("all", 5, 5), ("failed", 5, 0), ("returned", 0, 5)]
)
def test_the_retry_type_selects_which_requeues_are_delayed(
    kind: str, failed: int, returned: int
) -> None:
    backoff = Backoff(kind, 5, 0, 0)
    assert (backoff.delay_ms(1, True), backoff.delay_ms(1, False)) == (failed, returned)


@given(
    st.integers(1, INTEGER_MAX),
    st.integers(0, INTEGER_MAX),
    st.integers(0, INTEGER_MAX),
    st.integers(1, INTEGER_MAX - 1),
)
def test_retry_delays_never_decrease_or_exceed_the_timer_maximum(
    shortest: int, longest: int, multiplier: int, returns: int
) -> None:
    backoff = Backoff("all", shortest, longest, multiplier)
    first, second = backoff.delay_ms(returns, True), backoff.delay_ms(returns + 1, True)
    assert 1 <= first <= second <= TIME_MS_MAX


@pytest.mark.parametrize(
    ("arguments", "definition", "expected"),
    [
        ({"type": "all", "min": 10, "max": 25}, {}, [10, 20, 25]),
        ({}, {"type": "all", "min": 10, "max": 25}, [10, 20, 25]),
        ({"type": "all", "min": 10, "max": 40}, {"min": 20, "max": 25}, [10, 20, 25]),
        ({"type": "all", "min": 50, "max": 60}, {"min": 25}, [25, 50, 60]),
        ({"type": "all", "min": 50}, {"max": 40}, [50, 50, 50]),
        ({"type": "disabled", "min": 10}, {"type": "all", "min": 10}, [10, 10, 10]),
        ({"type": "all", "min": 1, "multiplier": 2}, {"multiplier": 3}, [1, 2, 4]),
        ({"type": "all", "min": 1}, {"multiplier": 3}, [1, 3, 9]),
    ],
)
def test_retry_arguments_are_merged_with_the_policy(
    arguments: Table, definition: Table, expected: list[int]
) -> None:
    assert delays(_read(arguments, definition), 3) == expected


@pytest.mark.parametrize(
    ("arguments", "definition"),
    [
        ({}, {}),
        ({"min": 10}, {}),
        ({"type": "disabled", "min": 10}, {}),
        ({"type": "all", "min": 10}, {"type": "disabled"}),
        ({}, {"type": "all"}),
        # Invalid values that an earlier release may have stored.
        ({"type": "some", "min": 10}, {}),
        ({"type": 5, "min": 10}, {}),
        ({"type": "all", "min": "10"}, {}),
        ({"type": "all", "min": True}, {}),
        ({"type": "all", "min": -1}, {}),
    ],
)
def test_disabled_or_invalid_retry_settings_give_no_backoff(
    arguments: Table, definition: Table
) -> None:
    assert _read(arguments, definition) is None


def _read(arguments: Table, definition: Table) -> Backoff | None:
    return read_backoff(
        {f"x-delayed-retry-{name}": value for name, value in arguments.items()},
        {f"delayed-retry-{name}": value for name, value in definition.items()},
    )


@pytest.mark.parametrize("line_id", [1, 5 << 32, (1 << 63) - 1])
@pytest.mark.parametrize("varies", ["index", "requeues"])
@long_after(
    3,
    ("max_ms", "delay_ms", "shortest", "longest"),
    [
        (0, 1000, 1000, 1500),
        (8000, 1000, 1000, 1500),
        (8000, 1600, 1000, 1800),
        (8000, 4000, 2000, 4000),
        (8000, 8000, 4000, 8000),
        (1200, 1000, 1000, 1200),
        (1200, 1200, 1000, 1200),
    ],
)
def test_jitter_spreads_delays_evenly(line_id, varies, max_ms, delay_ms, shortest, longest):
    backoff = Backoff("all", 1000, max_ms, 0, 50)
    cases = [(n, 1) if varies == "index" else (3 << 40, n) for n in range(2000)]
    delays = [backoff.with_jitter(delay_ms, line_id, *case) for case in cases]
    step = (longest - shortest) // 10
    lows = range(shortest, longest, step)
    tenths = [sum(low < delay <= low + step for delay in delays) for low in lows]
    assert sum(tenths) == len(delays)
    assert 140 < min(tenths) <= max(tenths) < 260


@given(
    min_ms=st.integers(1, TIME_MS_MAX),
    max_ms=st.just(0) | st.integers(1, TIME_MS_MAX),
    multiplier=st.integers(0, 3),
    percent=st.integers(0, 100),
    requeues=st.integers(1, 70),
)
def test_jitter_respects_the_minimum_and_the_maximum(min_ms, max_ms, multiplier, percent, requeues):
    backoff = Backoff("failed", min_ms, max_ms, multiplier, percent)
    plain = backoff.delay_ms(requeues, True)
    for index in range(20):
        delay = backoff.with_jitter(plain, 1, index, requeues)
        assert min_ms <= delay <= max(min_ms, max_ms or TIME_MS_MAX)
        assert abs(delay - plain) <= plain * percent // 100
    assert backoff.with_jitter(backoff.delay_ms(requeues, False), 1, 0, requeues) == 0
