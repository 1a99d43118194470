"""Counts the memory of all messages, and chooses the queues whose messages go to disk.

`bytes` is kept exactly: a message counts once, however many queues hold it, from the moment that a
queue gets it until the last one has settled it or put it on disk. What is out for delivery counts
too. What is out and goes to disk as well (page_out.py) keeps a place in its queue and its channel,
and counts in `unloaded` instead.

A queue's tail goes to disk, oldest first, when the tail alone is too long, or, the longest tails
first, when all messages together take more than `bytes_max`. It goes in pieces, a few with each
batch of the journal, so that no turn is long. Of a queue that has much on disk already, the tail
goes as soon as it is worth a write: what has come since the last batch is then written once, to its
segment, and never to the journal.

What is on its way to disk counts until it is there, encoded; if the disk refuses it, it is read
from memory. While it is too much, publishers wait (`must_wait`). Reads come back through
`Node.messages_read`; nothing waits for them but the queue itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, Message, absent_message
from amqbroker.store.backlog import SegmentPiece
from amqbroker.store.segment_outbox import (
    SEGMENT_MESSAGES_MAX,
    SEGMENT_SIZE_MAX,
    SegmentOutbox,
)
from amqbroker.store.segments import SegmentWriter

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.turn import Turn

MIB: Final = 1024 * 1024
QUEUE_BYTES_MAX: Final = 128 * MIB
# A tail of large bodies (this much a message) is not kept in memory beyond this.
LARGE_COST: Final = 64 * 1024
LARGE_TAIL_BYTES_MAX: Final = 4 * MIB
# A tail behind messages on disk goes there when it has this much.
EAGER_BYTES: Final = 256 * 1024
# So much was read ahead or came back, and is given back under pressure whoever wants it.
HEAD_BYTES_MAX: Final = 16 * MIB
BACK_MIN: Final = 64 * 1024
COPY_BYTES_MAX: Final = 8 * MIB
# With fewer messages than this a line is not worth a segment.
SEGMENT_COUNT_MIN: Final = 256
# What one batch puts on disk at least of what need not be in it, and in how many segments at most.
SPILL_BYTES: Final = 4 * MIB
# So much of it is tried on any disk: it may be full, but that has to be found out and said.
SPILL_BYTES_MIN: Final = 64 * 1024
# Half of what is free on the disk, as journal files go only after their messages were moved.
ROOM_DIVISOR: Final = 2
UNKNOWN_ROOM: Final = 1 << 60
SPILL_WRITES_MAX: Final = 32
# Small messages cost their number: so many are some milliseconds.
SPILL_COUNT_MAX: Final = 8_192
# Under pressure so much is put on disk that this share of the limit is left.
SPARE_DIVISOR: Final = 4
# If there is nothing that could go, the next look is taken after a growth by this share of the
# limit.
IDLE_DIVISOR: Final = 128
# One read, and what may be left of what was read before when the next one is asked for. A line
# begins with small reads, so that many whose consumers are busy do not fill the memory. Without
# memory to spare all reads are small, and nothing is read ahead.
READ_BYTES: Final = 256 * 1024
READ_AHEAD_BYTES: Final = 2 * MIB
SMALL_READ_BYTES: Final = 64 * 1024
# Bodies of up to this size that are not in memory share what stands for them.
SHARED_SIZE_MAX: Final = 16 * 1024
LOOKED_AT_MAX: Final = 16_384
# Of `Line.spill`: there was none.
NOTHING: Final = -1


class Reader:
    """Reads pieces of segments for something else than the queue's head."""

    def wants(self, request: ReadRequest) -> bool:
        """Whether this piece is still worth another attempt."""
        raise NotImplementedError

    def piece_read(self, turn: Turn, request: ReadRequest, data: bytes | None, reason: str) -> None:
        """A piece was read, or could not be for this reason."""
        raise NotImplementedError


@final
class ReadRequest:
    """A piece of a segment to be read; the answer goes to `Node.messages_read`."""

    def __init__(self, line: Line, piece: SegmentPiece) -> None:
        self.line = line
        self.name = piece.name
        self.offset: i64 = piece.offset
        self.length: i64 = piece.length
        self.generation: i64 = piece.generation
        self.attempts = 1
        # Who wants it, if it is not for the queue's head.
        self.reader: Reader | None = None


