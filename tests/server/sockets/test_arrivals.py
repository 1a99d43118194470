"""A reconnect storm ends, and no client is lost in a crowd."""

import asyncio
import socket
import sys
from collections import deque
from contextlib import ExitStack
from functools import partial

import pytest
from pamqp.commands import Channel, Connection, Queue
from pamqp.frame import marshal

from amqbroker.server.sockets.arrivals import STARTS_PER_ROUND, Arrival, Arrivals
from amqbroker.server.sockets.tcp_info import listen_queue_length
from amqbroker.testing import broker
from tests.support.auth.certificates import Authority
from tests.support.client import Client, publish

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs POLLRDHUP")

# These times are in rounds.
TIMEOUT, HANDSHAKE = 12, 4


class Crowd:
    """Clients that wait in `Arrivals`."""

    def __init__(self):
        self.calls, self.started = deque(), []
        self.arrivals = Arrivals(self.calls.append)

    def connect(self, name):
        near, far = socket.socketpair()
        far.send(b"hello")
        self.arrivals.add(Arrival(near, True, lambda: (self.started.append(name), near.close())))
        return far

    def run_round(self):
        """Return the names of the clients that were served."""
        self.started = []
        self.calls.popleft()()
        return self.started


def test_clients_are_served_in_order_while_nobody_gives_up():
    crowd = Crowd()
    sockets = [crowd.connect(number) for number in range(3 * STARTS_PER_ROUND)]
    assert [name for _ in range(3) for name in crowd.run_round()] == list(range(len(sockets)))
    for each in sockets:
        each.close()


def test_clients_with_a_timeout_get_in_steadily_and_so_does_a_patient_one():
    crowd, sockets, served = Crowd(), {}, []
    for now in range(8 * TIMEOUT):
        if now == 4 * TIMEOUT:
            sockets["patient"] = [crowd.connect(-1)]
        sockets[now] = [crowd.connect(now) for _ in range(3 * STARTS_PER_ROUND)]
        for each in sockets.pop(now - TIMEOUT, []):
            each.close()
        served += (started := crowd.run_round())
        assert all(now - since < TIMEOUT for since in started if since >= 0)
        if now > 2 * TIMEOUT:
            in_time = [since for since in started if now + HANDSHAKE < since + TIMEOUT]
            assert len(in_time) >= STARTS_PER_ROUND - 1
    assert -1 in served
    crowd.arrivals.close()
    for each in [each for group in sockets.values() for each in group]:
        each.close()


def test_clients_in_a_crowd_may_half_close_after_sending_their_session():
    login = Connection.StartOk(response="\0guest\0guest"), Connection.TuneOk(9, 4096)
    frames = [b"AMQP\0\0\x09\x01", *(marshal(each, 0) for each in (*login, Connection.Open()))]
    frames += [marshal(Channel.Open(), 1), publish("", "q", b"m", persistent=False)]
    frames.append(marshal(Connection.Close(200, "", 0, 0), 0))
    with broker() as running, ExitStack() as stack:

        def send():
            each = stack.enter_context(socket.create_connection((running.host, running.port), 15))
            each.sendall(b"".join(frames))
            each.shutdown(socket.SHUT_WR)
            return each

        client = Client(running.port)
        client.call(Queue.Declare(0, "q"))
        client.close()
        for each in running._require_thread().call(lambda: [send() for _ in range(100)]):
            replies = b"".join(iter(partial(each.recv, 4096), b""))
            assert replies.endswith(marshal(Connection.CloseOk(), 0))
        assert running.queues() == {"q": 100}


@pytest.mark.parametrize("has_tls", [False, True])
def test_departed_clients_do_not_take_an_iteration_each(tmp_path, has_tls):
    with broker(tls_listeners=["127.0.0.1:0"], tls=Authority(tmp_path).tls()) as running:
        thread = running._require_thread()
        listeners = thread.wait()
        listening = listeners._acceptor_sockets[0][0] if has_tls else listeners._servers[0][1]

        async def count_waiting():
            for _ in range(100):
                socket.create_connection(listening.getsockname()).close()
            for _ in range(10):
                await asyncio.sleep(0)
            return listen_queue_length(listening) + len(listeners._acceptor._arrivals.waiting)

        assert thread.run(count_waiting) == 0
