"""Deletions that take several turns, and the commands that run meanwhile."""

import types
from contextlib import suppress

import pytest
from pamqp.commands import Exchange, Queue

from amqbroker.commands.body_memory import BodyMemory
from amqbroker.commands.handlers.access import AccessCommands
from amqbroker.commands.handlers.definitions import DefinitionsCommands
from amqbroker.commands.handlers.queues import QueueCommands
from amqbroker.commands.handlers.topology import TopologyCommands
from amqbroker.commands.registry import Commands
from amqbroker.exchanges.base import QUEUE, Binding, Destination
from amqbroker.management.access.users import set_permissions
from amqbroker.runtime.scheduler import (
    MustWait,
)
from amqbroker.server.loop.runner import wait_until_durable
from amqbroker.sessions.registry import registry_of
from tests.support import signals
from tests.support.budgets import UNBINDS_PER_TURN
from tests.support.cases import long_after
from tests.support.large_deletions import populate, state_of

COUNT = 5 * UNBINDS_PER_TURN
DELETIONS = {"q": Queue.Delete(queue="q"), "x": Exchange.Delete(exchange="x")}


@pytest.mark.parametrize("name", DELETIONS)
@long_after(1, "is_forced", [True, False])
def test_a_deletion_is_finished_after_its_connection_closes(node, ch, name, is_forced):
    ch.declare_exchange("x", "direct", durable=True)
    ch.declare_queue("q", durable=True)
    vhost = node.vhost()
    exchange = vhost.exchanges["x"]
    for number in range(COUNT):
        vhost.bind(exchange, Binding(Destination(QUEUE, "q"), str(number), {}))
    node.paused = True
    ch.send(DELETIONS[name])
    node.hand_over()
    node.broker.scheduler.run()
    assert UNBINDS_PER_TURN < exchange.binding_count() < COUNT
    if is_forced:
        node.broker.cleanup.close_connections(
            list(registry_of(node.broker).clients), "closed by an operator"
        )
    else:
        ch.peer.drop()
    node.paused = False
    node.run()
    assert not node.broker.cleanup.requested_deletions
    node.restart(clean=True)
    remaining = DELETIONS.keys() & {*node.vhost().queues, *node.vhost().exchanges}
    assert remaining == DELETIONS.keys() - {name}


def run_to_end(node, command):
    """Run a control command, and the node whenever the command waits."""
    node.paused = False
    with suppress(StopIteration):
        while True:
            command.send(None)
            node.run()


def begin(node, ch, frame):
    """Start a large deletion without ending the turn."""
    populate(node.broker)
    node.run()
    node.paused = True
    ch.send(frame)
    node.hand_over()


@pytest.mark.parametrize(("name", "reply"), [("q", Queue.DeleteOk), ("x", Exchange.DeleteOk)])
def test_a_deletion_succeeds_if_the_permission_is_revoked_after_its_start(node, ch, name, reply):
    begin(node, ch, DELETIONS[name])
    set_permissions(node.broker, "/", "guest", "^$", "^$", "^$")
    node.paused = False
    node.disk_is_slow = True
    node.run()
    assert not ch.peer.waiting()
    node.disk_is_slow = False
    ch.expect(reply)


@pytest.mark.parametrize("kind", ["queue", "exchange", "vhost"])
def test_a_control_command_is_checked_once_and_replies_when_the_deletion_is_durable(node, kind):
    populate(node.broker, "v")
    set_permissions(node.broker, "v", "guest", ".*", ".*", ".*")
    node.run()
    runner = TurnByTurn(node)
    if kind == "vhost":
        command = AccessCommands(runner, Commands()).delete_vhost("v")
    elif kind == "queue":
        command = QueueCommands(runner, Commands(), BodyMemory(runner)).delete_queue("v", "q")
    else:
        command = TopologyCommands(runner, Commands()).delete_exchange("v", "x", user="guest")
    command.send(None)
    assert node.vhost("v").exchanges["x"].binding_count() > 3 * UNBINDS_PER_TURN
    set_permissions(node.broker, "v", "guest", "^$", "^$", "^$")
    node.disk_is_slow = True
    node.run()
    command.send(None)
    node.disk_is_slow = False
    node.run()
    with pytest.raises(StopIteration):
        command.send(None)
    assert state_of(node.broker, kind, "v") == "gone"


