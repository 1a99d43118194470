"""Validation of queue declarations."""

import pytest

from amqbroker.core.topology.checks import check_queue_limit
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import ChannelException
from tests.support.factories import make_queue
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_the_queue_limit_counts_existing_and_new_queues() -> None:
    vhost = VirtualHost("/", None)
    vhost.max_queues = 3
    vhost.add_queue(make_queue("a"))
    check_queue_limit(vhost, "b")
    check_queue_limit(vhost, "c", 2)
    with pytest.raises(ChannelException, match="cannot declare queue 'd': queue limit in vhost"):
        check_queue_limit(vhost, "d", 3)
    vhost.max_queues = -1
    check_queue_limit(vhost, "d", 100)


def test_an_invalid_declaration_creates_no_queue(node: MemoryNode, ch: Channel) -> None:
    for arguments in ({"x-queue-type": "quorum"}, {"x-max-priority": 256}):
        with pytest.raises(AssertionError):
            ch.declare_queue("q", arguments=dict(arguments))
        ch = node.channel()
    assert not node.vhost().queues
