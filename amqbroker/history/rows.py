"""The rows from which charts are drawn, and the buffer that collects them for one interval.

A row is a line with a key and the numbers of a `Row`. Only a key whose values have changed gets a
row, and a reader assumes that its levels stay the same until its next row. A keyframe repeats all
levels that are not zero, so that a reader never has to look far back.
"""

import json
import zlib
from collections.abc import Iterator
from typing import Final, NamedTuple, final

from amqbroker.history.blocks import Block, BlockInfo

# A query decodes one block per interval, whatever the number of queues.
ROWS_PER_BLOCK: Final = 128
SHARDS_MAX: Final = 65_535
# The time between keyframes, with few and with many keys whose levels are not zero.
KEYFRAME_S: Final = 3600
LARGE_KEYFRAME_S: Final = 6 * 3600
LARGE_KEYFRAME_ROWS: Final = 1000
# Beyond this many unwritten rows, even a permanent queue's row may be discarded with the queue.
DELETED_ROWS_MAX: Final = 10_000


class Row(NamedTuple):
    """The peak levels in an interval, and the numbers of messages that were handled in it."""

    ready: int = 0
    unacknowledged: int = 0
    wait_s: int = 0
    published: int = 0
    delivered: int = 0
    acknowledged: int = 0


class Level(NamedTuple):
    """Message counts, and the Unix time since which the oldest ready message waits, or 0."""

    ready: int = 0
    unacknowledged: int = 0
    waiting_since_s: int = 0


ZERO_ROW: Final = Row()
ZERO_LEVEL: Final = Level()
# Tuples of numbers stand in for the two classes in large tables, because the garbage collector
# stops tracking them.
type Numbers = tuple[int, ...]


def key_of(*names: str) -> bytes:
    """Return the key of a queue (virtual host and name), a virtual host, or the node (no name)."""
    return f"[{','.join(map(json.dumps, names))}]".encode()


def shard_of(key: bytes, shard_count: int) -> int:
    return zlib.crc32(key) % max(1, shard_count)


def find_row(text: bytes, key: bytes) -> Row | None:
    """Return a key's row in a block, or None if it has none or a malformed one."""
    start = text.find(b"\n" + key + b"\t")
    if start < 0:
        return None
    start += len(key) + 2
    end = text.find(b"\n", start)
    try:
        return Row._make(map(int, text[start : len(text) if end < 0 else end].split(b",")))
    except ValueError, TypeError:
        return None


@final
class RowBuffer:
    """The changes since `start_s` that have not been written yet."""

    def __init__(self, source: int, start_s: int) -> None:
        self._source = source
        self.start_s = start_s
        self._changed: dict[bytes, Numbers] = {}
        # The changed keys whose levels are zero in the rows that have been written.
        self._new_keys: set[bytes] = set()
        # The latest levels, if they are not zero.
        self._levels: dict[bytes, Numbers] = {}
        self._keyframe_at_s = 0

    def request_keyframe(self) -> None:
        """Make the next interval a keyframe, because a reader may lack the previous one."""
        self._keyframe_at_s = 0

    def update(self, key: bytes, level: Level, counts: Numbers, now_s: int) -> None:
        """Record a key's current level, and its numbers of messages since the last update."""
        before = self._levels.get(key, ZERO_LEVEL)
        # The time of a message's arrival is an estimate, which may vary by a second or two.
        if not any(counts) and level[:2] == before[:2] and abs(level[2] - before[2]) <= 2:
            return
        if level == ZERO_LEVEL:
            self._levels.pop(key, None)
        else:
            self._levels[key] = tuple(level)
        if before is ZERO_LEVEL and key not in self._changed:
            self._new_keys.add(key)
        row = self._changed.get(key, ZERO_ROW)
        self._changed[key] = (
            max(row[0], level.ready),
            max(row[1], level.unacknowledged),
            max(row[2], _wait_s(level.waiting_since_s, now_s)),
            row[3] + counts[0],
            row[4] + counts[1],
            row[5] + counts[2],
        )

    def discard(self, key: bytes, *, is_permanent: bool) -> None:
        """Discard the unwritten row of a deleted queue, unless a reader needs it to end a level.

        Otherwise the rows of short-lived queues would make each interval longer than the last,
        and fill the memory.
        """
        if key in self._new_keys and not (is_permanent and len(self._changed) <= DELETED_ROWS_MAX):
            self._new_keys.remove(key)
            del self._changed[key]

    def preview(self, keys: list[bytes], end_s: int) -> Block:
        """Return a block with the unwritten rows of some keys."""
        lines = [_line(key, self._row(key, self._changed, end_s)[0]) for key in keys]
        return Block(BlockInfo(self._source, self.start_s, end_s), b"".join(lines))

    def take(self, end_s: int) -> Iterator[Block | None]:
        """End the interval, and yield its blocks. None is yielded after each small step."""
        span_s = KEYFRAME_S if len(self._levels) <= LARGE_KEYFRAME_ROWS else LARGE_KEYFRAME_S
        is_keyframe = end_s - self._keyframe_at_s >= span_s
        if is_keyframe:
            self._keyframe_at_s = end_s
        start_s, self.start_s = self.start_s, end_s
        changed, self._changed = self._changed, {}
        self._new_keys = set()
        size = max(len(changed), len(self._levels) if is_keyframe else 0)
        shards: list[list[bytes]] = [[] for _ in range(min(SHARDS_MAX, 1 + size // ROWS_PER_BLOCK))]
        for key in changed:
            row, is_final = self._row(key, changed, end_s)
            shards[shard_of(key, len(shards))].append(_line(key, row))
            if not is_final:
                self._changed[key] = ZERO_ROW
            yield None
        for key in self._levels if is_keyframe else ():
            if key not in changed:
                row, _ = self._row(key, changed, end_s)
                shards[shard_of(key, len(shards))].append(_line(key, row))
            yield None
        for shard, lines in enumerate(shards):
            info = BlockInfo(self._source, start_s, end_s, shard, len(shards), is_keyframe)
            yield Block(info, b"".join(lines))
            lines.clear()

    def _row(self, key: bytes, changed: dict[bytes, Numbers], end_s: int) -> tuple[Numbers, bool]:
        """Return a key's row, and whether its peaks are its current levels.

        If they are not, the key needs another row, or a reader would extend the peaks.
        """
        ready, unacknowledged, since_s = self._levels.get(key, ZERO_LEVEL)
        wait_s = _wait_s(since_s, end_s)
        row = changed.get(key, ZERO_ROW)
        peaks = (max(row[0], ready), max(row[1], unacknowledged), max(row[2], wait_s))
        return peaks + row[3:], peaks == (ready, unacknowledged, wait_s)


def _wait_s(since_s: int, now_s: int) -> int:
    return max(0, now_s - since_s) if since_s else 0


def _line(key: bytes, row: Numbers) -> bytes:
    return b"\n" + key + b"\t%d,%d,%d,%d,%d,%d" % row
