"""Turns stored rows into the points of a chart, and merges what several nodes have recorded.

A time that no block covers is a gap, and so is the time between a lost block and a key's next row
or keyframe.
"""

from collections.abc import Iterable, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NamedTuple, final

from amqbroker.history.blocks import Block, BlockInfo, StoredBlock, stored_blocks
from amqbroker.history.rows import LARGE_KEYFRAME_S, ZERO_ROW, Row, find_row, shard_of
from amqbroker.history.store import HistoryStore
from amqbroker.server.loop.time_slices import collect
from amqbroker.store.encryption.keyring import FileCipher

# How far before a chart's start its keyframe is looked for.
LOOK_BACK_S: Final = 2 * LARGE_KEYFRAME_S
POINT_COLUMNS: Final = (
    *("timestamp", "messages_ready", "messages_unacknowledged", "wait_s"),
    *("publish_rate", "deliver_rate", "ack_rate"),
)


class Grid(NamedTuple):
    """The time range of a chart: `size` steps from `start_s` on."""

    start_s: int
    step_s: int
    size: int

    def end_s(self) -> int:
        return self.start_s + self.step_s * self.size


@dataclass(slots=True)
class Bucket:
    """What one node has recorded for one step. An area is a level multiplied by seconds."""

    covered_s: int = 0
    ready_peak: int = 0
    unacknowledged_peak: int = 0
    wait_peak_s: int = 0
    ready_area: int = 0
    unacknowledged_area: int = 0
    published: float = 0.0
    delivered: float = 0.0
    acknowledged: float = 0.0

    def has_messages(self) -> bool:
        return bool(self.ready_peak or self.unacknowledged_peak)

    def is_idle(self) -> bool:
        return not (self.has_messages() or self.published or self.delivered or self.acknowledged)


# Buckets by step and by source.
type Buckets = dict[int, dict[int, Bucket]]


@final
class _Track:
    """The latest row that one source has recorded for one key. `row` is None during a gap."""

    def __init__(self) -> None:
        self.row: Row | None = None
        self.end_s = 0

    def advance(self, info: BlockInfo, row: Row | None) -> Row | None:
        """Return the values for the next block, in which the key has `row`."""
        if row is None and info.is_keyframe:
            row = ZERO_ROW
        elif row is None and self.row is not None and info.start_s == self.end_s:
            ready, unacknowledged, wait_s = self.row[:3]
            row = Row(ready, unacknowledged, wait_s + info.end_s - info.start_s if ready else 0)
        self.row, self.end_s = row, info.end_s
        return row


