"""Fixtures that run each test against both a single broker and a cluster."""

import pika
import pytest

from amqbroker.testing import Broker, broker, cluster
from tests.support.peer import Peer
from tests.support.sockets import SocketTransport


@pytest.fixture(scope="module", params=[broker, pytest.param(cluster, marks=pytest.mark.long)])
def running(request):
    with request.param() as found:
        yield found


@pytest.fixture
def ch(running):
    """An open channel. In a cluster, it is on a different node from the one that is inspected."""
    url = pika.URLParameters(running.url if isinstance(running, Broker) else running.urls[2])
    peer = Peer(SocketTransport(url.host, url.port))
    peer.handshake()
    yield peer.open_channel()
    peer.drop()
