"""The disk fault matrix (interop/failures/disks) is complete, and its faults take effect."""

import os
import shutil
import subprocess
import sys
from itertools import product

import pytest

from interop.failures.disks import cases, files
from interop.failures.disks.io_errors import IoErrors, build_library

needs_preloading = pytest.mark.skipif(
    sys.platform != "linux" or shutil.which("cc") is None, reason="needs Linux and a C compiler"
)
# Prints the calls that fail with EIO. They are the calls that the store makes.
PROBE = """
import errno, os, sys
file = os.open(sys.argv[1], os.O_RDWR)
calls = {"read": [1], "pread": [1, 0], "preadv": [[bytearray(1)], 0], "write": [b"x"],
         "pwrite": [b"x", 0], "writev": [[b"x"]], "fsync": [], "fdatasync": []}
for name, arguments in calls.items():
    try:
        getattr(os, name)(file, *arguments)
    except OSError as error:
        assert error.errno == errno.EIO
        print(name)
"""


def test_the_matrix_has_every_pair_of_file_and_fault():
    pairs = {(case.file, case.fault) for case in cases.MATRIX}
    assert pairs >= set(product(cases.FILES, cases.FILE_FAULTS))


def test_the_matrix_has_every_combination_of_role_moment_and_storage():
    found = {(case.role, case.moment, case.storage) for case in cases.MATRIX}
    assert found == set(product(cases.ROLES, cases.MOMENTS, cases.STORAGES))


def test_the_sample_has_every_fault_and_moment():
    assert {case.fault for case in cases.SAMPLE} == {case.fault for case in cases.MATRIX}
    assert {case.moment for case in cases.SAMPLE} == set(cases.MOMENTS)


def test_every_case_of_the_matrix_can_be_selected_from_all_combinations():
    assert set(cases.MATRIX) <= set(cases.every_case())


@pytest.mark.parametrize("fault", cases.FILE_FAULTS)
def test_damage_hits_the_data_and_not_only_the_padding(tmp_path, fault):
    data, path = b"x" * 100, tmp_path / "file"
    path.write_bytes(data + bytes(65536))
    files.damage(path, fault)
    assert not (files.contents(path) or b"").startswith(data)


def failing_calls(errors, path):
    command = [sys.executable, "-I", "-c", PROBE, path]
    return subprocess.check_output(command, env=os.environ | errors.environment, text=True).split()


@pytest.fixture
def errors(tmp_path):
    (tmp_path / "data").mkdir()
    for name in ("data/file", "data/other", "outside"):
        (tmp_path / name).write_text("data")
    errors = IoErrors(build_library(tmp_path), tmp_path / "state", tmp_path / "data")
    yield errors
    errors.stop()


@pytest.mark.long
@needs_preloading
@pytest.mark.parametrize(
    ("error", "calls"),
    [
        (cases.READ_ERROR, ["read", "pread", "preadv"]),
        (cases.WRITE_ERROR, ["write", "pwrite", "writev"]),
        (cases.SYNC_ERROR, ["fsync", "fdatasync"]),
    ],
)
def test_an_io_error_affects_only_its_calls_in_the_data_directory(tmp_path, errors, error, calls):
    errors.start(error)
    assert failing_calls(errors, tmp_path / "data/file") == calls
    assert failing_calls(errors, tmp_path / "outside") == []
    assert errors.failures == len(calls)
    errors.stop()
    assert failing_calls(errors, tmp_path / "data/file") == []


@needs_preloading
def test_a_read_error_ends_when_the_file_is_replaced(tmp_path, errors):
    path = tmp_path / "data/file"
    errors.start(cases.READ_ERROR, path)
    assert errors.is_unreadable(path)
    assert "read" in failing_calls(errors, path)
    (tmp_path / "data/other").replace(path)
    assert not errors.is_unreadable(path)
    assert failing_calls(errors, path) == []
