"""Suite-wide setup: Hypothesis profiles, the stale-build check and the summary of skipped tests.

Select a profile with HYPOTHESIS_PROFILE: `dev` (the default) runs 50 random examples, `ci` the same
50 each time, and `night` 10,000.
"""

import gc
import math
import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import version
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from pamqp import encode

import amqbroker
from amqbroker.auth import passwords

pytest.register_assert_rewrite("tests.support")
pytest_plugins = ["tests.support.fixtures", "tests.support.timeouts"]

# Hypothesis must not judge by the clock: a busy machine would fail a deterministic test.
UNTIMED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
settings.register_profile("dev", max_examples=50, **UNTIMED)
settings.register_profile("ci", max_examples=50, derandomize=True, **UNTIMED)
settings.register_profile("night", max_examples=10_000, **UNTIMED)
PROFILE = os.environ.get("HYPOTHESIS_PROFILE", "ci" if os.environ.get("CI") else "dev")
settings.load_profile(PROFILE)

PACKAGE = Path(amqbroker.__file__).parent
# Every worker collects all tests, which takes seconds and about 250 MB.
WORKERS_MAX = 16

# Tests create many objects and little cyclic garbage, so frequent collections only cost time.
gc.set_threshold(50_000)

# Every new cluster hashes the same passwords with the same salts, which takes twice as long as the
# rest of its formation.
passwords.hash_secret = cache(passwords.hash_secret)
passwords.verify_secret = cache(passwords.verify_secret)

# The tests' clients encode tables with pamqp, whose version 3 fails on integers from -128 to -1.
if version("pamqp").startswith("3."):
    encode.octet = lambda value: value.to_bytes(signed=value < 0)


def _compiled() -> list[tuple[Path, Path]]:
    """Return (compiled module, source file) pairs for the package."""
    pairs = []
    for source in sorted(PACKAGE.rglob("*.py")):
        for suffix in EXTENSION_SUFFIXES:
            module = source.with_name(source.stem + suffix)
            if module.exists():
                pairs.append((module, source))
    return pairs


def _available_cpus() -> float:
    """Return the number of CPUs that this process's affinity and its container's quota allow."""
    count = os.process_cpu_count() or 1
    # Without a limit, the quota is "max".
    with suppress(OSError, ValueError):
        quota, period = map(int, Path("/sys/fs/cgroup/cpu.max").read_text().split())
        return min(count, quota / period)
    return count


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use one worker per CPU for `-n logical`, and half as many again for `-n auto`: tests wait."""
    if config.getoption("--broker-url", default=None):
        # Workers cannot share an external broker.
        return 0
    per_cpu = 1.5 if config.option.numprocesses == "auto" else 1
    return min(math.ceil(per_cpu * _available_cpus()), WORKERS_MAX)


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


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the garbage collector from traversing the collected tests, which stay until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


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
    reporter.write_line(f"{line}; ARGS=-rs lists the reasons.")


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory):
    """A ZooKeeper server that the tests of a module share."""
    from tests.support.cluster.zookeeper import RealZooKeeper

    server = RealZooKeeper(tmp_path_factory.mktemp("zookeeper"))
    server.start_all()
    yield server
    server.stop()


@pytest.fixture(autouse=True, scope="module")
def shared_frames_stay_unchanged() -> Iterator[None]:
    """Fail if any handler has modified a frame that several commands share."""
    yield
    from amqbroker.wire import methods, shared_frames

    for payload, frame in shared_frames.decoded.copy().items():
        assert repr(dict(frame)) == repr(dict(methods.decode_method(payload)))
    shared_frames.decoded.clear()
