"""Thousands of sockets that close, or have output, at once are served over several iterations."""

import asyncio
import gc
import socket

import pytest
from pamqp.commands import Basic

from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.blocked_publishers import CHECK_INTERVAL_S
from amqbroker.server.sockets.connection import Connection
from amqbroker.server.sockets.pacing import CALLS_PER_ROUND, PacedCalls, PacedScan
from amqbroker.server.sockets.protocol import ClientProtocol
from amqbroker.sessions.registry import registry_of
from tests.support.node import MemoryNode
from tests.support.polling import WAIT_S

COUNT = CALLS_PER_ROUND + 20


def test_deferred_calls_run_in_order_and_in_rounds():
    scheduled, done = [], []
    calls = PacedCalls(scheduled.append)
    for number in range(3 * CALLS_PER_ROUND):
        if calls.admit():
            done.append(number)
        else:
            calls.defer(lambda number=number: done.append(number))
    sizes = [len(done)]
    while scheduled:
        scheduled.pop()()
        sizes.append(len(done))
    assert done == list(range(3 * CALLS_PER_ROUND))
    assert sizes == [CALLS_PER_ROUND, 2 * CALLS_PER_ROUND, 3 * CALLS_PER_ROUND]
    assert calls.admit()


def test_expensive_calls_shorten_a_round():
    scheduled, done = [], []
    calls = PacedCalls(scheduled.append)
    for _ in range(5):
        calls.defer(lambda: done.append(calls.charge(CALLS_PER_ROUND // 2)))
    sizes = []
    while scheduled:
        scheduled.pop()()
        sizes.append(len(done))
    assert sizes == [2, 4, 5]


def test_a_scan_that_is_requested_during_a_pass_is_followed_by_a_complete_pass():
    scheduled, rounds = [], []
    ids = list(range(COUNT))
    scan = PacedScan(scheduled.append, ids, rounds.append)
    scan.request()
    scheduled.pop()()
    ids.append(COUNT)
    scan.request()
    scan.request()
    while scheduled:
        scheduled.pop()()
    first = ids[:CALLS_PER_ROUND]
    assert rounds == [first, ids[CALLS_PER_ROUND:COUNT], first, ids[CALLS_PER_ROUND:]]


async def read_nothing(*_):
    return b""


async def attach(node, runner, channels):
    """Give each channel's client a real socket, and return the far ends."""
    runner.set_next_connection_id(10_000)
    ends = []
    for ch in channels:
        connection = Connection(runner)
        near, far = socket.socketpair()
        await runner.loop.connect_accepted_socket(lambda c=connection: ClientProtocol(c), near)
        del runner.connections[connection.id]
        node.node.client_lost(connection.id, "", node.now)
        connection.id = node.core_client(ch.peer).id
        runner.connections[connection.id] = connection
        ends.append(far)
    return ends


@pytest.mark.nightly
def test_clients_that_wait_for_their_cleanup_get_no_requeued_messages():
    """Such a delivery would count as an attempt, and be lost without acknowledgements."""
    node = MemoryNode()
    channels = [node.channel() for _ in range(COUNT)]
    channels[0].declare_queue("q")
    channels[0].fill("q", b"m")
    for ch in channels:
        ch.send(Basic.Consume(queue="q", no_ack=ch is not channels[0], nowait=True))
    queue = node.queue("q")

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        for far in await attach(node, runner, channels):
            far.close()
        counts = {COUNT}
        async with asyncio.timeout(WAIT_S):
            while runner.connections:
                await asyncio.sleep(0)
                counts.add(len(runner.connections))
        runner.halt()
        assert counts - {COUNT, 0}

    asyncio.run(test())
    assert (queue.ready_count(), queue.line.ready.head().deliveries) == (1, 1)


@pytest.mark.long
def test_fewer_clients_are_cleaned_up_per_iteration_if_they_have_many_consumers():
    node = MemoryNode()
    channels = [node.channel() for _ in range(8)]
    channels[0].declare_queue("q")
    for ch in channels:
        for _ in range(CALLS_PER_ROUND // 2):
            ch.send(Basic.Consume(queue="q", nowait=True))

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        for far in await attach(node, runner, channels):
            far.close()
        closed_per_iteration = []
        async with asyncio.timeout(WAIT_S):
            while before := len(runner.connections):
                await asyncio.sleep(0)
                closed_per_iteration.append(before - len(runner.connections))
        runner.halt()
        assert max(closed_per_iteration) == 2

    asyncio.run(test())


def test_output_for_many_clients_is_written_in_several_iterations():
    node = MemoryNode()
    channels = [node.channel() for _ in range(COUNT)]
    clients = [node.core_client(ch.peer) for ch in channels]

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        ends = await attach(node, runner, channels)
        for client in clients:
            client.send_bytes(b"x")
        runner.end_turn()
        await asyncio.sleep(0)
        assert sum(client.has_output for client in clients) == COUNT - CALLS_PER_ROUND
        await asyncio.sleep(0)
        assert [far.recv(1) for far in ends] == [b"x"] * COUNT
        runner.abort()
        for far in ends:
            far.close()
        async with asyncio.timeout(WAIT_S):
            await runner.wait_all_closed()

    asyncio.run(test())


@pytest.mark.long
def test_many_paused_connections_resume_in_several_iterations():
    node = MemoryNode()
    channels = [node.channel() for _ in range(COUNT)]

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        ends = await attach(node, runner, channels)
        for connection in runner.connections.values():
            connection.pause_reading()
        runner.end_turn()
        counts = {COUNT}
        async with asyncio.timeout(WAIT_S):
            while runner.paused_connections:
                await asyncio.sleep(0)
                counts.add(len(runner.paused_connections))
            assert counts == {COUNT, COUNT - CALLS_PER_ROUND, 0}
            # Only a socket that is read again can notice this.
            for far in ends:
                far.close()
            await runner.wait_all_closed()
        runner.halt()

    asyncio.run(test())


@pytest.mark.long
@pytest.mark.parametrize("ending", ["the alarm ends", "the broker closes them"])
def test_publishers_that_an_alarm_blocks_are_not_checked_in_every_turn(ending):
    node = MemoryNode()
    channels = [node.channel() for _ in range(COUNT)]
    node.measured(memory_is_low=True)
    for ch in channels:
        ch.publish()

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        ends = await attach(node, runner, channels)
        for connection in runner.connections.values():
            connection.pause_reading()
        runner.end_turn()
        async with asyncio.timeout(WAIT_S):
            for _ in range(COUNT // CALLS_PER_ROUND + 3):
                await asyncio.sleep(0)
            assert not runner.paused_connections
            assert not any(each.transport().is_reading() for each in runner.connections.values())
            if ending == "the alarm ends":
                node.node.memory_measured(1, node.now)
            else:
                for client in list(registry_of(node.broker).clients.values()):
                    client.force_close("test")
                node.now += CHECK_INTERVAL_S
            runner.end_turn()
            for far in ends:
                far.close()
            await runner.wait_all_closed()
        runner.halt()

    asyncio.run(test())


@pytest.mark.long
def test_a_closed_socket_that_waits_for_its_cleanup_keeps_few_objects_alive():
    node = MemoryNode()
    channels = [node.channel() for _ in range(CALLS_PER_ROUND + 100)]

    async def test():
        runner = Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: node.now)
        ends = await attach(node, runner, channels)
        connections = list(runner.connections.values())
        transports = [connection.transport() for connection in connections]
        for connection in connections[:CALLS_PER_ROUND]:
            connection.connection_lost(None)
        gc.collect()
        before = len(gc.get_objects())
        for connection in connections[CALLS_PER_ROUND:]:
            connection.connection_lost(None)
        assert len(runner.connections) == 100
        assert len(gc.get_objects()) - before < 2 * 100
        for each in transports + ends:
            each.close()
        async with asyncio.timeout(WAIT_S):
            await runner.wait_all_closed()
        runner.halt()

    asyncio.run(test())
