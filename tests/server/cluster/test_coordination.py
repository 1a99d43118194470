"""Which coordinator responses a node trusts, and what it logs about them."""

import logging
from random import Random

import anyio
import pytest

from amqbroker.cluster.definitions.log import DAMAGED
from amqbroker.cluster.join import Identity
from amqbroker.cluster.membership.coordinator import CoordinatorError, VersionedValue
from amqbroker.cluster.membership.election import POLL_INTERVAL_S
from amqbroker.cluster.membership.in_memory import InMemoryCoordinator, InMemoryStore
from amqbroker.cluster.membership.register import Member, decode
from amqbroker.config import Config
from amqbroker.core.definitions import encoding
from amqbroker.node import Node
from amqbroker.server.cluster.coordination import ERROR_GRACE_S, Coordination
from amqbroker.store.journal.journal import Journal

MEMBER = Member("a", "node-a", "a:1", 1)


class Runner:
    """A runner for one node, with a manually advanced clock."""

    def __init__(self, name="a"):
        self.now = 100.0
        identity = Identity(Member(name, f"node-{name}", f"{name}:1", 0), 1)
        self.node = Node(Config(), Journal(), None, Random(1), self.now, None, identity)

    def administer(self, action):
        return action(self.node.broker)


def make_coordination(runner, store):
    """Return a `Coordination` for the runner's node, backed by the in-memory store."""
    cluster = runner.node.cluster
    return Coordination(
        runner, cluster, InMemoryCoordinator(store), "east", cluster.on_register_read
    )


async def sync(each, times=1):
    """Synchronize with the coordinator `times` times, and return each result."""
    await each._coordinator.open()
    return [await each._try_sync() for _ in range(times)]


def run(test):
    anyio.run(test)


@pytest.fixture
def store():
    return InMemoryStore()


def test_the_first_node_creates_the_register_and_the_second_reads_it(store):
    async def test():
        first, second = Runner("a"), Runner("b")
        await sync(make_coordination(first, store), 2)
        assert first.node.cluster.nodes.is_ready
        await sync(make_coordination(second, store), 1)
        assert second.node.cluster.election.controller() == "a"
        assert second.node.cluster.election.proposal is None

    run(test)


def test_a_node_polls_the_register_when_due_and_disconnects_on_cancellation(store):
    async def test():
        runner = Runner()
        each = make_coordination(runner, store)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(each.run)
            await anyio.wait_all_tasks_blocked()
            assert runner.node.cluster.nodes.is_ready
            register = decode(*store.value).next({"a": MEMBER}, "a", 1)
            store.value = VersionedValue(register.encode(), register.version)
            for moved_s, epoch in ((0, 1), (POLL_INTERVAL_S, 2)):
                runner.now += moved_s
                each.wake_if_needed()
                await anyio.wait_all_tasks_blocked()
                assert runner.node.cluster.election.epoch() == epoch
            tasks.cancel_scope.cancel()
        with pytest.raises(CoordinatorError):
            await each._coordinator.read()

    run(test)


def test_a_coordinator_outage_and_its_end_are_each_logged_once(store, caplog):
    async def test():
        caplog.set_level(logging.INFO)
        runner = Runner()
        each = make_coordination(runner, store)
        await sync(each, 2)
        runner.now += ERROR_GRACE_S + 1
        await sync(each)
        store.is_unavailable = True
        assert await sync(each) == [False]
        assert caplog.messages == []
        runner.now += ERROR_GRACE_S + 1
        await sync(each, 5)
        store.is_unavailable = False
        await sync(each, 2)

    run(test)
    assert caplog.messages == ["the coordinator is not responding", "ZooKeeper is available again"]


def test_persistent_register_write_failures_are_logged_once(store, caplog):
    async def test():
        caplog.set_level(logging.INFO)
        runner = Runner()
        each = make_coordination(runner, store)
        write = each._coordinator.write

        async def refuse(data, version):
            raise CoordinatorError("no")

        each._coordinator.write = refuse
        assert await sync(each) == [False]
        runner.now += ERROR_GRACE_S + 1
        assert await sync(each, 5) == [False] * 5
        assert caplog.messages == ["no"]
        assert not each.is_available()
        each._coordinator.write = write
        assert await sync(each) == [True]
        assert each.is_available()

    run(test)
    assert caplog.messages == ["no", "ZooKeeper is available again"]


