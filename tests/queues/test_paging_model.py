"""Nodes with a message memory limit of zero, against which tests/model runs its model.

Every tail is paged out to tiny segments and read back with the smallest possible reads.
"""

from __future__ import annotations

import pytest

from tests.core.house import House, core


class SmallHouse(House):
    """A node that puts on disk all that waits."""

    def _start(self) -> None:
        super()._start()
        memory = core(self.node).memory
        memory.bytes_max = 0
        memory.read_bytes = 1
        memory.outbox.messages_max = 3
        memory.eager_spill_bytes = 0
        memory.head_eviction_min_bytes = 1
        memory.segment_messages_min = 2


class LateHouse(SmallHouse):
    """And whose disk takes a turn for each batch."""

    def _write_journal(self) -> bool:
        if self._batch is None:
            self._batch = self.node.take_batch(self.now)
            return self._batch is not None
        return super()._write_journal()


@pytest.mark.parametrize("kind", [SmallHouse, LateHouse])
def test_even_a_short_queue_goes_to_disk(kind: type[House]) -> None:
    house = kind()
    ch = house.channel()
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3", b"4")
    assert house.queue("q").line.ready.on_disk_count > 0
    assert ch.get_bodies("q") == [b"1", b"2", b"3", b"4"]
