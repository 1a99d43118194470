"""Marks the simulation's tests as `long`, except for a sample that `make test` runs."""

from pathlib import Path

import pytest

# The sample consists of the first case of each test in these files.
SAMPLED_FILES = {
    *("test_bad_disks.py", "test_breaks.py", "test_features.py", "test_hashes.py", "test_main.py"),
    *("test_members.py", "test_messages.py", "test_sites.py", "test_streams.py"),
}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    directory, sampled = Path(__file__).parent, set()
    for item in items:
        if item.path.parent == directory:
            if item.path.name not in SAMPLED_FILES or item.function in sampled:
                item.add_marker(pytest.mark.long)
            sampled.add(item.function)
