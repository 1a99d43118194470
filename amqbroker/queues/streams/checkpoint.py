"""The durable state of a stream other than its messages: named offsets and the committed offset.

Each node stores this state in one node-local record. The leader writes the record at most once a
second, and sends it to the mirrors. It never passes through the controller. A record that is out of
date makes consumers repeat messages, but never skip any.

On a single node, a transaction that advances a name also writes the record, in its own batch.
"""

from collections import defaultdict, deque
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.progress import Progress
from amqbroker.queues.record import QueueRecord
from amqbroker.queues.streams.storage import Storage
from amqbroker.store.journal.replacing import DependentDefinition
from amqbroker.wire.tables import decode_table, encode_table

if TYPE_CHECKING:
    from pamqp.common import FieldArray, FieldTable

# The limit on the names of one stream. Further names are refused, because evicting an old name
# would make its application skip messages.
NAMES_MAX: Final = 256
# The value of `Checkpoint.full_size_from` while all messages count by their bodies.
BODIES_ONLY: Final = 1 << 62
# The value of `Bookmark.created_position` if an earlier leader may not have replicated the name.
UNKNOWN_POSITION: Final = -1


@final
class Bookmark:
    """The position that the broker stores for a consumer name."""

    __slots__ = ("created_position", "is_unused", "progress", "repeats_until")

    def __init__(self, progress: Progress) -> None:
        # The progress of the last active consumer. It is kept after that consumer is
        # cancelled, so that its remaining acknowledgements still count.
        self.progress = progress
        # The journal position at which the name is durable on all in-sync replicas.
        self.created_position: i64 = 0
        # Whether no consumer has started since the offset was set. Some replicas may then lack it.
        self.is_unused = False
        # Messages below this offset may have been delivered before the last active consumer began.
        self.repeats_until: i64 = 0

    def delivered_until(self) -> i64:
        """Return the offset from which no message has been delivered under the name."""
        return max(self.repeats_until, self.progress.next_offset if self.progress.is_active else 0)


