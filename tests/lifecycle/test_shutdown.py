"""A shutdown waits for clients that are still active, but not for idle ones."""

import socket
import sys
from types import SimpleNamespace

import anyio
import pytest
from pamqp.commands import Basic, Connection

from amqbroker.exchanges.registry import EVENT_EXCHANGE
from amqbroker.lifecycle import shutdown
from amqbroker.runtime.scheduler import OVERRUN_FACTOR, SHARE_COUNT
from amqbroker.testing import broker, broker_thread
from tests.support.node import MemoryNode
from tests.support.peer import Peer
from tests.support.polling import wait_until
from tests.support.sockets import SocketTransport

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="requires TCP_INFO")


@pytest.fixture(autouse=True)
def _no_close_timeout(monkeypatch):
    monkeypatch.setattr(broker_thread, "CLOSE_TIMEOUT_S", 3600)
    monkeypatch.setattr(shutdown, "IDLE_S", 0.01)


def connect(running):
    peer = Peer(SocketTransport(running.host, running.port))
    peer.handshake()
    return peer


def test_an_idle_client_is_not_waited_for_and_can_still_read_the_reason():
    with broker() as running:
        idle = connect(running)
    assert idle.expect(Connection.Close).reply_code == 320
    idle.drop()


def test_a_client_is_waited_for_until_it_has_received_its_output(monkeypatch):
    checks = []
    is_idle = shutdown._is_idle
    monkeypatch.setattr(shutdown, "_is_idle", lambda *given: checks.append(0) or is_idle(*given))
    with broker() as running:
        slow = connect(running).open_channel()
        slow.declare_queue("q")
        slow.fill("q", bytes(1_000_000))
        sock = slow.peer.transport._socket
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        slow.send(Basic.Get(queue="q"))
        assert sock.recv(1, socket.MSG_PEEK)
        running._require_thread().begin_stop()
        wait_until(lambda: len(checks) > 10, "the silent client has been checked repeatedly")
        assert slow.peer.expect(Connection.Close).reply_code == 320
        slow.peer.drop()


def test_shutdown_waits_for_the_backlog_of_events_but_not_for_later_ones():
    node = MemoryNode()
    ch, core = node.channel(), node.broker
    ch.declare_queue("events", durable=True)
    ch.bind("events", EVENT_EXCHANGE, "test")
    core.context.budget.size = SHARE_COUNT

    def emit_in_a_busy_turn(count):
        core.context.budget.charge(OVERRUN_FACTOR * core.context.budget.size)
        for _ in range(count):
            core.events.emit("test", {})

    async def wait_turn():
        emit_in_a_busy_turn(2)
        node._turn()

    emit_in_a_busy_turn(10)
    anyio.run(shutdown._wait_for_notifications, SimpleNamespace(node=node, wait_turn=wait_turn))
    assert 10 <= node.queue("events").ready_count() < core.notifications.published_count
    node.run()
