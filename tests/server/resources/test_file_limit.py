"""Logging of connections that are refused for lack of file descriptors."""

from collections.abc import Callable

import pytest

from amqbroker.server.resources.file_limit import LOG_INTERVAL_S, FileLimit


def test_a_flood_of_refusals_is_logged_once_per_second_with_a_count(
    caplog: pytest.LogCaptureFixture,
) -> None:
    timers: list[Callable[[], None]] = []

    def call_later(delay: float, callback: Callable[[], None]) -> None:
        assert delay == LOG_INTERVAL_S
        timers.append(callback)

    def new_lines() -> list[str]:
        lines = [line.partition(" refused: the broker may open ")[0] for line in caplog.messages]
        caplog.clear()
        return lines

    limit = FileLimit(call_later)
    last = 1 << 62
    assert limit.admit(10, "a:1")
    assert new_lines() == []
    assert not any(limit.admit(last, f"a:{port}") for port in range(1000))
    assert new_lines() == ["connection a:0"]
    timers.pop()()
    assert new_lines() == ["999 more connections"]
    assert not limit.admit(last, "b:1")
    timers.pop()()
    assert new_lines() == ["1 more connection"]
    timers.pop()()
    assert (new_lines(), timers) == ([], [])
    assert not limit.admit(last, "c:1")
    assert new_lines() == ["connection c:1"]
