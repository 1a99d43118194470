"""How a command reports its errors."""

import pytest

from amqbroker.console.exits import fail


def test_fail_prints_one_line_per_reason(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        fail(2, "one", "two")
    assert caught.value.code == 2
    assert capsys.readouterr().err == "amqbroker: one\namqbroker: two\n"
