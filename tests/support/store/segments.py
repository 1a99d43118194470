"""A journal on a fake disk whose queue pages entries out to segments."""

from amqbroker.message import VOLATILE, WRITTEN, Entry
from amqbroker.store.format.segment_file import FLAG_DURABLE, SegmentWriter, segment_name
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.segments.backlog import Backlog
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, make_message

WRITER = SegmentWriter()


class SegmentStore(Store):
    """A store whose queue 1 moves entries to segments of three messages."""

    def __init__(self, disk: FakeDisk, file_bytes_max: int = 1 << 20) -> None:
        super().__init__(disk, file_bytes_max)
        self.journal.segments.messages_max = 3

    @property
    def log(self) -> QueueLog:
        """The log of queue 1."""
        return self.logs[1]

    @property
    def backlog(self) -> Backlog:
        """The backlog of queue 1."""
        return self.log.backlog

    def put(self, *numbers: int, transient: bool = False) -> list[Entry]:
        """Append numbered messages to queue 1, without committing them."""
        entries = []
        for number in numbers:
            entry = Entry(make_message(b"%d" % number), 1, self.log.next_index)
            if transient:
                self.log.next_index += 1
            else:
                self.log.append(entry)
            entries.append(entry)
        return entries

    def move(self, entries: list[Entry]) -> None:
        """Move entries to a segment in one write."""
        self.backlog.append(WRITER, entries)
        self.log.moved_to_segment(entries)

    def read(self, length: int = 1 << 20) -> list[Entry]:
        """Read the next piece of the backlog, and return its entries."""
        piece = self.backlog.next_read(length)
        if piece is None:
            return []
        data = self.disk.read_at(piece.name, piece.offset, piece.length)
        reader = self.backlog.begin_read(data)
        found = []
        while reader.next_block():
            if not self.backlog.wants_block(reader):
                continue
            flags = self.backlog.wanted_flags
            while (message := reader.next_record()) is not None:
                if reader.flags & flags == flags and (
                    not self.backlog.is_partial_block or self.backlog.is_unread(reader.index)
                ):
                    entry = Entry(message, 1, reader.index)
                    entry.state = WRITTEN if reader.flags & FLAG_DURABLE else VOLATILE
                    entry.file = -1
                    found.append(entry)
        kept = sum(entry.state == WRITTEN for entry in found)
        body_bytes = sum(len(entry.message.body) for entry in found)
        self.lost = self.backlog.end_read(reader, len(data), len(found), kept, body_bytes)
        self.problems = reader.problems
        return found

    def read_all(self) -> list[Entry]:
        """Read the rest of the backlog."""
        found: list[Entry] = []
        while more := self.read():
            found += more
        return found

    def segments(self) -> list[str]:
        """Return the names of the segment files on disk."""
        return [name for name in self.disk.names() if name.startswith("queues/")]


def bodies_of(entries: list[Entry]) -> list[int]:
    return [int(entry.message.body) for entry in entries]


def damage(store: SegmentStore, number: int, offset: int) -> None:
    name = segment_name(1, number)
    data = bytearray(store.disk.content(name))
    data[offset] ^= 1
    store.disk.put(name, bytes(data))
