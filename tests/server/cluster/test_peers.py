"""Connections between nodes, using real sockets and stub nodes that exchange strings."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.server.cluster import peers
from amqbroker.server.cluster.probe import probe
from amqbroker.server.cluster.resolver import Resolver
from tests.server.cluster.linked_nodes import Node, are_connected, until
from tests.support.ports import free_port

pytestmark = pytest.mark.long


@asynccontextmanager
async def running(*names, secrets=(b"secret", b"secret")):
    """Yield running nodes that know each other's addresses."""
    nodes = [Node(name, secret) for name, secret in zip(names, secrets, strict=False)]
    for node in nodes:
        node.cluster.known = {
            other.cluster.own_id: other.address for other in nodes if other is not node
        }
    async with AsyncExitStack() as stack:
        for node in nodes:
            await node.listen()
            stack.callback(node.peers.close)
            task = asyncio.create_task(node.run())
            stack.callback(task.cancel)
        yield nodes


@asynccontextmanager
async def connected():
    """Yield two nodes, the first of which has connected to the second."""
    async with running("a") as (first,), running("b") as (second,):
        first.cluster.known = {"b": second.address}
        await until(lambda: are_connected(first, second))
        yield first, second


def run(test):
    asyncio.run(test())


def test_a_write_to_a_closed_connection_is_dropped():
    async def test():
        async with connected() as (first, second):
            connection = first.peers.connections["b"]
            connection.drop()
            await until(lambda: connection.transport is None)
            connection.write(b"one piece")
            connection.write(b"two", b"pieces")
            await until(lambda: are_connected(first, second))
            assert not second.cluster.heard

    run(test)


def test_two_nodes_that_connect_simultaneously_keep_one_connection():
    async def test():
        async with running("a", "b") as (first, second):

            def have_talked():
                # Data that is sent on the redundant connection is lost, so keep sending.
                first.cluster.outbox["b"] = b"to b"
                second.cluster.outbox["a"] = b"to a"
                return b"to a" in first.cluster.heard and b"to b" in second.cluster.heard

            await until(have_talked)
            await until(lambda: are_connected(first, second))

    run(test)


@pytest.mark.parametrize("name", "ab")
def test_the_connection_opened_by_the_smaller_node_id_is_kept(name):
    async def test():
        async with running("a") as (first,), running("b") as (second,):
            one, other = (first, second) if name == "a" else (second, first)
            one.cluster.known = {other.cluster.own_id: other.address}
            await until(lambda: are_connected(first, second))
            # The other node also connects, as if it had not noticed the first connection.
            await other.peers.connect(name, one.address)
            await until(lambda: sum(one.cluster.connections.values()) == (1 if name == "a" else 2))
            await until(lambda: are_connected(first, second))
            assert first.peers.connections["b"].is_outgoing
            assert not second.peers.connections["a"].is_outgoing

    run(test)


def test_a_dropped_peer_connection_is_reestablished():
    async def test():
        async with connected() as (first, second):
            before = first.cluster.connections["b"]
            first.peers.connections["b"].drop()
            await until(lambda: first.cluster.connections["b"] > before)
            await until(lambda: are_connected(first, second))

    run(test)


def test_a_silent_peer_connection_is_replaced_after_the_failure_timeout():
    async def test():
        async with connected() as (first, second):
            before = first.cluster.connections["b"]
            first.runner.moved_s = FAILURE_TIMEOUT_S - 1
            await asyncio.sleep(3 * peers.CHECK_INTERVAL_S)
            assert first.cluster.connections["b"] == before
            second.cluster.outbox["a"] = b"still here"
            await until(lambda: first.cluster.heard)
            first.runner.moved_s = FAILURE_TIMEOUT_S + 1
            await asyncio.sleep(3 * peers.CHECK_INTERVAL_S)
            assert first.cluster.connections["b"] == before
            first.runner.moved_s = 2 * FAILURE_TIMEOUT_S + 1
            await until(lambda: first.cluster.connections["b"] > before)

    run(test)


def test_a_refused_connection_is_reported_to_the_cluster_logic():
    async def test():
        async with running("a") as (node,):
            node.cluster.known = {"b": f"127.0.0.1:{free_port()}"}
            await until(lambda: node.cluster.refusing == {"b"})

    run(test)


def test_an_unresolvable_peer_address_is_retried_until_it_changes():
    async def test():
        async with running("a") as (first,), running("b") as (second,):
            first.cluster.known = {"b": "a..b:1"}
            await until(lambda: first.peers._connect_tasks)
            first.cluster.known = {"b": second.address}
            await until(lambda: are_connected(first, second))
            assert not first.cluster.refusing

    run(test)


