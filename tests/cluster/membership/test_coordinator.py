"""Contract tests for both coordinators: the in-memory one and a real ZooKeeper."""

import anyio
import pytest

from amqbroker.cluster.membership.coordinator import CoordinatorError, VersionedValue
from amqbroker.cluster.membership.in_memory import InMemoryCoordinator, InMemoryStore
from amqbroker.server.cluster.zookeeper import ZooKeeper, ZooKeeperSettings
from tests.support.cluster.zookeeper import RealZooKeeper, is_installed

pytestmark = pytest.mark.long


class InMemory:
    """Creates coordinators that share one in-memory store."""

    def __init__(self):
        self.shelf = InMemoryStore()

    def access(self):
        return InMemoryCoordinator(self.shelf)

    def go_away(self):
        self.shelf.is_unavailable = True

    def come_back(self):
        self.shelf.is_unavailable = False


class Real:
    """Creates coordinators that share one ZooKeeper server."""

    def __init__(self, server):
        self.server = server
        self.paths = 0

    def access(self):
        return ZooKeeper(ZooKeeperSettings(self.server.hosts, f"/amqbroker/test-{self.paths}"))

    def go_away(self):
        self.server.kill()

    def come_back(self):
        self.server.start()
        self.server.wait()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A real ZooKeeper server, shared by the tests of this module."""
    if not is_installed():
        pytest.skip("Debian's zookeeper is not installed")
    server = RealZooKeeper(tmp_path_factory.mktemp("zookeeper"))
    server.start_all()
    yield Real(server)
    server.stop()


@pytest.fixture(params=["in memory", "real"])
def world(request):
    """A factory of coordinators whose register is still empty."""
    if request.param == "in memory":
        return InMemory()
    server = request.getfixturevalue("server")
    server.paths += 1
    return server


async def opened(world):
    """Return an open coordinator that has completed a read."""
    coordinator = world.access()
    await coordinator.open()
    await until_it_answers(coordinator)
    return coordinator


async def until_it_answers(coordinator):
    while True:
        try:
            return await coordinator.read()
        except CoordinatorError:
            await anyio.sleep(0.02)


async def until_it_fails(coordinator):
    while True:
        await coordinator.read()


def run(test, *arguments):
    async def limited():
        with anyio.fail_after(15):
            await test(*arguments)

    anyio.run(limited)


def test_only_one_of_two_writes_of_the_same_version_succeeds(world):
    async def test():
        first, second = await opened(world), await opened(world)
        assert await first.read() is None
        assert await first.write(b"one", 1)
        assert not await second.write(b"other", 1)
        assert await second.read() == VersionedValue(b"one", 1)
        assert await second.write(b"two", 2)
        assert not await first.write(b"late", 2)
        assert not await first.write(b"early", 4)
        assert await first.read() == VersionedValue(b"two", 2)
        await first.close()
        await second.close()

    run(test)


def test_requests_fail_during_an_outage_and_the_value_survives_it(world):
    async def test():
        coordinator = await opened(world)
        assert await coordinator.write(b"kept", 1)
        world.go_away()
        with pytest.raises(CoordinatorError):
            await until_it_fails(coordinator)
        with pytest.raises(CoordinatorError):
            await coordinator.write(b"lost", 2)
        world.come_back()
        assert await until_it_answers(coordinator) == VersionedValue(b"kept", 1)
        await coordinator.close()
        with pytest.raises(CoordinatorError):
            await coordinator.read()

    run(test)
