"""Buffers the queue changes that a leader has yet to send to one mirror node, and encodes them.

New messages are grouped into runs. A run is a sequence of messages that have consecutive indexes
and the same metadata, and is sent as one APPEND_RUN:

    queue, priority, first index, deadline, deliveries, source, publish number of the last message
    then for each message:
        1 byte flags
        unless OMITTED: the address (unless SAME_ADDRESS), the header (unless SAME_HEADER) and the
        body, each with a 4-byte length

A run of a deduplicating queue is preceded by ACCEPTED_AT, so that a mirror that receives it late
does not extend the window of its ids.

The settlements follow the runs, in the same packet. A message that is settled while it is buffered
is OMITTED, because the mirror would drop it before writing it.
"""

from typing import Final, final

from librt.strings import read_i32_be, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packets import PacketWriter
from amqbroker.cluster.transport.packing import PacketError, pack_integers, pack_ranges
from amqbroker.message import Entry, Message
from amqbroker.store.ranges import Ranges

RUN_HEADER_BYTES: Final = 56

PERSISTENT: Final = 1
# Flags: the address or the header is that of the last message in the run that was not omitted.
SAME_ADDRESS: Final = 2
SAME_HEADER: Final = 4
OMITTED: Final = 8


@final
class Run:
    """Messages of one line with consecutive indexes. An omitted message is None."""

    __slots__ = (
        "accepted_ms",
        "deliveries",
        "expires_at",
        "first_index",
        "last_publish_number",
        "line_id",
        "may_omit",
        "messages",
        "queue_id",
        "source_id",
    )

    def __init__(self, queue_id: i64, line_id: i64, first_index: i64, source_id: i64) -> None:
        self.queue_id: i64 = queue_id
        self.line_id: i64 = line_id
        self.first_index: i64 = first_index
        self.source_id: i64 = source_id
        self.expires_at: i64 = 0
        self.deliveries: i64 = 0
        self.accepted_ms: i64 = 0  # 0 unless the queue deduplicates.
        self.last_publish_number: i64 = 0
        self.may_omit = False
        self.messages: list[Message | None] = []

    def is_continued_by(self, entry: Entry, source_id: i64, accepted_ms: i64) -> bool:
        """Return whether the entry can be the run's next message."""
        return (
            entry.queue_id == self.line_id
            and entry.index == self.first_index + len(self.messages)
            and source_id == self.source_id
            and entry.expires_at == self.expires_at
            and entry.deliveries == self.deliveries
            and accepted_ms == self.accepted_ms
        )

    def omit(self, settled: Ranges) -> None:
        """Omit the messages whose indexes are in `settled`."""
        first = self.first_index
        for low, high in settled.intersection(first, first + len(self.messages) - 1):
            for position in range(i64(low) - first, i64(high) - first + 1):
                self.messages[position] = None


@final
class Changes:
    """The new messages and settlements that have not been encoded for a connection yet."""

    __slots__ = ("_runs", "_settled", "message_bytes")

    def __init__(self) -> None:
        self._runs: list[Run] = []
        # The queue id and the settled indexes of each line, by line id.
        self._settled: dict[int, tuple[int, Ranges]] = {}
        # The memory footprint of the buffered messages.
        self.message_bytes: i64 = 0

    def is_empty(self) -> bool:
        return not self._runs and not self.has_settlements()

    def has_settlements(self) -> bool:
        return len(self._settled) > 0

    def append(
        self,
        queue_id: i64,
        entry: Entry,
        source_id: i64,
        publish_number: i64,
        may_omit: bool,
        accepted_ms: i64 = 0,
    ) -> None:
        """Buffer a new message. Unless `may_omit` is set, it is sent even if it gets settled."""
        runs = self._runs
        if not runs or not runs[-1].is_continued_by(entry, source_id, accepted_ms):
            runs.append(Run(queue_id, entry.queue_id, entry.index, source_id))
        run = runs[-1]
        run.may_omit = may_omit and (run.may_omit or not run.messages)
        run.expires_at = entry.expires_at
        run.deliveries = entry.deliveries
        run.accepted_ms = accepted_ms
        run.last_publish_number = publish_number
        run.messages.append(entry.message)
        self.message_bytes += entry.message.cost

    def settle(self, queue_id: i64, line_id: i64, ranges: list[tuple[int, int]]) -> None:
        """Buffer the settlement of these index ranges."""
        if line_id not in self._settled:
            self._settled[line_id] = (int(queue_id), Ranges())
        settled = self._settled[line_id][1]
        for first, last in ranges:
            settled.add(first, last)

    def move_to(self, writer: PacketWriter) -> None:
        """Encode the changes into a packet, and empty the buffer."""
        for run in self._runs:
            found = self._settled.get(run.line_id)
            if found is not None and run.may_omit:
                run.omit(found[1])
            _write_run(writer, run)
        for line_id, (queue_id, settled) in self._settled.items():
            writer.add(protocol.SETTLED, pack_ranges(queue_id, line_id - queue_id, settled.items()))
        self._runs = []
        self._settled = {}
        self.message_bytes = 0


