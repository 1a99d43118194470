"""Fixtures for all tests. A directory or module may override them."""

import threading
from collections.abc import Iterator

import pytest

from tests.support.cluster.memory import MemoryCluster
from tests.support.end_checks import check_end
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.polling import WAIT_S


@pytest.fixture(autouse=True)
def _no_leaked_threads() -> Iterator[None]:
    """Fail a test that leaks a thread, which would slow down all later tests."""
    before = set(threading.enumerate())
    yield
    for each in set(threading.enumerate()) - before:
        module = getattr(getattr(each, "_target", None), "__module__", None) or ""
        if module.startswith("tests."):
            each.join(WAIT_S)
            assert not each.is_alive(), f"{each.name} has not ended"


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
