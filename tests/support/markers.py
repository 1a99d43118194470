"""A pytest plugin that marks tests as `io`, `slow` and `long`.

A test is `io` if it opens a socket, sleeps, or starts a thread, a process or an event loop, either
itself or through a fixture. Its result may depend on the machine's load, whereas all other tests
are deterministic. The plugin observes this while the test runs.

Each test gets `SAMPLE_S` in `make test`. Its cases beyond that are `long`, and left to
`make test-long`. Three kinds of test keep their first case: those marked `essential`, the
deterministic tests in `CLUSTER_TESTS` that take less than `CLUSTER_S`, and the quickest test of
each file, unless it takes more than `QUICKEST_S`.

Selecting tests needs the markers before the run, so they also come from tests/durations.txt.
`make durations` regenerates that file. A test that is not listed there counts as quick.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Generator
from functools import wraps
from pathlib import Path
from statistics import mean
from time import perf_counter, process_time
from typing import NamedTuple, final

import pytest

DURATIONS_FILE = "tests/durations.txt"
DURATIONS_HEADER = (
    "# The io, slow and long tests, with seconds per case. Written by `make durations`."
)
# A test is slow if its cases take this long on average.
SLOW_S = 0.05
SAMPLE_S = 0.08
QUICKEST_S = 2.0
# An ordinary test of an in-memory cluster already takes about `SAMPLE_S`.
CLUSTER_TESTS, CLUSTER_S = "tests/cluster/", 0.25
# Audit events. An event loop counts too, because it opens a socket pair.
IO_EVENTS = frozenset(
    ["socket.__new__", "os.fork", "os.posix_spawn", "os.system", "subprocess.Popen"]
)
# .ci/run retries the failed tests only if the output has this line.
ONLY_IO_FAILED = "Only io tests failed, which can happen on a busy machine."


class Duration(NamedTuple):
    # CPU time, or elapsed time for an io test, which may wait or run other processes.
    seconds: float
    is_io: bool


QUICK = Duration(0.0, False)


def function_id(node_id: str) -> str:
    """Return a test's id without its parameters."""
    return node_id.partition("[")[0]


def read_durations(root: Path) -> dict[str, Duration]:
    """Return the recorded durations by function id."""
    path = root / DURATIONS_FILE
    rows = [line.split() for line in path.read_text().splitlines()[1:]] if path.exists() else []
    return {name: Duration(float(seconds), kind == "io") for name, seconds, kind in rows}


def write_durations(root: Path, durations: dict[str, Duration]) -> None:
    """Record the durations. Omit the tests that no longer exist."""
    lines = [DURATIONS_HEADER]
    for name, (seconds, is_io) in sorted(durations.items()):
        file, function, *_ = name.split("::")
        path = root / file
        if path.exists() and function in path.read_text():
            lines.append(f"{name} {seconds:.3f} {'io' if is_io else '-'}")
    (root / DURATIONS_FILE).write_text("\n".join(lines) + "\n")