@final
class Checkpoint:
    """The named offsets and the committed offset of one stream."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._queue = storage.line.queue
        self._record = QueueRecord(self._queue, "stream", is_replicated=True)
        self.bookmarks: dict[str, Bookmark] = {}
        # All offsets below this one are final: they will never be given to another message. This
        # value lets the numbering continue after retention has removed every message.
        self.committed_offset: i64 = 0
        # The offset that follows the last message that a catch-up could not read. A replica may
        # have confirmed messages after a gap below this offset.
        self.unreadable_until: i64 = 0
        # If not 0, the stamps decreased from `set_back_from_ms` because the clock was set back. The
        # stamps from `set_back_offset` onward are too old if the earlier clock was right.
        self.set_back_from_ms: i64 = 0
        self.set_back_offset: i64 = 0
        # The offset from which the size limit counts more than the bodies (sizes.py).
        self.full_size_from: i64 = BODIES_ONLY
        # Counts the saved changes of a replicated stream, so that two replicas can be compared.
        self.serial = 0
        # (journal position, progress, offset) of the acknowledgements of transactions whose
        # publishes may not be on disk yet.
        self._transactional_acks: deque[tuple[int, Progress, int]] = deque()
        # Created by the first such acknowledgement. It forms a reference cycle with this object.
        self._definition: DependentDefinition | None = None
        # Whether the loaded record says how far each name had received messages.
        self.has_delivery_marks = False

    def load(self) -> None:
        """Adopt the stored record, if there is one."""
        record = self._record.load()
        if record:
            self._decode(record)

    def assume_delivered(self, end: i64) -> None:
        """Treat every message below offset `end` as possibly delivered under every name."""
        for bookmark in self.bookmarks.values():
            bookmark.repeats_until = end

    def save(self, *, is_forced: bool = False) -> None:
        """Store and replicate the state if it has changed, or if `is_forced`."""
        self.apply_transactional_acks()
        record = self.encode()
        stored = self._record.load()
        is_empty = not self.bookmarks and self.committed_offset == 0 and self.unreadable_until == 0
        is_empty = is_empty and self.full_size_from == BODIES_ONLY
        if (record != stored or is_forced) and (stored or not is_empty):
            if self._queue.replicator is not None:
                self.serial += 1
                record = self.encode()
            self._record.save(record, is_forced=True)

    def commit(self) -> i64:
        """Save the state, and return the position at which all in-sync replicas have it."""
        # A transaction that is being written is about to change the stored record.
        self.save(is_forced=self.apply_transactional_acks())
        if self._queue.replicator is not None:
            self._queue.replicator.await_mirrors()
        return self._storage.journal().barrier_position()

    def adopt(self, record: bytes) -> None:
        """Store the leader's record on a mirror.

        The record is written even if it is unchanged, which forces the removals that came with it
        to disk before the mirror reports them as stored.
        """
        self._decode(record)
        self._record.save(self.encode(), is_forced=True)

    def delete(self) -> None:
        """Delete the record, because the stream is deleted."""
        self._definition = None
        self._record.take()

    def settle(self, progress: Progress, offset: i64) -> None:
        """Record a named consumer's acknowledgement.

        In a transaction, it is stored with the transaction's publishes, and counts only once they
        are on disk. A full disk would otherwise accept the new offset without them.
        """
        journal = self._storage.journal()
        if journal.replacing_depth > 0:
            self._definition = self._definition or DependentDefinition(
                self._record.key, self.encode, self._on_transaction_durable
            )
            position = journal.update_with_entries(self._definition)
            self._transactional_acks.append((int(position), progress, int(offset)))
        else:
            progress.settled(offset)

    def apply_transactional_acks(self) -> bool:
        """Apply the acknowledgements of durable transactions. Return whether any others remain."""
        acks = self._transactional_acks
        while acks and acks[0][0] <= self._storage.journal().synced_position:
            _, progress, offset = acks.popleft()
            progress.settled(offset)
        return bool(acks)

    def awaits_transaction(self, progress: Progress) -> bool:
        """Return whether a consumer has acknowledgements in a transaction that is being stored."""
        if self._storage.journal().broken:
            return False
        return any(owner is progress for _, owner, _ in self._transactional_acks)

    def _on_transaction_durable(self) -> None:
        self.apply_transactional_acks()
        # The name's next consumer may be waiting.
        self._queue.wake()

    def encode(self, position: int = 0) -> bytes:
        """Encode the state as a record (docs/internals/formats/streams.md), including the
        acknowledgements of the transactions up to a journal position.
        """
        settled: defaultdict[Progress, set[int]] = defaultdict(set)
        for ack_position, progress, offset in self._transactional_acks:
            if ack_position <= position:
                settled[progress].add(offset)
        names: FieldArray = []
        for name, bookmark in self.bookmarks.items():
            progress = bookmark.progress
            offset = int(progress.resume_offset_after(settled[progress]))
            names.append([name, offset, int(progress.since_ms)])
        table: FieldTable = {"committed": int(self.committed_offset), "names": names}
        if names and self._queue.placement is None:
            table["delivered"] = [int(each.delivered_until()) for each in self.bookmarks.values()]
        unused: FieldArray = [name for name, each in self.bookmarks.items() if each.is_unused]
        if unused and self._queue.placement is not None:
            table["unused"] = unused
        if self.unreadable_until > 0:
            table["unreadable_until"] = int(self.unreadable_until)
        if self.set_back_from_ms > 0:
            table["set_back_from"] = int(self.set_back_from_ms)
            table["set_back_offset"] = int(self.set_back_offset)
        if self.full_size_from != BODIES_ONLY:
            table["full_size_from"] = int(self.full_size_from)
        if self.serial > 0:
            table["serial"] = self.serial
        return encode_table(table)

    def _decode(self, record: bytes) -> None:
        table = decode_table(record, 0)
        committed, names = table["committed"], table["names"]
        unreadable_until = table.get("unreadable_until", 0)
        serial = table.get("serial", 0)
        full_size_from = table.get("full_size_from", BODIES_ONLY)
        assert isinstance(full_size_from, int), full_size_from
        assert isinstance(committed, int), committed
        assert isinstance(serial, int), serial
        assert isinstance(unreadable_until, int), unreadable_until
        assert isinstance(names, list), names
        # A new leader's values may be lower than those that an earlier leader sent to this node.
        self.committed_offset = max(self.committed_offset, committed)
        self.unreadable_until = max(self.unreadable_until, unreadable_until)
        self.serial = serial
        from_ms, from_offset = table.get("set_back_from", 0), table.get("set_back_offset", 0)
        assert isinstance(from_ms, int), from_ms
        assert isinstance(from_offset, int), from_offset
        self.set_back_from_ms, self.set_back_offset = from_ms, from_offset
        self.full_size_from = full_size_from
        self.bookmarks = {}
        for row in names:
            assert isinstance(row, list), row
            name, offset, since_ms = row
            assert isinstance(offset, int), row
            assert isinstance(since_ms, int), row
            self.bookmarks[str(name)] = Bookmark(Progress(offset, since_ms, True))
        unused = table.get("unused", [])
        assert isinstance(unused, list), unused
        for name in unused:
            self.bookmarks[str(name)].is_unused = True
            self.bookmarks[str(name)].created_position = UNKNOWN_POSITION
        marks = table.get("delivered", [])
        assert isinstance(marks, list), marks
        self.has_delivery_marks = bool(marks)
        for bookmark, mark in zip(self.bookmarks.values(), marks, strict=bool(marks)):
            assert isinstance(mark, int), marks
            bookmark.repeats_until = mark
