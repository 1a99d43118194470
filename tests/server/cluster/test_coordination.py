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
from amqbroker.core import definitions
from amqbroker.node import Node
from amqbroker.server.cluster.coordination import ERROR_GRACE_S, Coordination
from amqbroker.store.journal import Journal

MEMBER = Member("a", "node-a", "a:1", 1)


class Runner:
    """A node with a clock that stands still unless it is moved."""

    def __init__(self, name="a"):
        self.now = 100.0
        identity = Identity(Member(name, f"node-{name}", f"{name}:1", 0), 1)
        self.node = Node(Config(), Journal(), None, Random(1), self.now, None, identity)

    def administer(self, action):
        return action(self.node.broker)


def made(runner, shelf):
    """Coordination with what this shelf has."""
    cluster = runner.node.cluster
    return Coordination(
        runner, cluster, InMemoryCoordinator(shelf), "east", cluster.on_register_read
    )


async def ask(each, times=1):
    """As `run` does, but as often as the test wants."""
    await each._coordinator.open()
    return [await each._try_sync() for _ in range(times)]


def run(test):
    anyio.run(test)


@pytest.fixture
def shelf():
    return InMemoryStore()


def test_the_first_node_writes_the_register_and_a_second_one_finds_it(shelf):
    async def test():
        first, second = Runner("a"), Runner("b")
        await ask(made(first, shelf), 2)
        assert first.node.cluster.nodes.is_ready
        await ask(made(second, shelf), 1)
        assert second.node.cluster.election.controller() == "a"
        assert second.node.cluster.election.proposal is None

    run(test)


def test_a_node_asks_when_it_has_a_cause_and_disconnects_at_the_end(shelf):
    async def test():
        runner = Runner()
        each = made(runner, shelf)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(each.run)
            await anyio.wait_all_tasks_blocked()
            assert runner.node.cluster.nodes.is_ready
            register = decode(*shelf.value).next({"a": MEMBER}, "a", 1)
            shelf.value = VersionedValue(register.encode(), register.version)
            for moved_s, epoch in ((0, 1), (POLL_INTERVAL_S, 2)):
                runner.now += moved_s
                each.wake_if_needed()
                await anyio.wait_all_tasks_blocked()
                assert runner.node.cluster.election.epoch() == epoch
            tasks.cancel_scope.cancel()
        with pytest.raises(CoordinatorError):
            await each._coordinator.read()

    run(test)


def test_a_coordinator_that_is_away_has_one_line_and_its_return_another(shelf, caplog):
    async def test():
        caplog.set_level(logging.INFO)
        runner = Runner()
        each = made(runner, shelf)
        await ask(each, 2)
        runner.now += ERROR_GRACE_S + 1
        await ask(each)
        shelf.is_unavailable = True
        assert await ask(each) == [False]
        assert caplog.messages == []
        runner.now += ERROR_GRACE_S + 1
        await ask(each, 5)
        shelf.is_unavailable = False
        await ask(each, 2)

    run(test)
    assert caplog.messages == ["the coordinator is not responding", "ZooKeeper is available again"]


def test_a_coordinator_that_answers_and_lets_nobody_write_has_one_line(shelf, caplog):
    async def test():
        caplog.set_level(logging.INFO)
        runner = Runner()
        each = made(runner, shelf)
        write = each._coordinator.write

        async def refuse(data, version):
            raise CoordinatorError("no")

        each._coordinator.write = refuse
        assert await ask(each) == [False]
        runner.now += ERROR_GRACE_S + 1
        assert await ask(each, 5) == [False] * 5
        assert caplog.messages == ["no"]
        assert not each.is_available()
        each._coordinator.write = write
        assert await ask(each) == [True]
        assert each.is_available()

    run(test)
    assert caplog.messages == ["no", "ZooKeeper is available again"]


