"""The publishes for a silent node that do not fit into its buffer (parked.py).

They are *spilled*: encoded into chunks, which the spool (server/spool/) moves to disk. A message is
stored once, however many queues it is for. Each queue has a cursor, because it can continue before
the others, for example when its owner declares it again on another node.

A record has the index of its `Targets`, its confirm sequence number, the time in milliseconds, the
message's bits, whether it is persistent, and then its address, header and body. A large body ends
its chunk, and is left out of the record. It follows in parts, so that it is never copied at once.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.outgoing import ANSWERED, PendingPublish, Served
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.cluster_api import Publisher, Spoolable
from amqbroker.exchanges.base import Exchange
from amqbroker.message import Message
from amqbroker.queues.feature import CAPACITY_CHECKED
from amqbroker.queues.queue import Queue

CHUNK_BYTES: Final = 128 * 1024
PART_BYTES: Final = 1024 * 1024
# A record has at most this many queues, which bounds the work of releasing it.
QUEUES_MAX: Final = 1024
# The memory that no disk can take over: that of a part, of a withheld confirm, and of `Targets`,
# which can keep a closed channel alive.
PART_OVERHEAD_BYTES: Final = 500
CONFIRM_BYTES: Final = 100
TARGETS_BYTES: Final = 1000

# The publisher, the flags, the queues that keep the message and those that it waits for, and the
# `routed` and `passed` of its `Served`. Most records share them.
type Targets = tuple[
    Publisher,
    int,
    tuple[Queue, ...],
    tuple[Queue, ...],
    frozenset[Queue] | None,
    tuple[Exchange, ...] | None,
]


@final
class SpilledPublish:
    """A message, and its queues on silent nodes."""

    def __init__(self, message: Message, publisher: Publisher, sequence: int, flags: int) -> None:
        self.message = message
        self.publisher = publisher
        self.sequence = sequence
        self.flags = flags
        self.kept: list[Queue] = []
        self.waiting: list[Queue] = []
        self.served: Served | None = None

    def pending(self, number: i64, queue: Queue, position: i64, is_kept: bool) -> PendingPublish:
        """Return the publish to one queue, as if it had been parked from the start."""
        publisher, sequence = (ANSWERED, 0) if is_kept else (self.publisher, self.sequence)
        flags = self.flags | (CAPACITY_CHECKED if is_kept else 0)
        pending = PendingPublish(number, queue, self.message, flags, position, publisher, sequence)
        pending.is_parked = pending.is_detached = True
        pending.is_kept = is_kept
        pending.served = None if queue.durable else self.served
        return pending


@final
class _Chunk:
    def __init__(self, first: int, end: int, parts: list[Spoolable]) -> None:
        # The numbers of its first record, and of the next chunk's.
        self.first = first
        self.end = end
        self.parts = parts


def _first_of(chunk: _Chunk) -> int:
    return chunk.first


@final
class Spill:
    """A log of numbered records, which lasts until every queue has read it to the end."""

    def __init__(self) -> None:
        # The number of the next record for each queue that has any.
        self.cursors: dict[Queue, int] = {}
        # The parts that are still in memory, oldest first.
        self._unspooled: deque[Spoolable] = deque()
        self._chunks: list[_Chunk] = []
        self._targets: list[Targets] = []
        self._target_indexes: dict[Targets, int] = {}
        self.memory_bytes = 0
        # The number of encoded records, and the first of those in the packer.
        self._count = self._first_packed = 0
        self._packer = Packer()
        # The latest publish, which may get further queues.
        self._open: SpilledPublish | None = None
        # The chunk that was last read, and its records.
        self._read_chunk: _Chunk | None = None
        self._records: list[SpilledPublish] = []

    def record_for(
        self, queue: Queue, message: Message, publisher: Publisher, sequence: int, flags: int
    ) -> SpilledPublish:
        """Return the record to which the caller must add the queue."""
        record = self._open
        if (
            record is None
            or record.message is not message
            or len(record.kept) + len(record.waiting) >= QUEUES_MAX
        ):
            self._encode()
            record = self._open = SpilledPublish(message, publisher, sequence, flags)
        self.cursors.setdefault(queue, self._count)
        return record

    def _encode(self) -> None:
        record, packer, self._open = self._open, self._packer, None
        if record is None:
            return
        message, served = record.message, record.served
        is_large = len(message.body) >= CHUNK_BYTES
        parked_ms = 0 if served is None else int(served.parked_at * 1000)
        packer.numbers([self._index_of(record), record.sequence, parked_ms])
        packer.numbers([int(message.bits), int(message.persistent)])
        packer.blob(message.address)
        packer.blob(message.header)
        packer.blob(b"" if is_large else message.body)
        self._count += 1
        if record.waiting and record.sequence != 0:
            self.memory_bytes += CONFIRM_BYTES
        if is_large or len(packer.out) >= CHUNK_BYTES:
            self._seal(message.body if is_large else b"")

    def _index_of(self, record: SpilledPublish) -> int:
        served = record.served
        targets: Targets = (
            record.publisher if record.waiting else ANSWERED,
            record.flags,
            tuple(record.kept),
            tuple(record.waiting),
            None if served is None else served.routed,
            None if served is None or served.passed is None else tuple(served.passed),
        )
        index = self._target_indexes.setdefault(targets, len(self._targets))
        if index == len(self._targets):
            self._targets.append(targets)
            self.memory_bytes += TARGETS_BYTES + 8 * (len(record.kept) + len(record.waiting))
        return index

    def _seal(self, body: bytes) -> None:
        view, parts = memoryview(body), [Spoolable(self._packer.take())]
        parts += [Spoolable(view[at : at + PART_BYTES]) for at in range(0, len(body), PART_BYTES)]
        self._chunks.append(_Chunk(self._first_packed, self._count, parts))
        self._first_packed = self._count
        self._unspooled.extend(parts)
        self.memory_bytes += sum([PART_OVERHEAD_BYTES + each.size for each in parts])

    def unspooled(self) -> deque[Spoolable]:
        """Return the parts that are in memory, and stop counting those that have left it."""
        parts = self._unspooled
        while parts and parts[0].data is None:
            self.memory_bytes -= parts.popleft().size
        return parts

    def release(self, queues: list[Queue], take: Callable[[SpilledPublish], bool]) -> None:
        """Pass the next records of these queues to `take`, until it returns False or a chunk ends.

        Each record lists only these queues.
        """
        self._encode()
        cursors = self.cursors
        number = min([cursors[each] for each in queues])
        if number >= self._first_packed:
            self._seal(b"")
        chunk = self._chunks[bisect_right(self._chunks, number, key=_first_of) - 1]
        if chunk is not self._read_chunk:
            self._read(chunk)
        starts, has_room = {each: cursors[each] for each in queues}, True
        while has_room and number < chunk.end:
            record = self._records[number - chunk.first]
            own = SpilledPublish(record.message, record.publisher, record.sequence, record.flags)
            own.kept = [e for e in record.kept if starts.get(e, chunk.end) <= number]
            own.waiting = [e for e in record.waiting if starts.get(e, chunk.end) <= number]
            own.served = record.served
            has_room = take(own)
            number += 1
        for queue, start in starts.items():
            cursors[queue] = max(start, number)
            if number == self._count:
                del cursors[queue]
        self._discard_released()

    def _read(self, chunk: _Chunk) -> None:
        pieces = [each.load() for each in chunk.parts]
        unpacker = Unpacker(bytes(pieces[0]))
        self._read_chunk, self._records = chunk, []
        while unpacker.has_more():
            publisher, flags, kept, waiting, routed, passed = self._targets[unpacker.number()]
            sequence, parked_ms = unpacker.pair()
            bits, persistent = unpacker.pair()
            address, header, body = unpacker.blob(), unpacker.blob(), unpacker.blob()
            if len(pieces) > 1 and not unpacker.has_more():
                body = b"".join(pieces[1:])
            message = Message(0, address, bits, header, body, persistent != 0)
            record = SpilledPublish(message, publisher, sequence, flags)
            record.kept, record.waiting = list(kept), list(waiting)
            if routed is not None:
                exchanges = None if passed is None else list(passed)
                record.served = Served(routed, exchanges, parked_ms / 1000)
            self._records.append(record)

    def _discard_released(self) -> None:
        first = min(self.cursors.values(), default=self._count)
        while self._chunks and self._chunks[0].end <= first:
            chunk = self._chunks.pop(0)
            for part in chunk.parts:
                part.discard()
                self.memory_bytes -= PART_OVERHEAD_BYTES
            if chunk is self._read_chunk:
                self._read_chunk, self._records = None, []
        self.unspooled()
        if not self.cursors:
            self._targets, self._target_indexes, self.memory_bytes = [], {}, 0
