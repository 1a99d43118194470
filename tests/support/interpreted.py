"""A marker for tests that monkeypatch the package, which compiled modules do not allow."""

import pytest

from amqbroker import build

needs_interpreted = pytest.mark.skipif(
    build() == "compiled", reason="only interpreted modules can be changed"
)
