"""The markers plugin distinguishes `io` tests from deterministic ones, and records them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.markers import DURATIONS_FILE, DURATIONS_HEADER, ONLY_IO_FAILED, read_durations

SAMPLE = """
import socket, threading, time
import pytest

@pytest.fixture(scope="module")
def shared_socket():
    with socket.socket() as opened:
        yield opened

def test_first_user(shared_socket): pass
def test_second_user(shared_socket): pass
def test_quick(): pass

@pytest.mark.essential
@pytest.mark.parametrize("case", ["a [b]", "c"])
def test_busy(case):
    end = time.process_time() + 0.1
    while time.process_time() < end:
        pass

@pytest.mark.io
def test_marked(): pass

def test_failing_thread():
    threading.Thread().start()
    assert False

def test_failing_logic(): assert False
"""


@pytest.fixture
def run(tmp_path):
    """A function that runs pytest with the plugin on SAMPLE, and returns the output."""
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "test_sample.py").write_text(SAMPLE)
    root = str(Path(__file__).parents[1])
    environment = {**os.environ, "PYTHONPATH": root, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(*arguments):
        command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.markers", *arguments]
        options = {"cwd": tmp_path, "env": environment, "capture_output": True, "text": True}
        return subprocess.run(command, check=False, **options).stdout

    return run


def test_io_and_slow_tests_are_recorded_and_can_be_deselected(run, tmp_path):
    stale = "tests/test_sample.py::test_renamed 1.00 io"
    (tmp_path / DURATIONS_FILE).write_text(f"{DURATIONS_HEADER}\n{stale}\n")
    run("--record-durations", "-k", "not logic")
    recorded = {name.partition("::")[2]: row for name, row in read_durations(tmp_path).items()}
    io_tests = {"test_first_user", "test_second_user", "test_marked", "test_failing_thread"}
    assert {name for name, row in recorded.items() if row.is_io} == io_tests
    assert recorded.keys() - io_tests == {"test_busy"}
    assert "1 failed, 1 passed, 6 deselected" in run("-m", "not io and not slow")


def listed(run, root, rows, expression, file="tests/test_sample.py"):
    """Return the names of the cases that match a marker expression, given these durations."""
    lines = [DURATIONS_HEADER, *(f"{file}::{row}" for row in rows)]
    (root / DURATIONS_FILE).write_text("\n".join(lines) + "\n")
    return re.findall(r"::(.+)", run("-m", expression, "--collect-only"))


def test_the_cases_of_a_test_are_long_beyond_a_time_budget(run, tmp_path):
    rows = ["test_busy 0.060 -", "test_quick 0.080 -", "test_marked 9.000 io"]
    assert listed(run, tmp_path, rows, "long") == ["test_busy[c]", "test_marked"]


def test_essential_tests_and_the_quickest_test_of_a_file_keep_one_case(run, tmp_path):
    names = re.findall(r"def (test_\w+)", SAMPLE)
    rows = [f"{name} {2 if name == 'test_quick' else 9} -" for name in names]
    assert listed(run, tmp_path, rows, "not long") == ["test_quick", "test_busy[a [b]]"]
    rows = [f"{name} 9 -" for name in names]
    assert listed(run, tmp_path, rows, "not long") == ["test_busy[a [b]]"]


def test_a_cheap_deterministic_cluster_test_keeps_one_case(run, tmp_path):
    file = "tests/cluster/test_sample.py"
    (tmp_path / file).parent.mkdir()
    (tmp_path / "tests/test_sample.py").rename(tmp_path / file)
    rows = ["test_busy 0.249 -", "test_quick 0.250 -", "test_marked 0.100 io"]
    expected = ["test_quick", "test_busy[c]", "test_marked"]
    assert listed(run, tmp_path, rows, "long", file) == expected


def test_only_failures_of_io_tests_allow_a_retry(run, tmp_path):
    outdated = "tests/test_sample.py::test_failing_logic 0.00 io"
    (tmp_path / DURATIONS_FILE).write_text(f"{DURATIONS_HEADER}\n{outdated}\n")
    assert ONLY_IO_FAILED in run("-k", "failing_thread")
    assert ONLY_IO_FAILED not in run("-k", "failing")