def test_a_coordinator_that_was_emptied_is_not_believed_until_somebody_says_so(shelf, caplog):
    async def test():
        runner = Runner()
        each = made(runner, shelf)
        await ask(each, 2)
        before = runner.node.cluster.election.register
        assert not each.renew()
        shelf.value = None
        assert await ask(each, 3) == [False] * 3
        assert runner.node.cluster.election.register is before
        assert each.renew()
        assert await ask(each) == [True]
        after = runner.node.cluster.election.register
        assert after.cluster_id == before.cluster_id
        # Others may know later ones.
        assert after.epoch > before.epoch + 1000
        assert after.write_count > before.write_count + 1000
        assert shelf.value.version == 1
        assert not each.renew()
        # A change that was meant for the one that is lost replaces no other.
        runner.node.cluster.election.proposal = after.next({"a": MEMBER}, "a", 1)
        shelf.value = None
        assert await ask(each) == [False]
        assert runner.node.cluster.election.proposal is None

    run(test)
    line, again = [each for each in caplog.messages if "emptied" in each]
    assert line == again
    assert line.startswith("the cluster 'east' does not exist in ZooKeeper")
    assert "amqbroker ctl renew_cluster" in line


@pytest.mark.parametrize(("name", "may_join"), [("node-a", True), ("node-b", False)])
def test_a_damaged_node_without_its_id_is_recognized_by_its_name(shelf, name, may_join):
    async def test():
        await ask(made(Runner("a"), shelf), 2)
        other = Runner("b")
        other.node.cluster.election.own_member.name = name
        other.node.broker.journal.define(definitions.vhost_key("salvaged"), b"")
        other.node.cluster.commits.log.newest_version = DAMAGED
        assert await ask(made(other, shelf)) == [may_join]

    run(test)


def test_a_node_that_joins_is_empty_or_was_a_member(shelf):
    async def test():
        await ask(made(Runner("a"), shelf), 2)
        other = Runner("b")
        other.node.broker.journal.define(definitions.vhost_key("mine"), b"")
        refused = made(other, shelf)
        assert await ask(refused) == [False]
        assert "the data directory has its own definitions" in refused.join_error
        assert "must start with an empty data directory" in refused.join_error
        # It was a member before.
        other.node.cluster.election.cluster_id = decode(*shelf.value).cluster_id
        assert await ask(made(other, shelf)) == [True]

    run(test)


def test_a_node_of_another_cluster_is_none_of_this_one(shelf):
    async def test():
        await ask(made(Runner("a"), shelf), 2)
        other = Runner("b")
        other.node.cluster.election.cluster_id = "another"
        refused = made(other, shelf)
        assert await ask(refused) == [False]
        assert "the data directory belongs to a different cluster" in refused.join_error

    run(test)


def test_an_older_register_than_the_node_has_seen_is_not_believed(shelf, caplog):
    async def test():
        runner = Runner()
        each = made(runner, shelf)
        await ask(each, 2)
        old = shelf.value
        runner.node.cluster.election.proposal = decode(*old).next({"a": MEMBER}, "a", 1)
        await ask(each)
        shelf.value = old
        assert await ask(each, 2) == [False, False]
        assert runner.node.cluster.election.epoch() == 2
        assert each.renew()
        assert await ask(each, 2) == [True, True]
        assert shelf.value.version == old.version + 1
        assert runner.node.cluster.election.epoch() > 2

    run(test)
    assert [line for line in caplog.messages if "in ZooKeeper is older than this node's" in line]


def test_an_answer_that_is_older_than_what_another_node_tells_is_no_trouble(shelf, caplog):
    async def test():
        runner = Runner()
        each = made(runner, shelf)
        await ask(each, 2)
        election = runner.node.cluster.election
        newer = decode(*shelf.value).next({"a": MEMBER}, "a", 1)
        read = each._coordinator.read

        async def read_late():
            found = await read()
            election.update_register(newer, runner.now)
            return found

        each._coordinator.read = read_late
        assert await ask(each) == [True]
        assert election.register is newer

    run(test)
    assert caplog.messages == []


@pytest.mark.parametrize("data", [b"", b"{}", b"\xff"])
def test_what_is_no_register_has_one_line(shelf, caplog, data):
    async def test():
        shelf.value = VersionedValue(data, 1)
        assert await ask(made(Runner(), shelf), 3) == [False] * 3

    run(test)
    assert len(caplog.messages) == 1
    assert "is unusable: the register cannot be read" in caplog.messages[0]
