"""Fixtures for clusters of real processes."""

import pytest

from tests.support.cluster.processes import Processes
from tests.support.cluster.zookeeper import RealZooKeeper


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory):
    """A ZooKeeper server that the tests of a module share."""
    server = RealZooKeeper(tmp_path_factory.mktemp("zookeeper"))
    server.start_all()
    yield server
    server.stop()


@pytest.fixture
def cluster(tmp_path, zookeeper):
    """A new cluster, with no node started."""
    with Processes(tmp_path, zookeeper) as cluster:
        yield cluster
