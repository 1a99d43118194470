"""Timestamps outside the range of `datetime` have their own value type."""

from __future__ import annotations

from amqbroker.values import LateTimestamp


def test_a_late_timestamp_compares_by_value_but_not_with_integers() -> None:
    late = LateTimestamp(1_700_000_000_000)
    assert late == LateTimestamp(1_700_000_000_000)
    assert late != LateTimestamp(1_700_000_000_001)
    assert late != 1_700_000_000_000
    assert len({late, LateTimestamp(1_700_000_000_000)}) == 1
    assert str(late) == "1700000000000"