@final
class Observer:
    """Measures the tests in the process that runs them, and adds the results to their reports."""

    def __init__(self) -> None:
        self._io_count = 0
        # The fixtures that did I/O: their names, and the ids of the nodes that share them.
        self._io_fixtures: dict[str, set[str]] = defaultdict(set)
        self._start_io_count, self._start_cpu_s, self._started_at = 0, 0.0, 0.0
        self._test_thread = threading.get_ident()
        sys.addaudithook(lambda event, _: event in IO_EVENTS and self._count_io())
        # Only some Python versions have audit events for these.
        threading.Thread.start = self._counted(threading.Thread.start)
        time.sleep = self._counted(time.sleep)

    def _count_io(self) -> None:
        # Another thread may belong to an earlier test.
        if threading.get_ident() == self._test_thread:
            self._io_count += 1

    def _counted(self, function: Callable[..., None]) -> Callable[..., None]:
        @wraps(function)
        def counted(*arguments: object) -> None:
            self._count_io()
            function(*arguments)

        return counted

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None]:
        before = self._io_count
        try:
            return (yield)
        finally:
            if self._io_count > before and request.scope != "function":
                self._io_fixtures[request.fixturename].add(request.node.nodeid)

    def pytest_runtest_logstart(self) -> None:
        self._start_io_count, self._start_cpu_s = self._io_count, process_time()
        self._started_at = perf_counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None]:
        report = yield
        report.is_io = (
            self._io_count > self._start_io_count
            or self._shares_io_fixture(item)
            or any(not mark.kwargs.get("is_recorded") for mark in item.iter_markers("io"))
        )
        report.seconds = (
            perf_counter() - self._started_at
            if report.is_io
            else process_time() - self._start_cpu_s
        )
        return report

    def _shares_io_fixture(self, item: pytest.Item) -> bool:
        return any(
            parent.nodeid in self._io_fixtures[name]
            for name in self._io_fixtures.keys() & getattr(item, "fixturenames", ())
            for parent in item.listchain()
        )


@final
class Recorder:
    """Collects the observations of all workers."""

    def __init__(self) -> None:
        self._cases: dict[str, Duration] = {}
        self._skipped: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped:
            self._skipped.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid not in self._skipped:
            self._cases[report.nodeid] = Duration(report.seconds, report.is_io)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        cases: dict[str, list[Duration]] = defaultdict(list)
        for node_id, duration in self._cases.items():
            cases[function_id(node_id)].append(duration)
        durations = read_durations(session.config.rootpath)
        for name, found in cases.items():
            seconds = mean(case.seconds for case in found)
            is_io = any(case.is_io for case in found)
            if is_io or seconds >= SLOW_S or seconds * len(found) > SAMPLE_S:
                durations[name] = Duration(seconds, is_io)
            else:
                durations.pop(name, None)
        write_durations(session.config.rootpath, durations)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--record-durations",
        action="store_true",
        help=f"update {DURATIONS_FILE} for the tests that run",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "io: depends on real time, sockets, threads or processes")
    config.addinivalue_line("markers", f"slow: takes at least {SLOW_S} s")
    config.addinivalue_line("markers", "long: `make test` leaves it to `make test-long`")
    config.addinivalue_line("markers", "essential: `make test` always runs its first case")
    config.pluginmanager.register(Observer())
    if config.getoption("--record-durations") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder())


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    durations = read_durations(config.rootpath)
    recorded = {item: durations.get(function_id(item.nodeid), QUICK) for item in items}
    quickest: dict[Path, pytest.Item] = {}
    for item in sorted(items, key=recorded.__getitem__):
        quickest.setdefault(item.path, item)
    case_counts: Counter[str] = Counter()
    for item, (seconds, is_io) in recorded.items():
        name = function_id(item.nodeid)
        case_counts[name] += 1
        is_cheap = name.startswith(CLUSTER_TESTS) and not is_io and seconds < CLUSTER_S
        is_kept = (item is quickest[item.path] and seconds <= QUICKEST_S) or (
            case_counts[name] == 1 and (is_cheap or item.get_closest_marker("essential"))
        )
        if case_counts[name] * seconds > SAMPLE_S and not is_kept:
            item.add_marker(pytest.mark.long)
        if seconds >= SLOW_S:
            item.add_marker(pytest.mark.slow)
        if is_io:
            item.add_marker(pytest.mark.io(is_recorded=True))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    stats = terminalreporter.stats
    failures = [*stats.get("failed", []), *stats.get("error", [])]
    # The reports of collection errors and of crashed workers have no `is_io`.
    are_io = [getattr(report, "is_io", False) for report in failures]
    if exitstatus == pytest.ExitCode.TESTS_FAILED and failures and all(are_io):
        terminalreporter.write_line(ONLY_IO_FAILED)
