"""The size limit counts messages as stored, except those that release 0.4 stored."""

import pytest

from tests.core.house import core

from .clients import declare, limit, publish, store_as_release_0_4

SIZE = 1000
LARGE_HEADERS = {"context": "x" * SIZE}


@pytest.fixture
def ch(house):
    """A channel of a node whose streams have segments of about ten messages."""
    core(house.node).memory.replica_journal_bytes_max = 18 * SIZE
    return house.channel()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("kept", "slack"), [(3, 0), (30, 12)])
def test_the_size_limit_counts_headers(house, ch, kept, slack, restarts):
    publish(declare(ch), range(60), headers=LARGE_HEADERS)
    if restarts:
        house.restart(clean=False)
    limit(house, {"max-length-bytes": kept * (SIZE + 150)})
    assert kept <= house.queue("s").ready_count() <= kept + 1 + slack


def test_the_size_limit_removes_empty_messages(house, ch):
    declare(ch, {"x-max-length-bytes": 500})
    for _ in range(30):
        ch.publish(b"", key="s")
    house.advance(1.1)
    assert 4 <= house.queue("s").ready_count() <= 10


def test_messages_of_release_0_4_count_only_by_their_bodies(house, ch):
    publish(declare(ch), range(60), headers=LARGE_HEADERS)
    house.advance(1.1)
    store_as_release_0_4(house)
    limit(house, {"max-length-bytes": 3 * SIZE})
    publish(house.channel(), [60], headers=LARGE_HEADERS)
    house.restart(clean=False)
    limit(house, {"max-length-bytes": 3 * SIZE})
    assert house.queue("s").stream.first_offset() == 0
    publish(house.channel(), range(61, 65), headers=LARGE_HEADERS)
    house.advance(1.1)
    assert house.queue("s").stream.first_offset() == 62
