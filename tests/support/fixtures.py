"""Fixtures for all tests. A directory or module may override them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster.memory import MemoryCluster
from tests.support.end_checks import check_end
from tests.support.node import MemoryNode
from tests.support.peer import Channel


@pytest.fixture
def node() -> Iterator[MemoryNode]:
    """A new in-memory node, whose accounts and durable state are checked after the test."""
    node = MemoryNode()
    yield node
    if not node.is_unfinished:
        check_end(node)


@pytest.fixture
def ch(node: MemoryNode) -> Channel:
    """An open channel on a new connection."""
    return node.channel()


@pytest.fixture
def cluster() -> MemoryCluster:
    """An in-memory cluster of the nodes `a`, `b` and `c`, of which `a` is the controller."""
    return MemoryCluster()
