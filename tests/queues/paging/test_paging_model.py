"""Checks the nodes with a message memory limit of zero that tests/model uses.

These nodes page out every message to tiny segments, and read it back with the smallest possible
reads.
"""

import pytest

from tests.support.node import MemoryNode
from tests.support.queues.paging import LateDiskNode, PagingNode


@pytest.mark.parametrize("kind", [PagingNode, LateDiskNode])
def test_a_zero_memory_limit_pages_out_even_a_short_queue(kind: type[MemoryNode]) -> None:
    node = kind()
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3", b"4")
    assert node.queue("q").line.ready.on_disk_count > 0
    assert ch.get_bodies("q") == [b"1", b"2", b"3", b"4"]
