"""Rebuilds the SEGMENT records that a damaged journal has lost, from the segment files.

One lost record can describe thousands of intact messages that were never in the journal. A segment
is read if no record mentions it, if it is longer than its last record says, or if some of its
messages were settled before the first surviving record that covers them.

When in doubt, a message is kept. One that was acknowledged, purged or never confirmed can
therefore reappear.
"""

import re
from typing import Final, final

from amqbroker.message import Message
from amqbroker.store.disk import Disk
from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.format.records import FILE_HEADER_BYTES, read_file_header
from amqbroker.store.format.segment_file import (
    FLAG_DURABLE,
    SEGMENT_MAGIC,
    SEGMENTS_DIRECTORY,
    SegmentReader,
    segment_name,
)
from amqbroker.store.ranges import Ranges
from amqbroker.store.recovery.indexes import RecoveredSegments
from amqbroker.store.recovery.salvage import read_salvaging
from amqbroker.store.segments.segment import Segment

SEGMENT_NAME: Final = re.compile(r"(-?[1-9][0-9]{0,18})-([1-9][0-9]{0,17})\.seg")
QUEUE_ID_LIMIT: Final = 1 << 63


@final
class RebuiltSegment:
    """A segment and its last message, from which a stream gets the segment's offsets and age."""

    def __init__(self, segment: Segment, last: Message) -> None:
        self.segment = segment
        self.last_message = Message(0, last.address, 0, last.header, b"", True)


@final
class SegmentFiles:
    """The segment files of a directory. `sizes` lists them by queue id and number."""

    def __init__(self, disk: Disk, keyring: Keyring | None) -> None:
        self._disk = disk
        self._keyring = keyring
        self.sizes: dict[int, dict[int, int]] = {}
        for name, size in disk.sizes(SEGMENTS_DIRECTORY).items():
            match = SEGMENT_NAME.fullmatch(name)
            if match is not None and abs(int(match[1])) < QUEUE_ID_LIMIT:
                self.sizes.setdefault(int(match[1]), {})[int(match[2])] = size

    def remove_missing(self, queue_id: int, segments: RecoveredSegments) -> list[Segment]:
        """Remove and return the segments without a file. A lost record may have deleted them."""
        sizes = self.sizes.get(queue_id, {})
        missing = [each for each in segments.live() if each.number not in sizes]
        for segment in missing:
            segments.remove(segment.number)
        return missing

    def rebuild(
        self, queue_id: int, segments: RecoveredSegments, settled: Ranges
    ) -> list[RebuiltSegment]:
        """Correct a queue's segments. `settled` has the settlements that follow the damage."""
        found: list[RebuiltSegment] = []
        sizes = self.sizes.get(queue_id, {})
        for number, size in sorted(sizes.items()):
            known = segments.get(number)
            if number in segments.closed_numbers:
                size = 0 if known is None else min(size, int(known.size))
            if size == 0 or (known is not None and not _is_outdated(known, size, settled)):
                continue
            rebuilt = self._read(queue_id, number, size, known)
            if rebuilt is None:
                continue
            segment = rebuilt.segment
            # A copy of a sparse segment overlaps the original, which is valid until it is
            # truncated.
            others = [
                each
                for each in segments.overlapping(segment.first, segment.last)
                if each is not known and each.live() > 0
            ]
            if any(sizes[each.number] >= each.size for each in others):
                continue
            for other in others:
                segments.remove(other.number)
            for ranges in [settled] if known is None else [settled, known.settled]:
                for first, last in ranges.intersection(segment.first, segment.last):
                    segment.settled.add(first, last)
            segments.remove(number)
            segments.insert(segment)
            found.append(rebuilt)
        return found

    def _read(
        self, queue_id: int, number: int, size: int, known: Segment | None
    ) -> RebuiltSegment | None:
        """Describe the first `size` bytes of a file, unless they have less to offer than
        `known`.
        """
        name = segment_name(queue_id, number)
        data = read_salvaging(self._disk, name)[0]
        if known is not None:
            segment = Segment(queue_id, number, known.seed, known.first)
        else:
            header = read_file_header(name, data, SEGMENT_MAGIC)
            if header is None:
                return None
            segment = Segment(queue_id, number, header.seed, -1)
        segment.keyring = self._keyring
        last = _scan(segment, segment.salvage_reader(data[FILE_HEADER_BYTES:size]))
        if last is None or (known is not None and segment.is_damaged and segment.size < known.size):
            return None
        return RebuiltSegment(segment, last)


def _is_outdated(known: Segment, size: int, settled: Ranges) -> bool:
    if size != known.size:
        return size > known.size
    ranges = settled.intersection(known.first, known.last)
    return not all(known.settled.covers(first, last) for first, last in ranges)


def _scan(segment: Segment, reader: SegmentReader) -> Message | None:
    """Fill in an empty segment from its blocks, and return its last durable message.

    Indexes without a durable message become holes. Those in a damaged block do not, so that the
    queue reports their loss.
    """
    last: Message | None = None
    holes: list[tuple[int, int]] = []
    deadlines: list[int] = []
    problem_count = 0
    expected = segment.first
    while reader.next_block():
        while (message := reader.next_record()) is not None:
            if reader.flags & FLAG_DURABLE == 0:
                continue
            if segment.first < 0:
                segment.first = segment.next_read_index = reader.index
            elif len(reader.problems) > problem_count:
                segment.count += reader.index - expected
            elif reader.index > expected:
                holes.append((int(expected), int(reader.index) - 1))
            problem_count = len(reader.problems)
            expected = reader.index + 1
            last = message
            deadlines.append(reader.expires_at)
            segment.count += 1
            segment.body_bytes += len(message.body)
            segment.size = segment.durable_size = reader.offset
    if last is not None:
        segment.last = expected - 1
        segment.is_damaged = bool(reader.findings())
        segment.expires_from = min([each for each in deadlines if each], default=0)
        segment.expires_until = max(deadlines) if all(deadlines) else 0
        segment.add_holes(holes)
        segment.reset_reads()
    return last
