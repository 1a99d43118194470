"""Fixtures for an in-memory broker whose configuration names no users or virtual hosts."""

import pytest

from tests.support.default_node import DefaultNode


@pytest.fixture
def node() -> DefaultNode:
    """A fresh node."""
    return DefaultNode()
