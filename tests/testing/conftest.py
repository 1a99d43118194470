"""A broker and a cluster for the same tests."""

import pika
import pytest

from amqbroker.testing import Broker, broker, cluster
from tests.semantics.peer import Peer
from tests.semantics.transports import SocketTransport


@pytest.fixture(scope="module", params=[broker, cluster])
def running(request):
    with request.param() as found:
        yield found


@pytest.fixture
def ch(running):
    """In a cluster, on another node than the one that is asked."""
    url = pika.URLParameters(running.url if isinstance(running, Broker) else running.urls[2])
    peer = Peer(SocketTransport(url.host, url.port))
    peer.handshake()
    yield peer.open_channel()
    peer.drop()
