"""The comparison with RabbitMQ needs a majority of agreeing attempts, and reports its retries."""

import pytest

from interop.rabbitmq_comparison.__main__ import report_retries
from interop.rabbitmq_comparison.catalogue import Scenario
from interop.rabbitmq_comparison.compare import Comparison, Seen, decide


def attempts(results):
    """Yield an attempt for each character: `=` agrees, and any other differs."""
    for result in results:
        yield Comparison(Scenario("race", print), Seen(["ok", "="], 0), Seen(["ok", result], 0))


@pytest.mark.parametrize(
    ("results", "differs"),
    [("=", False), ("x===", False), ("x=x==", False), ("xxx", True), ("x==xx", True)],
)
def test_attempts_end_as_soon_as_there_is_a_majority(results, differs):
    remaining = attempts(results + "=")
    assert decide(remaining, expects_difference=False).differs == differs
    assert len(list(remaining)) == 1


@pytest.mark.parametrize("results", ["x", "====x", "====="])
def test_an_accepted_difference_must_occur_once(results):
    assert decide(attempts(results), expects_difference=True).differs == ("x" in results)


def test_a_retried_scenario_is_reported_with_its_first_difference(tmp_path, monkeypatch, capsys):
    path = tmp_path / "retried"
    path.write_text("earlier\n")
    monkeypatch.setenv("CI_RETRIED", str(path))
    report_retries([decide(attempts(each), expects_difference=False) for each in ("=", "xy===")])
    line = "race agreed in 3 of 5 attempts: -= +x"
    assert path.read_text() == f"earlier\nbeside: {line}\n"
    assert line in capsys.readouterr().out