@pytest.mark.parametrize("exchange", ["x", "amq.fanout"])
def test_an_exchange_routes_nothing_during_its_deletion(node, ch, exchange):
    publisher = node.channel()
    populate(node.broker)
    publisher.bind_exchange("x", "amq.fanout")
    node.paused = True
    ch.send(DELETIONS["x"])
    node.hand_over()
    node.broker.scheduler.run()
    (remaining,) = node.vhost().exchanges["x"].some_bindings(1)
    publisher.publish(exchange=exchange, key=remaining.key, mandatory=True)
    node.hand_over()
    node.paused = False
    node.run()
    assert node.queue("q").ready_count() == 0
    if exchange == "x":
        publisher.expect_channel_close(404)
    else:
        publisher.expect_return()


def test_an_import_waits_for_the_deletion_of_its_queue(node, ch, monkeypatch):
    monkeypatch.setattr("amqbroker.server.loop.time_slices.SLICE_S", 1000)
    begin(node, ch, DELETIONS["q"])
    runner = TurnByTurn(node)
    runner.running_imports = 0
    document = {"queues": [{"name": "q", "durable": True}]}
    run_to_end(node, DefinitionsCommands(runner, Commands()).import_definitions(document, "/"))
    ch.expect(Queue.DeleteOk)
    assert "q" in node.vhost().queues


def test_a_control_command_that_declares_a_queue_waits_for_its_deletion(node, ch):
    begin(node, ch, DELETIONS["q"])
    command = TopologyCommands(TurnByTurn(node), Commands()).declare_queue("/", "q")
    run_to_end(node, command)
    ch.expect(Queue.DeleteOk)
    assert "q" in node.vhost().queues


class TurnByTurn:
    """A stand-in for the runner, whose commands yield to the test when they wait for a turn."""

    def __init__(self, home):
        self.node = home.node

    def administer(self, action):
        return action(self.node.broker)

    async def administer_across_turns(self, action):
        while True:
            try:
                return self.administer(action)
            except MustWait as wait:
                await self.wait_signal(wait.signal)

    @types.coroutine
    def wait_turn(self):
        yield

    wait_signal = signals.wait_signal

    async def wait_durable(self, position):
        await wait_until_durable(self.node, self.wait_turn, position)


@pytest.mark.parametrize("name", DELETIONS)
def test_a_declaration_during_a_deletion_creates_a_new_object(node, ch, name):
    other = node.channel()
    begin(node, ch, DELETIONS[name])
    other.send(Queue.Declare(queue="q", durable=True))
    other.send(Exchange.Declare(exchange="x", durable=True))
    node.paused = False
    other.expect(Queue.DeclareOk)
    other.expect(Exchange.DeclareOk)
    assert "q" in node.vhost().queues
    assert node.vhost().exchanges["x"].binding_count() == 0


@pytest.mark.parametrize("is_deferred", [False, True])
def test_an_exclusive_queue_can_be_declared_during_the_cleanup_after_its_owner(
    node, ch, is_deferred
):
    other = node.channel()
    with ch.peer.one_write():
        for number in range(2000):
            ch.send(Queue.Declare(queue=str(number), exclusive=True, nowait=True))
    node.paused = True
    if is_deferred:
        node.core_client(ch.peer).suspend_deliveries(True)
    else:
        ch.peer.drop()
    other.send(Queue.Declare(queue="1999", exclusive=True))
    node.hand_over()
    if is_deferred:
        ch.peer.drop()
    node.paused = False
    other.expect(Queue.DeclareOk)
    assert list(node.vhost().queues) == ["1999"]
    assert not node.broker.cleanup.closed_owners
