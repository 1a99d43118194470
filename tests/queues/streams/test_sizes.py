"""A stream's size limit counts whole stored messages, but only the bodies of those from 0.4."""

import pytest

from tests.support.queues.streams import declare, limit, publish, store_as_release_0_4

SIZE = 1000
LARGE_HEADERS = {"context": "x" * SIZE}


@pytest.fixture
def ch(node):
    """A channel of a node whose streams have segments of about ten messages."""
    node.broker.memory.replica_journal_bytes_max = 18 * SIZE
    return node.channel()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("kept", "slack"), [(3, 0), (30, 12)])
def test_the_size_limit_counts_headers(node, ch, kept, slack, restarts):
    publish(declare(ch), range(60), headers=LARGE_HEADERS)
    if restarts:
        node.restart(clean=False)
    limit(node, {"max-length-bytes": kept * (SIZE + 150)})
    assert kept <= node.queue("s").ready_count() <= kept + 1 + slack


def test_the_size_limit_removes_empty_messages(node, ch):
    declare(ch, {"x-max-length-bytes": 500})
    for _ in range(30):
        ch.publish(b"", key="s")
    node.advance(1.1)
    assert 4 <= node.queue("s").ready_count() <= 10


def test_messages_of_release_0_4_count_only_by_their_bodies(node, ch):
    publish(declare(ch), range(60), headers=LARGE_HEADERS)
    node.advance(1.1)
    store_as_release_0_4(node)
    limit(node, {"max-length-bytes": 3 * SIZE})
    publish(node.channel(), [60], headers=LARGE_HEADERS)
    node.restart(clean=False)
    limit(node, {"max-length-bytes": 3 * SIZE})
    assert node.queue("s").stream.first_offset() == 0
    publish(node.channel(), range(61, 65), headers=LARGE_HEADERS)
    node.advance(1.1)
    assert node.queue("s").stream.first_offset() == 62