@final
class SeriesReader:
    """Sums the rows of some keys into buckets, for each source that is not `skipped`."""

    def __init__(self, keys: list[bytes], grid: Grid, skipped: set[int]) -> None:
        self._keys = keys
        self._grid = grid
        self._skipped = skipped
        self._tracks: dict[tuple[int, bytes], _Track] = {}
        self.buckets: Buckets = {}

    async def read(self, store: HistoryStore, log: str) -> None:
        """Add the blocks of a log."""
        async with aclosing(store.read(log, self._grid.start_s - LOOK_BACK_S)) as contents:
            # The blocks since each source's last keyframe before the chart's start.
            earlier: dict[int, list[StoredBlock]] = {}
            async for data in contents:
                await collect(self._read_file(data, store.cipher(log), earlier))

    def _read_file(
        self, data: bytes, cipher: FileCipher | None, earlier: dict[int, list[StoredBlock]]
    ) -> Iterator[None]:
        for stored in stored_blocks(data):
            yield None
            info = stored.info
            is_too_late = info.start_s >= self._grid.end_s()
            if info.source in self._skipped or is_too_late or not self._keys_in(info):
                continue
            blocks = earlier.setdefault(info.source, [])
            if info.is_keyframe and blocks and blocks[-1].info.end_s != info.end_s:
                blocks.clear()
            blocks.append(stored)
            if info.end_s > self._grid.start_s:
                for each in blocks:
                    if (block := each.decode(cipher)) is not None:
                        self.add(block)
                    yield None
                blocks.clear()

    def _keys_in(self, info: BlockInfo) -> list[bytes]:
        if info.shard_count == 1:
            return self._keys
        return [key for key in self._keys if shard_of(key, info.shard_count) == info.shard]

    def add(self, block: Block) -> None:
        """Add a source's next block."""
        info = block.info
        for key in self._keys_in(info):
            track = self._tracks.get((info.source, key))
            if track is None:
                track = self._tracks[info.source, key] = _Track()
            # An interval may be read both from memory and from its file.
            if info.start_s < track.end_s and not info.is_keyframe:
                continue
            row = track.advance(info, find_row(block.text, key))
            if row is not None and info.end_s > info.start_s:
                self._spread(info, row, counts_time=key is self._keys[0])

    def _spread(self, info: BlockInfo, row: Row, *, counts_time: bool) -> None:
        """Divide a row among the steps that its interval overlaps."""
        grid = self._grid
        first = max(0, (info.start_s - grid.start_s) // grid.step_s)
        last = min(grid.size - 1, (info.end_s - 1 - grid.start_s) // grid.step_s)
        for index in range(first, last + 1):
            start_s = grid.start_s + index * grid.step_s
            end_s = min(info.end_s, start_s + grid.step_s)
            seconds = end_s - max(info.start_s, start_s)
            bucket = self.buckets.setdefault(index, {}).get(info.source)
            if bucket is None:
                bucket = self.buckets[index][info.source] = Bucket()
            bucket.covered_s += seconds * counts_time
            bucket.ready_peak = max(bucket.ready_peak, row.ready)
            bucket.unacknowledged_peak = max(bucket.unacknowledged_peak, row.unacknowledged)
            bucket.wait_peak_s = max(bucket.wait_peak_s, row.wait_s - (info.end_s - end_s))
            bucket.ready_area += row.ready * seconds
            bucket.unacknowledged_area += row.unacknowledged * seconds
            share = seconds / (info.end_s - info.start_s)
            bucket.published += row.published * share
            bucket.delivered += row.delivered * share
            bucket.acknowledged += row.acknowledged * share


def merge_copies(reports: Iterable[tuple[int, int, Bucket]], merged: Buckets) -> Iterator[None]:
    """Keep the most complete of the copies of each (step, source, bucket). Yields after each."""
    for index, source, bucket in reports:
        known = merged.setdefault(index, {}).get(source)
        if bucket.covered_s > (0 if known is None else known.covered_s):
            merged[index][source] = bucket
        yield None


type Point = list[float | None]
GAP: Final[Point] = [None] * (len(POINT_COLUMNS) - 1)


def total_points(buckets: Buckets, grid: Grid) -> Iterator[Point]:
    """Yield the sum over all nodes for each step.

    Levels are averages, because the peaks of two nodes may count the same messages.
    """
    for index in range(grid.size):
        found = list(buckets.get(index, {}).values())
        if not found:
            yield GAP
            continue
        covered_s = max(each.covered_s for each in found)
        ready = round(sum(each.ready_area for each in found) / covered_s)
        unacknowledged = round(sum(each.unacknowledged_area for each in found) / covered_s)
        yield [ready, unacknowledged, None, *_rates(found)]


def queue_points(buckets: Buckets, grid: Grid, leader: int | None) -> Iterator[Point]:
    """Yield a queue's peak levels and its rates for each step.

    A node that has recorded nothing about the queue may not have led it. Its silence means that the
    queue was empty only if it is the queue's `leader` now, or was the last to record activity, and
    only if no node has disappeared with the queue's messages.
    """
    last: int | None = None
    had_messages = False
    for index in range(grid.size):
        found = buckets.get(index, {})
        active = {source: each for source, each in found.items() if not each.is_idle()}
        if active:
            # After a failover within the step, the new leader is the one to follow.
            last = max(active, key=lambda source: (source in buckets.get(index + 1, ()), source))
            had_messages = active[last].has_messages()
            yield [
                max(each.ready_peak for each in active.values()),
                max(each.unacknowledged_peak for each in active.values()),
                max(each.wait_peak_s for each in active.values()),
                *_rates(list(found.values())),
            ]
        elif last in found or (leader in found and not had_messages):
            had_messages = False
            yield [0, 0, 0, 0.0, 0.0, 0.0]
        else:
            yield GAP


def _rates(buckets: list[Bucket]) -> Point:
    covered_s = max(each.covered_s for each in buckets)
    counts = [(each.published, each.delivered, each.acknowledged) for each in buckets]
    return [round(sum(each) / covered_s, 3) for each in zip(*counts, strict=True)]