def test_a_deleted_register_is_recreated_only_by_renew_cluster(store, caplog):
    async def test():
        runner = Runner()
        each = make_coordination(runner, store)
        await sync(each, 2)
        before = runner.node.cluster.election.register
        assert not each.renew()
        store.value = None
        assert await sync(each, 3) == [False] * 3
        assert runner.node.cluster.election.register is before
        assert each.renew()
        assert await sync(each) == [True]
        after = runner.node.cluster.election.register
        assert after.cluster_id == before.cluster_id
        # Epochs are skipped, because other nodes may have seen later ones.
        assert after.epoch > before.epoch + 1000
        assert after.write_count > before.write_count + 1000
        assert store.value.version == 1
        assert not each.renew()
        # A proposal for the deleted register is discarded.
        runner.node.cluster.election.proposal = after.next({"a": MEMBER}, "a", 1)
        store.value = None
        assert await sync(each) == [False]
        assert runner.node.cluster.election.proposal is None

    run(test)
    line, again = [each for each in caplog.messages if "emptied" in each]
    assert line == again
    assert line.startswith("the cluster 'east' does not exist in ZooKeeper")
    assert "amqbroker ctl renew_cluster" in line


@pytest.mark.parametrize(("name", "may_join"), [("node-a", True), ("node-b", False)])
def test_a_damaged_node_without_its_id_is_recognized_by_its_name(store, name, may_join):
    async def test():
        await sync(make_coordination(Runner("a"), store), 2)
        other = Runner("b")
        other.node.cluster.election.own_member.name = name
        other.node.broker.journal.define(encoding.vhost_key("salvaged"), b"")
        other.node.cluster.commits.log.newest_version = DAMAGED
        assert await sync(make_coordination(other, store)) == [may_join]

    run(test)


def test_a_new_node_with_its_own_definitions_cannot_join(store):
    async def test():
        await sync(make_coordination(Runner("a"), store), 2)
        other = Runner("b")
        other.node.broker.journal.define(encoding.vhost_key("mine"), b"")
        refused = make_coordination(other, store)
        assert await sync(refused) == [False]
        assert "the data directory has its own definitions" in refused.join_error
        assert "must start with an empty data directory" in refused.join_error
        # A former member may join with its definitions.
        other.node.cluster.election.cluster_id = decode(*store.value).cluster_id
        assert await sync(make_coordination(other, store)) == [True]

    run(test)


def test_a_node_from_another_cluster_cannot_join(store):
    async def test():
        await sync(make_coordination(Runner("a"), store), 2)
        other = Runner("b")
        other.node.cluster.election.cluster_id = "another"
        refused = make_coordination(other, store)
        assert await sync(refused) == [False]
        assert "the data directory belongs to a different cluster" in refused.join_error

    run(test)


def test_a_rolled_back_register_is_rejected_until_renew_cluster(store, caplog):
    async def test():
        runner = Runner()
        each = make_coordination(runner, store)
        await sync(each, 2)
        old = store.value
        runner.node.cluster.election.proposal = decode(*old).next({"a": MEMBER}, "a", 1)
        await sync(each)
        store.value = old
        assert await sync(each, 2) == [False, False]
        assert runner.node.cluster.election.epoch() == 2
        assert each.renew()
        assert await sync(each, 2) == [True, True]
        assert store.value.version == old.version + 1
        assert runner.node.cluster.election.epoch() > 2

    run(test)
    assert [line for line in caplog.messages if "in ZooKeeper is older than this node's" in line]


@pytest.mark.parametrize("writes", [1, 2, 5])
def test_a_rolled_back_register_stays_rejected_after_another_node_has_written_to_it(store, writes):
    async def test():
        runner = Runner()
        each, election = make_coordination(runner, store), runner.node.cluster.election
        await sync(each, 2)
        other = decode(*store.value)
        election.proposal = other.next({"a": MEMBER})
        await sync(each)
        for _ in range(writes):
            other = other.next({"b": Member("b", "node-b", "b:1", 2)}, "b", 2)
        store.value = VersionedValue(other.encode(), other.version)
        assert await sync(each) == [False]
        assert election.controller() == "a"
        assert "has continued from an older register" in each.error()
        assert each.renew()
        assert await sync(each, 2) == [True, True]

    run(test)


def test_a_register_read_overtaken_by_a_peer_update_is_not_an_error(store, caplog):
    async def test():
        runner = Runner()
        each = make_coordination(runner, store)
        await sync(each, 2)
        election = runner.node.cluster.election
        newer = decode(*store.value).next({"a": MEMBER}, "a", 1)
        read = each._coordinator.read

        async def read_late():
            found = await read()
            election.update_register(newer, runner.now)
            return found

        each._coordinator.read = read_late
        assert await sync(each) == [True]
        assert election.register is newer

    run(test)
    assert caplog.messages == []


@pytest.mark.parametrize("data", [b"", b"{}", b"\xff"])
def test_an_unreadable_register_is_logged_once(store, caplog, data):
    async def test():
        store.value = VersionedValue(data, 1)
        assert await sync(make_coordination(Runner(), store), 3) == [False] * 3

    run(test)
    assert len(caplog.messages) == 1
    assert "is unusable: the register cannot be read" in caplog.messages[0]
