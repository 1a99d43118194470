"""Gives a mirror the messages that it lacks, while its queue goes on.

All that changes in the queue goes to the mirror at once. Its catch-up adds what was there before,
in the order of the indexes, from memory or from segments. It keeps no messages itself: it leaves
out those that were settled before their turn came, and reads those that went to a segment there. At
most a few MiB are under way to one node. So neither node needs memory for a long queue, and the
queue's clients have most of each turn."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, final

from librt.strings import write_i64_be
from mypy_extensions import i64

from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer, packed, packed_ranges
from amqbroker.cluster.replication.append import FED, begin_append, end_append
from amqbroker.message import TERM_BITS, Message
from amqbroker.queues.line import Line
from amqbroker.queues.memory import READ_BYTES, Reader, ReadRequest
from amqbroker.queues.replica import Replica, attach
from amqbroker.store.backlog import Backlog, SegmentPiece
from amqbroker.store.delivery_counts import DeliveryCounts
from amqbroker.store.ranges import Ranges, difference, split
from amqbroker.store.records import FILE_HEADER_BYTES
from amqbroker.store.segments import KEPT, SegmentReader

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.turn import Turn
    from amqbroker.store.segment import Segment

# What is under way to one node and not on its disk.
UNDER_WAY_BYTES: Final = 4 * 1024 * 1024
# What one catch-up may do in a turn: bytes that it sends, and indexes that it looks at.
STEP_BYTES: Final = 256 * 1024
STEP_INDEXES: Final = 4096


class Receiver:
    """A mirror that lacks messages of one queue, as the queue's leader sees it."""

    __slots__ = ("link", "node", "queue_id")

    def __init__(self, node: str, link: Link, queue_id: i64) -> None:
        self.node = node
        self.link = link
        self.queue_id: i64 = queue_id

    def is_wanted(self) -> bool:
        """Whether it still follows."""
        raise NotImplementedError

    def origin_of(self, line: Line, index: i64) -> tuple[int, int]:
        """The process that published this message, and its number; 0 if nobody can ask for it."""
        raise NotImplementedError

    def tell_missing(self, line: Line, missing_until: i64) -> None:
        """Tell it that messages before this index are still to come; none if that is 0."""
        raise NotImplementedError

    def caught_up(self) -> None:
        """Note that it has got all messages that the queue had when it came."""
        raise NotImplementedError


def tell_withdrawn(mirror: Receiver, queue: Queue, has: dict[int, list[tuple[int, int]]]) -> None:
    """Let a mirror that has these messages, by line, take back those of earlier terms of which the
    leader has neither the message nor the id. Their publishers send them again, and the mirror may
    lead by then. All other ids stay: their messages were consumed."""
    seen, placement = queue.seen, queue.placement
    if seen is None or placement is None:
        return
    own = {int(line.id): attach(line, queue.copier).indexes() for line in queue.lines()}
    for line_id, ranges in has.items():
        priority = line_id - queue.id
        # A leader has had all messages of its own term.
        earlier = split(ranges, placement.term << TERM_BITS)[0]
        gone = difference(earlier, own.get(line_id, []))
        unknown = seen.unknown_among(priority, gone) if gone else gone
        if unknown:
            mirror.link.send(protocol.WITHDRAWN, packed_ranges(queue.id, priority, unknown))


class Feed(Reader):
    """Sends one mirror something that it lacks, in pieces."""

    __slots__ = ("mirror",)

    def __init__(self, mirror: Receiver) -> None:
        self.mirror = mirror

    def is_done(self) -> bool:
        """Whether the mirror has all of it."""
        raise NotImplementedError

    def step(self) -> i64:
        """Send more; the number of bytes that went out since the last step."""
        raise NotImplementedError

    def end(self) -> None:
        """Tell the mirror that it has all of it."""


@final
class IdFeed(Feed):
    """Sends the ids that a queue remembers (queues/deduplication.py). The mirror has all messages
    by then: an id without its message would turn away the publisher who sends that again."""

    __slots__ = ("_records",)

    def __init__(self, mirror: Receiver, records: list[bytes]) -> None:
        super().__init__(mirror)
        self._records = deque(records)

    def is_done(self) -> bool:
        return not self._records

    def step(self) -> i64:
        sent: i64 = 0
        while self._records and sent < STEP_BYTES:
            packer = Packer()
            packer.number(self.mirror.queue_id)
            packer.blob(self._records.popleft())
            data = packer.take()
            self.mirror.link.send(protocol.IDS, data)
            sent += len(data)
        return sent