@final
class Memory:
    """The account of one node. `outbox` is the journal's."""

    def __init__(self, outbox: SegmentOutbox, bytes_max: i64 = QUEUE_BYTES_MAX) -> None:
        self.bytes: i64 = 0
        self.bytes_max: i64 = bytes_max
        # What is worth to be given back, and to be written to a segment of its own.
        self.back_min: i64 = BACK_MIN
        self.back_count_min: i64 = SEGMENT_COUNT_MIN
        # So many deliveries of a line are looked at closely at once, the oldest first.
        self.looked_at_max: i64 = LOOKED_AT_MAX
        # What a mirror keeps of a line in its journal alone.
        self.copy_bytes_max: i64 = COPY_BYTES_MAX
        # What is worth to be written behind messages on disk.
        self.eager_bytes: i64 = EAGER_BYTES
        # How much may be put on disk at once.
        self.disk_room: i64 = UNKNOWN_ROOM
        # Of `bytes`: on the way to disk, as segments have it, and what of that no batch has taken
        # yet; and messages that are out for delivery until their copies are there.
        self.flying_bytes: i64 = 0
        self.leaving_bytes: i64 = 0
        self.flying_out_bytes: i64 = 0
        self.read_bytes: i64 = READ_BYTES
        self.outbox = outbox
        self.writer = SegmentWriter()
        # Lines with something to put on disk, and reads that were not taken by the edge yet.
        self.spilling: list[Line] = []
        self.reads: list[ReadRequest] = []
        # Lines that are far behind, with a tail that is worth a write.
        self.behind: list[Line] = []
        # Lines with messages for the next batch, and in the one that is being written.
        self.leaving: list[Line] = []
        self.stored: list[Line] = []
        # What is out for delivery and only on disk; and whether more of that is to go there.
        self.unloaded: i64 = 0
        self.unloading = False
        self._absent: dict[int, Message] = {}
        # Nothing can be gained up to here.
        self._idle_until: i64 = 0

    def hold(self, message: Message) -> None:
        """One more entry has this message."""
        holders = message.holders
        message.holders = holders + 1
        if holders == 0:
            self.bytes += message.cost
        self.bytes += ENTRY_OVERHEAD_BYTES

    def release(self, message: Message) -> None:
        """One entry less has this message."""
        holders = message.holders - 1
        message.holders = holders
        if holders == 0:
            self.bytes -= message.cost
        self.bytes -= ENTRY_OVERHEAD_BYTES

    def unload(self, entry: QueueEntry) -> None:
        """This entry is out for delivery, and its message is on disk: let go of it here."""
        message = entry.message
        size: i64 = len(message.body)
        absent = self._absent.get(size)
        if absent is None:
            absent = absent_message(size)
            if size <= SHARED_SIZE_MAX:
                self._absent[size] = absent
        self.release(message)
        entry.message = absent
        self.unloaded += 1

    # Who goes to disk.

    def disk_measured(self, free_bytes: i64) -> None:
        """The disk takes so much more."""
        self.disk_room = max(free_bytes // ROOM_DIVISOR, SPILL_BYTES_MIN)

    def look_at(self, line: Line) -> None:
        """The queue's turn is over: is this tail too long?"""
        ready = line.ready
        cost = ready.tail_cost()
        if cost > self.eager_bytes:
            count = ready.tail_count()
            if cost > SEGMENT_SIZE_MAX or count > SEGMENT_MESSAGES_MAX:
                self.spill(line, SEGMENT_SIZE_MAX // 2)
            elif cost > LARGE_TAIL_BYTES_MAX and cost > count * LARGE_COST:
                self.spill(line, 0)
            if ready.paged and line.is_far_behind():
                self.behind.append(line)

    def spill(self, line: Line, left_bytes: i64) -> None:
        """Put the tail of this line on disk until so much is left."""
        if line.spill_down_to < 0:
            self.spilling.append(line)
            line.spill_down_to = left_bytes
        elif left_bytes < line.spill_down_to:
            line.spill_down_to = left_bytes

    def _staying(self) -> i64:
        """The bytes of messages that are not on their way to disk."""
        return self.bytes - self.flying_bytes - self.flying_out_bytes

    def is_short(self) -> bool:
        """Whether `relieve` is wanted."""
        staying = self._staying()
        if staying <= self.bytes_max or staying <= self._idle_until:
            return False
        return not self.spilling and not self.unloading

    def must_wait(self) -> bool:
        """Whether publishers must wait, since messages come faster than the disk takes them."""
        if self.bytes <= self.bytes_max:
            return False
        return self.flying_bytes > 0 or bool(self.spilling) or self.unloading

    def excess(self) -> i64:
        """Under pressure, so much is to go."""
        return self._staying() - self.bytes_max + self.bytes_max // SPARE_DIVISOR

    def relieve(self, lines: list[Line]) -> i64:
        """All messages together take too much: the longest of these tails go to disk; how much must
        go besides."""
        excess = self.excess()
        lines.sort(key=tail_cost, reverse=True)
        for line in lines:
            cost = line.ready.tail_cost()
            if excess <= 0 or cost == 0:
                break
            self.spill(line, 0)
            excess -= cost
        return excess

    def give_back(
        self, lines: list[Line], excess: i64, bounds: dict[int, list[int]], can_write: bool
    ) -> None:
        """Move messages to disk that were read ahead for busy consumers, or that came back.
        `bounds`, by the line's id, and `can_write` are those of `Line.give_back`."""
        lines.sort(key=idle_cost, reverse=True)
        for line in lines:
            if excess <= 0 or idle_cost(line) < self.back_min:
                break
            excess -= line.give_back(bounds.get(line.id, []), can_write)

    def relieved(self) -> None:
        """Note that nothing more can go to disk now. Look again when there is more to be gained."""
        staying = self._staying()
        is_done = bool(self.spilling) or self.unloading
        self._idle_until = 0 if is_done else staying + self.bytes_max // IDLE_DIVISOR

    def write_some(self) -> None:
        """Put some of what is to go to disk into the next batch."""
        staying = self._staying()
        left = max(SPILL_BYTES, (staying - self.bytes_max) // SPARE_DIVISOR)
        left = min(left, self.disk_room)
        writes = SPILL_WRITES_MAX
        count: i64 = SPILL_COUNT_MAX
        for line in self.leaving:
            line.write_tail()
        while self.spilling and left > 0 and writes > 0 and count > 0:
            line = self.spilling[0]
            extra: i64 = NOTHING
            if not line.queue.deleted:
                before = line.ready.on_disk
                extra = line.spill(min(left, SPILL_BYTES), count)
                count -= line.ready.on_disk - before
            if extra == NOTHING:
                line.spill_down_to = -1
                del self.spilling[0]
            else:
                left -= extra
                writes -= 1

    def write_behind(self, can_write: bool) -> None:
        """The turn is over: write the tails of lines that are far behind, if the disk takes it."""
        lines = self.behind
        self.behind = []
        for line in lines:
            if can_write:
                line.write_tail()
            if line.ready.tail_cost() > self.eager_bytes:
                self.spill(line, 0)

    def leaves(self, line: Line, size: i64) -> None:
        """Note that messages of this line with so many bytes will be in the next batch."""
        self.bytes += size
        self.flying_bytes += size
        self.leaving_bytes += size
        if not line.is_leaving:
            line.is_leaving = True
            self.leaving.append(line)

    def batch_taken(self) -> None:
        """Note that the messages for the next batch are in the one that is being written."""
        for line in self.leaving:
            line.is_leaving = False
        self.stored.extend(self.leaving)
        self.leaving = []
        self.leaving_bytes = 0

    def stored_ended(self, is_on_disk: bool) -> None:
        """The batch is on disk; or the disk takes nothing any more, and what was on its way is read
        from memory for ever."""
        if is_on_disk:
            self.bytes -= self.flying_bytes - self.leaving_bytes
        else:
            self.batch_taken()
        self.flying_bytes = self.leaving_bytes
        stored = self.stored
        self.stored = []
        for line in stored:
            line.out_landed()
            line.queue.wake()

    def read_length(self) -> i64:
        """How much to read at once."""
        return SMALL_READ_BYTES if self.bytes > self.bytes_max else self.read_bytes

    def read_ahead(self) -> i64:
        """The number of bytes that may be left in memory when more is read."""
        return 0 if self.bytes > self.bytes_max else READ_AHEAD_BYTES


def tail_cost(line: Line) -> int:
    """The sort key of lines that may go to disk."""
    return line.ready.tail_cost()


def idle_cost(line: Line) -> int:
    """The sort key of lines that may give something back. A window that is being used is not worth
    it, nor one that a rule looks at: it would be read again at once."""
    cost = line.ready.head_cost()
    queue = line.queue
    if queue.has_rules or queue.consumers.waiting_gets or queue.consumers.can_any_take():
        return cost if cost > HEAD_BYTES_MAX else 0
    return cost
