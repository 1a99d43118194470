"""The ids of the messages that a queue has accepted, for some time: it drops a message that comes
again.

A publisher that lost its confirm publishes again, and cannot know whether the first message is
there. The id is in its headers (message_ids.py). It is remembered when its message comes in, and
stays when the message is gone.

Each node that has a copy of a queue remembers for itself, since it gets the same messages. On disk
the ids are a log of their own, beside those of the queue's lines. They are in the batch that has
their messages, and that batch is whole: a crash leaves an id with its message, or neither. A
message that a failover takes back leaves in one batch with its id, too (`Copy.withdraw`).

    a record    deadline    i64: until then the id is remembered, in wall milliseconds
                index       i64: the place of its message
                priority    octet
                digest      15 octets: BLAKE2b of the id

A log entry is a message without properties, and has records as its body. Many small entries become
a large one.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker import log
from amqbroker.message import ENTRY_OVERHEAD_BYTES, MOVED, VOLATILE, Entry, Message
from amqbroker.queues.dead_letters import is_marked
from amqbroker.queues.message_ids import (
    NO_ID,
    NUMBER_TYPES,
    digest_of,
    is_compound,
    is_number,
    normalized,
    other_widths,
    read_id,
)
from amqbroker.store.ranges import Ranges
from amqbroker.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.store.journal import Journal
    from amqbroker.store.queue_log import QueueLog

INDEX_AT: Final = 8
PRIORITY_AT: Final = 16
DIGEST_AT: Final = 17
RECORD_BYTES: Final = 32
# Ids are in so many dictionaries: when a large one grows, the broker stands still meanwhile.
PARTS: Final = 16
# The objects of a digest and its deadline on CPython 3.11, with the allocator's overhead.
ID_OBJECTS_BYTES: Final = 88
# A dictionary never shrinks by itself. One that takes more than this for each id is copied.
SPARSE_BYTES: Final = 256
# So many entries become one.
MERGED: Final = 256
# Ids that are forgotten at once, and the time until the next ones: if there are more already, or
# if their time is to come.
FORGOTTEN_AT_ONCE: Final = 4096
GO_ON_S: Final = 0.01
FORGET_S: Final = 1.0
# Indexes of a log begin at the time of day, shifted by this: behind all that the queue's earlier
# logs have given, if deduplication was off in between.
TIME_BITS: Final = 10
# A queue logs its dropped duplicates at most this often.
LOG_INTERVAL_S: Final = 60.0

ADDRESS: Final = b"\0\0"
HEADER: Final = b"\0\x3c" + bytes(12)


def see_ids(queue: Queue, journal: Journal | None) -> SeenIds | None:
    """Begin to remember the ids of a queue; None if it takes all messages."""
    wanted = queue.rules.deduplication_header
    if wanted is None:
        return None
    seen = SeenIds(queue, wanted)
    if journal is not None:
        seen.open_log(journal)
    return seen


@final
class SeenIds(TimerTarget):
    """The remembered ids of one queue."""

    __slots__ = (
        "_entries",
        "_header",
        "_header_digest",
        "_header_id",
        "_is_noted",
        "_known",
        "_log",
        "_log_at",
        "_new",
        "_next_index",
        "_number_types",
        "_old_entries",
        "_old_known",
        "_old_place",
        "_place",
        "_queue",
        "_said",
        "_small",
        "_timer",
        "_transient",
        "_unknown_types_until",
        "_wanted",
        "dropped",
        "log_bytes",
    )

    def __init__(self, queue: Queue, wanted: list[str]) -> None:
        """`wanted` are the headers with the id."""
        self._queue = queue
        self._wanted = wanted
        self._log: QueueLog | None = None
        # The deadlines of ids by their digests, in parts by the first octet.
        self._known: list[dict[bytes, int]] = [{} for _ in range(PARTS)]
        # All entries of the log, the oldest first. The records of the first one before `_place` are
        # forgotten.
        self._entries: deque[Entry] = deque()
        self._place: i64 = 0
        # The same of a mirror, from before its present leader began to tell what it remembers.
        self._old_known: list[dict[bytes, int]] = []
        self._old_entries: deque[Entry] = deque()
        self._old_place: i64 = 0
        self._next_index: i64 = 0
        # How many entries came since some were merged.
        self._small: i64 = 0
        # Records for the next batch, and those of transient messages.
        self._new = BytesWriter()
        self._transient = BytesWriter()
        self._is_noted = False
        # The types in which numbers came as ids. Those of ids from the disk or from another node
        # are unknown, until the last of their deadlines.
        self._number_types = b""
        self._unknown_types_until: i64 = 0
        # The last header that was looked at, its id, and the digest of that.
        self._header = b""
        self._header_id = NO_ID
        self._header_digest = b""
        self._timer: Timer | None = None
        self._said = False
        # The time from which a dropped duplicate is logged again.
        self._log_at = 0.0
        # Messages that were dropped, as they had come before.
        self.dropped = 0
        # The memory of the log's entries, which the node counts with that of messages (memory.py).
        self.log_bytes: i64 = 0

    def open_log(self, journal: Journal) -> None:
        """The ids of a durable queue outlive a restart."""
        self._log = journal.open_queue(-self._queue.id)
        self._next_index = max(self._log.next_index, self._queue.turn.wall_ms() << TIME_BITS)

    def count(self) -> int:
        """How many ids are remembered."""
        return sum([len(part) for part in self._known])

    def index_bytes(self) -> i64:
        """The memory that ids take besides `log_bytes`."""
        size: i64 = 0
        for part in [*self._known, *self._old_known]:
            if part:
                size += part.__sizeof__() + len(part) * ID_OBJECTS_BYTES
        return size

    def entries(self) -> list[Entry]:
        """The entries of the log."""
        return [*self._old_entries, *self._entries]

    # Messages.

    def id_of(self, message: Message) -> bytes:
        """Return a key that is equal for messages with equal ids. It is empty for a message that is
        never dropped: one without an id, a dead letter, or one that an administrator moves."""
        message_id = NO_ID if _always_comes_in(message) else self._read(message.header)
        return normalized(message_id) if message_id else NO_ID

    def is_duplicate(self, message: Message) -> bool:
        """Whether the queue would drop this message. Nothing is counted or logged."""
        message_id = NO_ID if _always_comes_in(message) else self._read(message.header)
        if not message_id:
            return False
        wall_ms = self._queue.turn.wall_ms()
        if self._knows(self._header_digest, wall_ms):
            return True
        has_unknown_types = wall_ms < self._unknown_types_until
        if is_number(message_id):
            types = NUMBER_TYPES if has_unknown_types else self._number_types
            for other in other_widths(message_id, types):
                if self._knows(digest_of(other), wall_ms):
                    return True
        elif has_unknown_types and is_compound(message_id):
            # Release 0.3 does not normalize the numbers in it.
            return self._knows(digest_of(message_id), wall_ms)
        return False

    def _knows(self, digest: bytes, wall_ms: i64) -> bool:
        return self._known[digest[0] % PARTS].get(digest, 0) > wall_ms

    def drops(self, message: Message) -> bool:
        """Whether a message that comes is a duplicate, which is then counted as dropped."""
        if not self.is_duplicate(message):
            return False
        self.dropped += 1
        if self._queue.turn.now >= self._log_at:
            self._log_dropped()
        return True

    def _log_dropped(self) -> None:
        queue = self._queue
        self._log_at = queue.turn.now + LOG_INTERVAL_S
        vhost = "" if queue.vhost is None else queue.vhost.name
        headers = " and ".join([f"'{name}'" for name in self._wanted])
        queue.turn.log(
            log.INFO,
            f"queue '{queue.name}' in vhost '{vhost}' dropped a duplicate ({self.dropped} so far): "
            f"it accepted a message with the same {headers} less than {queue.rules.cache_ttl_ms} "
            "ms ago. This is logged at most once a minute",
        )

    def covered(self) -> i64:
        """The journal position at which the first copies of all dropped messages are on disk."""
        return 0 if self._log is None else self._log.journal.covers()

    def note(self, message: Message, priority: i64, index: i64) -> None:
        """Remember a message that came in, with this index in the line of this priority."""
        message_id = self._read(message.header)
        if not message_id:
            return
        if is_number(message_id) and message_id[0] not in self._number_types:
            self._number_types += message_id[:1]
        digest = self._header_digest
        queue = self._queue
        deadline = int(queue.turn.wall_ms() + queue.rules.cache_ttl_ms)
        self._known[digest[0] % PARTS][digest] = deadline
        is_kept = message.persistent or queue.line.keeps_all
        out = self._new if is_kept else self._transient
        write_i64_be(out, deadline)
        write_i64_be(out, index)
        out.append(int(priority))
        out.write(digest)
        self._has_new()

    def _has_new(self) -> None:
        if not self._is_noted:
            self._is_noted = True
            self._queue.turn.remembering.append(self)

    def _read(self, header: bytes) -> bytes:
        """Read the id of a message. Its digest is in `_header_digest` afterwards."""
        if header is not self._header:
            message_id = read_id(header, self._wanted)
            self._header = header
            self._header_id = message_id
            if message_id:
                stored = normalized(message_id) if is_compound(message_id) else message_id
                self._header_digest = digest_of(stored)
        return self._header_id

    # The log.

    def write(self) -> None:
        """Add the ids that came since the last batch to the next one."""
        self._is_noted = False
        if len(self._new) > 0:
            self._append(self._new.getvalue(), True)
            self._new.truncate(0)
        if len(self._transient) > 0:
            self._append(self._transient.getvalue(), False)
            self._transient.truncate(0)
        if self._small >= MERGED and len(self._entries) > MERGED:
            self._merge()
        self._forget_some()

    def _append(self, body: bytes, is_kept: bool) -> None:
        entry = Entry(
            Message(0, ADDRESS, 0, HEADER, body, is_kept), -self._queue.id, self._next_index
        )
        self._next_index += 1
        self._keep(entry)
        self._small += 1
        if self._log is not None and is_kept:
            self._log.journal.be_whole()
            self._log.append(entry)

    def _merge(self) -> None:
        """Put the newest entries together."""
        kept: list[Entry] = []
        transient: list[Entry] = []
        for _ in range(MERGED):
            entry = self._entries.pop()
            (kept if entry.message.persistent else transient).append(entry)
        for part in (transient, kept):
            part.reverse()
            self._replace(part, b"".join([entry.message.body for entry in part]))
        self._small = 0

    def _replace(self, old: list[Entry], records: bytes) -> None:
        """Put a new entry with these records in the place of old ones, which stay on disk until it
        is there."""
        if records:
            self._append(records, old[0].message.persistent)
        if self._log is not None:
            self._log.journal.replaces = True
        for entry in old:
            self._settle(entry)
        if self._log is not None:
            self._log.journal.replaces = False

    def _keep(self, entry: Entry) -> None:
        self._queue.turn.memory.hold(entry.message)
        self.log_bytes += entry.message.cost + ENTRY_OVERHEAD_BYTES
        self._entries.append(entry)

    def _settle(self, entry: Entry) -> None:
        self.log_bytes -= entry.message.cost + ENTRY_OVERHEAD_BYTES
        self._queue.turn.memory.release(entry.message)
        if entry.state != VOLATILE and self._log is not None:
            self._log.settle(entry)

    def restore(self, entries: list[Entry]) -> None:
        """Take over what a start has found."""
        for entry in entries:
            self._keep(entry)
            body = entry.message.body
            place: i64 = 0
            while place < len(body):
                digest = body[place + DIGEST_AT : place + RECORD_BYTES]
                self._adopt(digest, read_i64_be(body, place))
                place += RECORD_BYTES
        self._forget_some()

    def _adopt(self, digest: bytes, deadline: i64) -> None:
        """Remember a digest from the disk or from another node."""
        self._known[digest[0] % PARTS][digest] = int(deadline)
        self._unknown_types_until = max(self._unknown_types_until, deadline)

    def clear(self) -> None:
        """Forget everything."""
        self.keep_old()
        self._cancel_timer()
        for entry in self._entries:
            self._settle(entry)
        self._entries = deque()
        self._place = 0
        self._known = [{} for _ in range(PARTS)]
        self._new.truncate(0)
        self._transient.truncate(0)

    def close(self) -> None:
        """Forget everything, for good."""
        self.clear()
        if self._log is not None:
            self._log.close()
            self._log = None

    # What is forgotten.

    def on_timer(self, kind: int, now: float) -> None:
        """Forget ids whose time is over."""
        self._timer = None
        self._forget_some()
        for place, part in enumerate(self._known):
            if part.__sizeof__() > (len(part) + 1) * SPARSE_BYTES:
                self._known[place] = dict(part.items())

    def rules_changed(self) -> None:
        """Forget the ids that are too many by the queue's new rules."""
        if self.count() > self._queue.rules.cache_size:
            self._wake_in(GO_ON_S)

    def _wake_in(self, wait_s: float) -> None:
        turn = self._queue.turn
        self._cancel_timer()
        self._timer = turn.timers.set(turn.now + wait_s, self, 0)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._queue.turn.timers.cancel(self._timer)
            self._timer = None

    def _forget_some(self) -> None:
        """Forget the oldest ids: those whose time is over, and those that are too many."""
        wall_ms = self._queue.turn.wall_ms()
        surplus = self.count() - self._queue.rules.cache_size
        left = FORGOTTEN_AT_ONCE
        while self._entries and left > 0:
            deadline = read_i64_be(self._entries[0].message.body, self._place)
            if deadline > wall_ms:
                if surplus <= 0:
                    break
                self._say_full()
            if self._forget_first(deadline):
                surplus -= 1
            left -= 1
        if self._entries and left == 0:
            self._wake_in(GO_ON_S)
        elif self._entries and self._timer is None:
            wait_ms = read_i64_be(self._entries[0].message.body, self._place) - wall_ms
            self._wake_in(max(float(wait_ms) / 1000, FORGET_S))

    def _forget_first(self, deadline: i64) -> bool:
        """Forget the oldest record; whether its id is forgotten, too."""
        entry = self._entries[0]
        body = entry.message.body
        digest = body[self._place + DIGEST_AT : self._place + RECORD_BYTES]
        known = self._known[digest[0] % PARTS]
        is_last = known.get(digest) == deadline
        if is_last:
            del known[digest]
        self._place += RECORD_BYTES
        if self._place == len(body):
            self._place = 0
            self._entries.popleft()
            self._settle(entry)
        return is_last

    def _say_full(self) -> None:
        if not self._said:
            self._said = True
            queue = self._queue
            queue.turn.log(
                log.WARNING,
                f"queue '{queue.name}' remembers no more than {queue.rules.cache_size} ids of "
                "messages for deduplication, and forgets the oldest ones before their time. Raise "
                "its x-cache-size, or lower its x-cache-ttl",
            )

    # Copies of the queue on other nodes.

    def unknown_among(self, priority: i64, ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Choose the indexes of this priority for which no id is remembered."""
        self.write()
        wanted = _ranges_of(ranges)
        found = Ranges()
        for entry in self._entries:
            for place in _places_of(entry.message.body, priority, wanted):
                index = read_i64_be(entry.message.body, place + INDEX_AT)
                found.add(index, index)
        return wanted.without(found)

    def forget(self, priority: i64, first: i64, last: i64) -> None:
        """Forget the ids of the messages of this priority from `first` to `last`."""
        self.forget_among(priority, [(first, last)])

    def forget_among(self, priority: i64, ranges: list[tuple[int, int]]) -> list[int]:
        """Forget the ids of the messages of this priority with these indexes; the indexes that had
        one. The next batch says so as a whole, and no batch that only makes room does."""
        self.write()
        wanted = _ranges_of(ranges)
        indexes: list[int] = []
        digests: dict[bytes, bool] = {}
        # The records that stay, of the entries that change.
        changed: list[tuple[Entry, list[bytes]]] = []
        others: deque[Entry] = deque()
        start = self._place
        for entry in self._entries:
            body = entry.message.body
            places = dict.fromkeys(_places_of(body, priority, wanted), True)
            if places:
                for place in places:
                    indexes.append(read_i64_be(body, place + INDEX_AT))
                    digests[body[place + DIGEST_AT : place + RECORD_BYTES]] = True
                left = [at for at in range(start, len(body), RECORD_BYTES) if at not in places]
                changed.append((entry, [body[at : at + RECORD_BYTES] for at in left]))
                if not others:
                    self._place = 0
            else:
                others.append(entry)
            start = 0
        if changed:
            self._entries = others
            self._rewrite(changed, digests)
        return indexes

    def _rewrite(
        self, changed: list[tuple[Entry, list[bytes]]], digests: dict[bytes, bool]
    ) -> None:
        """Replace entries by the records that stay. The others had these digests."""
        for digest in digests:
            self._known[digest[0] % PARTS].pop(digest, None)
        # A dead letter that returns has a second record with the id of a message that did come in.
        for entry in self._entries:
            self._adopt_among(entry.message.body, digests)
        for _, records in changed:
            self._adopt_among(b"".join(records), digests)
        for entry, records in changed:
            # They become the newest ones, and a start takes the last record of each id.
            current = [each for each in records if self._is_current(each)]
            self._replace([entry], b"".join(current))
        if self._log is not None:
            self._log.journal.be_whole()

    def _adopt_among(self, records: bytes, digests: dict[bytes, bool]) -> None:
        place: i64 = 0
        while place < len(records):
            digest = records[place + DIGEST_AT : place + RECORD_BYTES]
            if digest in digests and not self._knows(digest, read_i64_be(records, place)):
                self._adopt(digest, read_i64_be(records, place))
            place += RECORD_BYTES

    def _is_current(self, record: bytes) -> bool:
        """Whether this record has the deadline that holds for its id."""
        known = self._known[record[DIGEST_AT] % PARTS]
        return known.get(record[DIGEST_AT:], 0) == read_i64_be(record, 0)

    def records(self) -> list[bytes]:
        """All that is remembered, in pieces, for another node."""
        self.write()
        return [entry.message.body for entry in self._entries]

    def begin_anew(self) -> None:
        """Follow a leader, which is about to tell all ids that the queue remembers."""
        self.keep_old()
        self.write()
        self._old_known = self._known
        self._old_entries = self._entries
        self._old_place = self._place
        self._known = [{} for _ in range(PARTS)]
        self._entries = deque()
        self._place = 0
        self._small = 0

    def drop_old(self) -> None:
        """Forget the ids that the leader did not tell."""
        for entry in self._old_entries:
            self._settle(entry)
        self._old_entries = deque()
        self._old_known = []

    def keep_old(self) -> None:
        """Remember both: the leader is gone before it has told everything."""
        if self._old_known:
            self._old_entries.extend(self._entries)
            self._entries = self._old_entries
            self._place = self._old_place
            for old, new in zip(self._old_known, self._known, strict=True):
                old.update(new)
            self._known = self._old_known
            self._old_entries = deque()
            self._old_known = []

    def learn(self, records: bytes) -> None:
        """Remember what the leader does, too."""
        place: i64 = 0
        while place < len(records):
            record = records[place : place + RECORD_BYTES]
            deadline = read_i64_be(record, 0)
            # An id that came again after its time has two records.
            if not self._knows(record[DIGEST_AT:], deadline - 1):
                self._adopt(record[DIGEST_AT:], deadline)
                self._new.write(record)
                self._has_new()
            place += RECORD_BYTES


def _always_comes_in(message: Message) -> bool:
    """Whether this is a dead letter, or a message that an administrator moves."""
    return message.bits & MOVED != 0 or is_marked(message.header)


def _ranges_of(ranges: list[tuple[int, int]]) -> Ranges:
    found = Ranges()
    for first, last in ranges:
        found.add(first, last)
    return found


def _places_of(records: bytes, priority: i64, indexes: Ranges) -> list[int]:
    """Find the records of the messages of this priority with these indexes."""
    found: list[int] = []
    if indexes.total == 0:
        return found
    lowest = indexes.first()
    place: i64 = 0
    while place < len(records):
        index = read_i64_be(records, place + INDEX_AT)
        is_wanted = index >= lowest and i64(records[place + PRIORITY_AT]) == priority
        if is_wanted and indexes.contains(index):
            found.append(place)
        place += RECORD_BYTES
    return found