@final
class Missing:
    """Indexes of one line that a mirror lacks, and those of messages that it has, and that may have
    come back while it was away."""

    __slots__ = ("copy", "ranges", "returned")

    def __init__(self, copy: Replica, ranges: list[tuple[int, int]], returned: list[int]) -> None:
        self.copy = copy
        self.ranges = ranges
        self.returned = returned


@final
class CountFeed(Feed):
    """Sends how often messages came back that the mirror has."""

    __slots__ = ("_copy", "_indexes")

    def __init__(self, mirror: Receiver, copy: Replica, indexes: list[int]) -> None:
        super().__init__(mirror)
        self._copy = copy
        self._indexes = deque(indexes)

    def is_done(self) -> bool:
        return not self._indexes

    def step(self) -> i64:
        queue_id, priority = self.mirror.queue_id, self._copy.line.id - self.mirror.queue_id
        sent: i64 = 0
        while self._indexes and sent < STEP_BYTES:
            index = self._indexes.popleft()
            data = packed(queue_id, priority, index, self._copy.deliveries_of(index))
            self.mirror.link.send(protocol.COUNT, data)
            sent += len(data)
        return sent


@final
class CatchUp(Feed):
    """Sends one mirror the messages that it lacks of one line."""

    __slots__ = (
        "_copy",
        "_is_reading",
        "_missing",
        "_offset",
        "_segment",
        "_sent",
    )

    def __init__(self, mirror: Receiver, copy: Replica, missing: list[tuple[int, int]]) -> None:
        super().__init__(mirror)
        self._copy = copy
        self._missing = Ranges()
        for first, last in missing:
            self._missing.add(first, last)
        self._is_reading = False
        # Where reading goes on, if it does so in the same segment.
        self._segment: Segment | None = None
        self._offset: i64 = 0
        # Bytes that went out since the last step.
        self._sent: i64 = 0

    def is_done(self) -> bool:
        return self._missing.total == 0

    def step(self) -> i64:
        log = self._copy.line.log
        if not self._is_reading and log is not None:
            log.look_ahead()
            self._go_on(log.backlog)
        sent, self._sent = self._sent, 0
        return sent

    def _go_on(self, backlog: Backlog) -> None:
        looked_at: i64 = 0
        while self._missing.total > 0 and self._sent < STEP_BYTES and looked_at < STEP_INDEXES:
            looked_at += 1
            index = self._missing.first()
            entry = self._copy.entries.get(index)
            if entry is None:
                segment = backlog.segment_of(index)
                if segment is not None and not segment.settled.contains(index):
                    self._read(segment)
                    return
            else:
                self._send(entry.message, index, entry.expires_at, entry.deliveries)
            self._missing.take_until(index)

    def _send(self, message: Message, index: i64, expires_at: i64, deliveries: i64) -> None:
        queue_id = self.mirror.queue_id
        out = begin_append(self.mirror.link, message)
        for number in (queue_id, self._copy.line.id - queue_id, index, expires_at, deliveries):
            write_i64_be(out, number)
        source, number = self.mirror.origin_of(self._copy.line, index)
        end_append(out, message, source, number, FED)
        self._sent += message.cost

    def end(self) -> None:
        self.mirror.tell_missing(self._copy.line, 0)

    # From segments.

    def _read(self, segment: Segment) -> None:
        if segment is not self._segment:
            self._segment = segment
            self._offset = FILE_HEADER_BYTES
        memory = self._copy.line.memory
        length = min(READ_BYTES, segment.readable - self._offset)
        if length <= 0:
            # It is on its way to disk.
            return
        self._ask(segment, memory.outbox.read_length(segment.name, self._offset, length))

    def _ask(self, segment: Segment, length: i64) -> None:
        request = ReadRequest(self._copy.line, SegmentPiece(segment.name, self._offset, length, 0))
        request.reader = self
        self._copy.line.memory.reads.append(request)
        self._is_reading = True

    def wants(self, request: ReadRequest) -> bool:
        """Whether this piece is still worth another attempt."""
        log, segment = self._copy.line.log, self._segment
        if not self.mirror.is_wanted() or log is None or segment is None:
            return False
        return log.backlog.segment_of(segment.first) is segment

    def piece_read(self, turn: Turn, request: ReadRequest, data: bytes | None, reason: str) -> None:
        """Send on a piece that was read, or could not be for this reason."""
        self._is_reading = False
        segment = self._segment
        if not self.mirror.is_wanted() or segment is None:
            return
        if data is None:
            # What cannot be read here is lost here: the mirror will not have it either.
            self._send_journal(segment.last + 1)
            return
        log = self._copy.line.log
        if log is None:
            return
        log.look_ahead()
        if log.backlog.segment_of(segment.first) is not segment:
            # All its messages were settled meanwhile, and it does not know of any by now.
            return
        reader = SegmentReader(data, request.offset, segment.readable, segment.crc)
        while reader.next_block():
            if self._missing.touches(reader.first, reader.last):
                self._send_block(segment, reader, log.counts)
        is_stuck = reader.offset == self._offset and reader.wanted <= len(data)
        self._offset = reader.offset
        if is_stuck or self._offset >= segment.size:
            self._send_journal(segment.last + 1)
        elif reader.wanted > len(data) and reader.offset == request.offset:
            self._ask(segment, min(reader.wanted, segment.readable - self._offset))

    def _send_block(self, segment: Segment, reader: SegmentReader, counts: DeliveryCounts) -> None:
        """Send the messages of a block in the order of indexes, with those of the journal between
        them."""
        while (message := reader.next_record()) is not None:
            index = reader.index
            # One that the segment had, and that came again, is in the journal as well.
            self._send_journal(index + 1 if index in self._copy.entries else index)
            if self._missing.total == 0 or self._missing.first() != index:
                continue
            self._missing.take_until(index)
            if reader.flags & KEPT != 0 and not segment.settled.contains(index):
                deliveries = counts.of(index, reader.deliveries)
                self._send(message, index, reader.expires_at, deliveries)

    def _send_journal(self, until: i64) -> None:
        """Send the messages before this index that are in the journal. All others are settled, or
        lost."""
        while self._missing.total > 0 and self._missing.first() < until:
            index = self._missing.first()
            entry = self._copy.entries.get(index)
            if entry is not None:
                self._send(entry.message, index, entry.expires_at, entry.deliveries)
            self._missing.take_until(index)


