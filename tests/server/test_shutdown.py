"""A shutdown waits for clients that are still active, but not for idle ones."""

from __future__ import annotations

import sys

import pytest
from pamqp.commands import Basic, Connection

from amqbroker.server import shutdown
from amqbroker.testing import broker, broker_thread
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
    # More bytes than the socket buffers of both sides can hold.
    bodies = [bytes(1_000_000)] * 20
    checks = []
    is_quiet = shutdown.is_quiet
    monkeypatch.setattr(shutdown, "is_quiet", lambda *given: checks.append(0) or is_quiet(*given))
    with broker() as running:
        slow = connect(running).open_channel()
        slow.declare_queue("q")
        slow.fill("q", *bodies)
        slow.call(Basic.Consume(queue="q"), Basic.ConsumeOk)
        running._require_thread().begin_stop()
        wait_until(lambda: len(checks) > 10, "the silent client has been checked repeatedly")
        assert slow.peer.expect(Connection.Close).reply_code == 320
        slow.peer.drop()