def _write_run(writer: PacketWriter, run: Run) -> None:
    if run.accepted_ms != 0:
        writer.add(protocol.ACCEPTED_AT, pack_integers(run.accepted_ms))
    out = writer.begin_unsized(protocol.APPEND_RUN)
    write_i64_be(out, run.queue_id)
    write_i64_be(out, run.line_id - run.queue_id)
    write_i64_be(out, run.first_index)
    write_i64_be(out, run.expires_at)
    write_i64_be(out, run.deliveries)
    write_i64_be(out, run.source_id)
    write_i64_be(out, run.last_publish_number)
    address = header = b""
    for message in run.messages:
        if message is None:
            out.append(OMITTED)
            continue
        flags: i64 = PERSISTENT if message.persistent else 0
        if message.address == address:
            flags |= SAME_ADDRESS
        if message.header == header:
            flags |= SAME_HEADER
        out.append(int(flags))
        if flags & SAME_ADDRESS == 0:
            address = message.address
            writer.write_field(address)
        if flags & SAME_HEADER == 0:
            header = message.header
            writer.write_field(header)
        writer.write_field(message.body)
    writer.end_unsized()


def read_run(body: bytes, previous: Message | None = None) -> Run:
    """Decode the body of an APPEND_RUN. Raises PacketError.

    A fanout arrives as one run per queue. If the run's only message repeats `previous`, they share
    one object, which is held in memory and written to the journal once.
    """
    size: i64 = len(body)
    if size <= RUN_HEADER_BYTES:
        raise PacketError("truncated APPEND_RUN message")
    queue_id = read_i64_be(body, 0)
    line_id = queue_id + read_i64_be(body, 8)
    run = Run(queue_id, line_id, read_i64_be(body, 16), read_i64_be(body, 40))
    run.expires_at = read_i64_be(body, 24)
    run.deliveries = read_i64_be(body, 32)
    run.last_publish_number = read_i64_be(body, 48)
    address = header = b""
    offset: i64 = RUN_HEADER_BYTES
    while offset < size:
        flags: i64 = body[offset]
        offset += 1
        if flags & OMITTED != 0:
            run.messages.append(None)
            continue
        if flags & SAME_ADDRESS == 0:
            address = _read_field(body, offset)
            offset += 4 + len(address)
        if flags & SAME_HEADER == 0:
            header = _read_field(body, offset)
            offset += 4 + len(header)
        if (
            previous is not None
            and not run.messages
            and _is_last_field(body, offset, previous.body)
        ):
            # The header determines whether a message is persistent.
            if previous.address != address or previous.header != header:
                previous = Message(0, address, 0, header, previous.body, flags & PERSISTENT != 0)
            run.messages.append(previous)
            break
        content = _read_field(body, offset)
        offset += 4 + len(content)
        run.messages.append(Message(0, address, 0, header, content, flags & PERSISTENT != 0))
    return run


def _is_last_field(body: bytes, start: i64, field: bytes) -> bool:
    size: i64 = len(field)
    is_last = start + 4 + size == len(body) and i64(read_i32_be(body, start)) == size
    return is_last and body.endswith(field)


def _read_field(body: bytes, start: i64) -> bytes:
    if start + 4 <= len(body):
        end = start + 4 + (i64(read_i32_be(body, start)) & 0xFFFFFFFF)
        if end <= len(body):
            return body[start + 4 : end]
    raise PacketError("truncated client message")