@final
class CatchUps:
    """All that one node gives to mirrors of its queues."""

    def __init__(self) -> None:
        self._all: list[Feed] = []
        # By node: positions of ours with so many bytes each.
        self._under_way: dict[str, deque[tuple[int, int]]] = {}

    def begin(self, mirror: Receiver, missing: list[Missing]) -> None:
        """Give a mirror the messages that it lacks."""
        for each in missing:
            if each.returned:
                self._all.append(CountFeed(mirror, each.copy, each.returned))
            if each.ranges:
                self._all.append(CatchUp(mirror, each.copy, each.ranges))

    def tell_ids(self, mirror: Receiver, records: list[bytes]) -> None:
        """Give a mirror the remembered ids. `caught_up` follows once more."""
        self._all.append(IdFeed(mirror, records))

    def link_lost(self, node: str) -> None:
        """Forget what was under way to this node."""
        self._under_way.pop(node, None)

    def work(self, position: i64) -> None:
        """Send on what there is room for. Mirrors that were first are behind the others next
        time."""
        if not self._all:
            return
        left: list[Feed] = []
        busy: list[Feed] = []
        ended: list[Feed] = []
        for each in self._all:
            if not each.mirror.is_wanted():
                continue
            size: i64 = 0
            if self._has_room(each.mirror):
                size = each.step()
                if size > 0:
                    under_way = self._under_way.setdefault(each.mirror.node, deque())
                    under_way.append((int(position), int(size)))
            if each.is_done():
                each.end()
                ended.append(each)
            elif size > 0:
                busy.append(each)
            else:
                left.append(each)
        self._all = left + busy
        for each in ended:
            if all(other.mirror is not each.mirror for other in self._all):
                each.mirror.caught_up()

    def _has_room(self, mirror: Receiver) -> bool:
        link = mirror.link
        under_way = self._under_way.get(mirror.node)
        if link.is_clogged:
            return False
        if under_way is None:
            return True
        while under_way and under_way[0][0] <= link.their_stored:
            under_way.popleft()
        return sum([size for _, size in under_way]) < UNDER_WAY_BYTES