def test_a_secret_mismatch_is_logged_once_per_node(caplog):
    async def test():
        async with running("a", "b", secrets=(b"secret", b"other")) as (first, second):
            await until(lambda: len(caplog.messages) == 2)
            first.peers._last_refusals.clear()
            await until(lambda: len(caplog.messages) == 3)
            assert not first.cluster.connections
            assert not second.cluster.connections

    run(test)
    assert all("refused a cluster connection with 127.0.0.1:" in m for m in caplog.messages)
    assert any("its cluster.secret differs from this node's" in m for m in caplog.messages)


def test_a_malformed_packet_or_internal_error_closes_the_peer_connection(caplog):
    async def test():
        async with connected() as (first, second):
            for text, line in (
                (b"bad", "it sent a malformed packet: no packet"),
                (b"bug", "an internal error closed a cluster connection"),
            ):
                await until(lambda: are_connected(first, second))
                before = second.cluster.connections["a"]
                first.cluster.outbox["b"] = text
                await until(lambda before=before: second.cluster.connections["a"] > before)
                assert line in caplog.text

    run(test)


def test_a_full_peer_socket_is_reported_until_it_drains():
    async def test():
        async with connected() as (first, second):
            (reading,) = second.peers.connections.values()
            reading.transport.pause_reading()
            first.cluster.outbox["b"] = bytes(32 * peers.WRITE_BUFFER_BYTES)
            await until(lambda: first.cluster.clogged == {"b"})
            reading.transport.resume_reading()
            await until(lambda: not first.cluster.clogged)

    run(test)


def test_a_silent_peer_is_dropped_after_the_handshake_timeout(caplog, monkeypatch):
    monkeypatch.setattr(peers, "HANDSHAKE_TIMEOUT_S", 0.1)

    async def test():
        async with running("a") as (node,):
            reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
            with suppress(ConnectionResetError):
                await reader.read()
            assert "no handshake within" in caplog.text
            writer.close()

    run(test)


def test_a_port_probe_is_not_logged(caplog, monkeypatch):
    monkeypatch.setattr(peers, "HANDSHAKE_TIMEOUT_S", 0.1)

    async def test():
        async with running("a") as (node,):
            _, writer = await asyncio.open_connection("127.0.0.1", node.port)
            await until(lambda: node.peers.open_connections)
            writer.close()
            await until(lambda: not node.peers.open_connections)
            await asyncio.sleep(0.2)

    run(test)
    assert not caplog.messages


def test_closing_a_node_drops_its_peer_connections_and_refuses_new_ones():
    async def test():
        async with connected() as (first, second):
            second.peers.close()
            await until(lambda: not second.peers.open_connections)
            await until(lambda: first.cluster.refusing == {"b"})
            assert not second.peers.connections

    run(test)


def test_a_second_process_with_the_same_id_connects_only_after_the_first_has_gone(caplog):
    async def test():
        async with connected() as (first, second), running("a") as (copy,):
            copy.cluster.known = {"b": second.address}
            await until(lambda: "the same node.id" in caplog.text)
            assert second.cluster.connections == {"a": 1}
            first.peers.close()
            await until(lambda: second.cluster.connections == {"a": 2})

    run(test)


def test_a_peer_is_reached_at_its_last_address_while_its_name_does_not_resolve():
    answers = [["127.0.0.2", "127.0.0.1"]]

    def look_up(_host):
        if not answers:
            raise OSError("no answer")
        return answers.pop()

    async def test():
        async with running("a") as (first,), running("b") as (second,):
            first.peers.resolver = Resolver(look_up)
            first.cluster.known = {"b": f"b.test:{second.port}"}
            await until(lambda: are_connected(first, second))
            first.peers.connections["b"].drop()
            await until(lambda: first.cluster.connections["b"] > 1)
            second.peers.close()
            await until(lambda: first.peers.resolver.problem("b.test") and first.cluster.refusing)
            assert (await probe(first.peers, f"b.test:{second.port}")).error == (
                "connection refused, and the name b.test cannot be resolved (no answer)"
            )

    run(test)


def test_an_attempt_gets_more_time_after_a_timeout(monkeypatch):
    monkeypatch.setattr(peers, "CONNECT_TIMEOUT_S", 0.0)

    async def test():
        async with running("a") as (first,), running("b") as (second,):
            with pytest.raises(TimeoutError):
                await first.peers.connect("b", second.address)
            await first.peers.connect("b", second.address)
            await until(lambda: are_connected(first, second))

    run(test)
