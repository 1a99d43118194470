"""The model of a stream: its messages, and a position for each consumer and consumer name."""

from collections import defaultdict
from dataclasses import dataclass, field

from tests.model.rules import UNLIMITED

# The bounds on the bytes that a stored message takes besides its body and its padding header.
OVERHEAD_MIN, OVERHEAD_MAX = 60, 400


@dataclass(frozen=True)
class Stored:
    """A message in a stream."""

    body: str
    time_ms: int
    filter_value: str | None
    has_link_id: bool
    padding: int


@dataclass(eq=False)
class Position:
    """The next offset of a consumer, and the offsets before it that it has not settled."""

    next: int
    unsettled: set[int] = field(default_factory=set)

    def resume_offset(self):
        return min(self.unsettled, default=self.next)


@dataclass(eq=False)
class Reader:
    """A channel with at most one consumer. `filter` lists values, with None for "no value"."""

    tag: str
    prefetch: int
    name: str = ""
    filter: tuple | None = None
    wants_link_ids: bool = False
    is_transactional: bool = False  # if set, it commits each settlement
    position: Position | None = None  # None while another consumer with its name is active
    held: dict[int, int] = field(default_factory=dict)  # offsets by delivery tag
    requeued: list[int] = field(default_factory=list)
    last_tag: int = 0

    def __repr__(self):
        return self.tag

    def settle(self, tags, *, requeue):
        """Settle deliveries. A requeued message is delivered again only to a named consumer."""
        for offset in [self.held.pop(tag) for tag in tags]:
            if requeue and self.name:
                self.requeued.append(offset)
            else:
                self.position.unsettled.discard(offset)


class Stream:
    """A stream. It keeps removed messages, so that an offset is an index into `messages`."""

    def __init__(self):
        self.messages = []
        self.first = 0  # the lowest offset that retention has not removed
        self.options = {}
        self.ids = set()
        self.consumers = []
        self.names = {}  # the position of each consumer name
        self.cancelled = []  # the consumers that were cancelled, while their channels are open
        self.received = defaultdict(set)  # by consumer name: the offsets delivered so far
        self.reached = defaultdict(
            int
        )  # by consumer name: the end of the offsets that may be repeats

    def end(self):
        return len(self.messages)

    def publish(self, body, time_ms, filter_value, id, padding):
        """Append a message, unless it is a duplicate."""
        if "message-deduplication" in self.options:
            if id in self.ids:
                return
            self.ids.add(id)
        has_link_id = "link-ids" in self.options
        self.messages.append(Stored(body, time_ms, filter_value, has_link_id, padding))

    def offset_since(self, time_ms):
        """Return the offset of the first message that has arrived since a time."""
        offsets = range(self.first, self.end())
        return next((at for at in offsets if self.messages[at].time_ms >= time_ms), self.end())

    def add(self, reader, offset):
        """Add a consumer. The stored position of its name overrides its starting offset."""
        self.consumers.append(reader)
        if reader.name:
            self.names.setdefault(reader.name, Position(offset))
        else:
            reader.position = Position(offset)

    def named(self, name):
        """Return the consumers with this name, the active one first."""
        return [reader for reader in self.consumers if reader.name == name]

    def move_name(self, name, offset):
        """Set the position of a consumer name, and return the position."""
        if name in self.names:
            self.reached[name] = min(max(self.reached[name], self.names[name].next), self.end())
        self.names[name] = Position(offset)
        return self.names[name]

    def delete_name(self, name):
        for by_name in (self.names, self.received, self.reached):
            by_name.pop(name, None)

    def deliveries_to(self, reader):
        """Yield each offset that a consumer receives now, and whether it had been requeued."""
        if reader.position is None:
            if self.named(reader.name)[0] is not reader:
                return
            stored = self.names[reader.name]
            if any(each.held and each.position is stored for each in self.cancelled):
                return
            reader.position = self.move_name(reader.name, stored.resume_offset())
        position = reader.position
        while len(reader.held) < reader.prefetch and (
            reader.requeued or position.next < self.end()
        ):
            if is_requeued := bool(reader.requeued):
                offset = min(reader.requeued)
                reader.requeued.remove(offset)
            else:
                offset = max(position.next, self.first)
                position.next = min(offset + 1, self.end())
            if not self.first <= offset < self.end():
                position.unsettled.discard(offset)
            elif reader.filter is None or self.messages[offset].filter_value in reader.filter:
                reader.last_tag += 1
                reader.held[reader.last_tag] = offset
                position.unsettled.add(offset)
                yield offset, is_requeued

    def first_to_keep(self, now_ms, overhead):
        """Return the lowest offset that the stream must still keep under its retention limits."""
        bytes_max = self.options.get("max-length-bytes", UNLIMITED)
        age_ms = (
            int(self.options["max-age"][:-1]) * 1000 if "max-age" in self.options else UNLIMITED
        )
        for offset in range(self.first, self.end()):
            later = self.messages[offset + 1 :]
            rest = sum(len(message.body) + message.padding + overhead for message in later)
            if rest < bytes_max and self.messages[offset].time_ms + age_ms > now_ms:
                return offset
        return self.end()
