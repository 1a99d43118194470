"""Suite-wide setup: Hypothesis profiles, the stale-build check and the summary of skipped tests.

Select a profile with HYPOTHESIS_PROFILE: `dev` (the default) runs 50 random examples, `ci` the same
50 each time, and `night` 10,000.
"""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

import amqbroker

pytest.register_assert_rewrite("tests.support")
pytest_plugins = ["tests.support.fixtures", "tests.support.markers"]

# Hypothesis must not judge by the clock: a busy machine would fail a deterministic test.
UNTIMED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
settings.register_profile("dev", max_examples=50, **UNTIMED)
settings.register_profile("ci", max_examples=50, derandomize=True, **UNTIMED)
settings.register_profile("night", max_examples=10_000, **UNTIMED)
PROFILE = os.environ.get("HYPOTHESIS_PROFILE", "ci" if os.environ.get("CI") else "dev")
settings.load_profile(PROFILE)

PACKAGE = Path(amqbroker.__file__).parent

# Tests create many objects and little cyclic garbage, so frequent collections only cost time.
gc.set_threshold(50_000)


def _compiled() -> list[tuple[Path, Path]]:
    """Return (compiled module, source file) pairs for the package."""
    pairs = []
    for source in sorted(PACKAGE.rglob("*.py")):
        for suffix in EXTENSION_SUFFIXES:
            module = source.with_name(source.stem + suffix)
            if module.exists():
                pairs.append((module, source))
    return pairs


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use two workers per core for `-n auto`, since many tests wait, and one for `-n logical`."""
    if config.getoption("--broker-url", default=None):
        # Workers cannot share an external broker.
        return 0
    return (2 if config.option.numprocesses == "auto" else 1) * (os.cpu_count() or 1)


def pytest_report_header() -> str:
    """Report whether the compiled or the interpreted build is under test."""
    return f"amqbroker: {'compiled' if _compiled() else 'interpreted'}, from {PACKAGE}"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Disable timeouts in the `night` profile."""
    if PROFILE == "night":
        for item in items:
            item.add_marker(pytest.mark.timeout(0), append=False)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that needs the interpreted build, if the package is compiled."""
    if item.get_closest_marker("interpreted") and amqbroker.build() == "compiled":
        pytest.skip("only interpreted modules can be changed")


def pytest_collection_finish() -> None:
    """Freeze the collected tests, so that the garbage collector does not keep traversing them."""
    gc.collect()
    gc.freeze()


def pytest_configure() -> None:
    """Refuse to test stale code: Python prefers a compiled module to the source beside it."""
    for module, source in _compiled():
        if module.stat().st_mtime < source.stat().st_mtime:
            raise pytest.UsageError(
                f"{module.name} is older than {source.name}: run `make compile` or `make clean`"
            )


def pytest_unconfigure(config: pytest.Config) -> None:
    """End the output with one line about the skipped tests."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or hasattr(config, "workerinput"):
        return
    reasons = [str(report.longrepr[2]).lower() for report in reporter.stats.get("skipped", [])]
    if not reasons:
        return
    line = f"Skipped {len(reasons)}"
    if zookeeper := sum("zookeeper" in reason for reason in reasons):
        line += f", {zookeeper} for lack of ZooKeeper (apt install zookeeper default-jre-headless)"
    reporter.write_line(f"{line}; `make test ARGS=-rs` lists the reasons.")


@pytest.fixture(autouse=True)
def _no_leaked_threads() -> Iterator[None]:
    """Fail a test that leaks a thread, which would slow down all later tests."""
    before = set(threading.enumerate())
    yield
    for each in set(threading.enumerate()) - before:
        module = getattr(getattr(each, "_target", None), "__module__", None) or ""
        if module.startswith("tests."):
            each.join(5.0)
            assert not each.is_alive(), f"{each.name} has not ended"
