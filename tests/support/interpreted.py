"""A marker for tests that monkeypatch the package, which compiled modules do not allow."""

import pytest

# tests/conftest.py skips these tests in a compiled build.
needs_interpreted = pytest.mark.interpreted
