"""The faults of a disk. Each fault is applied to one node, and describes what it has done.

The ids of a deduplicating queue have no file of their own: their log is in the journal.
"""

from dataclasses import dataclass

from amqbroker.store.directory import ID_FILE_NAME
from amqbroker.store.format.mark import MARK_NAME, read_mark
from amqbroker.store.format.records import FILE_HEADER_BYTES, SNAPSHOT_NAME, journal_number
from amqbroker.store.format.segment_file import SEGMENT_SUFFIX, SEGMENTS_DIRECTORY
from tests.sim.bad_disks.disk import READ, SYNC, WRITE, IoError
from tests.support.store.keys import blocks_of

JOURNAL, MARK, SNAPSHOT, NODE_ID = "journal", "mark", "snapshot", "node id"
SEGMENT, STREAM_SEGMENT = "segment", "stream segment"
DIRECTORY = "directory"
# How often each kind of file is chosen, if the node has such a file.
WEIGHTS = {JOURNAL: 4, SEGMENT: 4, STREAM_SEGMENT: 4, SNAPSHOT: 2, MARK: 1, NODE_ID: 1}
FIXED_NAMES = {MARK_NAME: MARK, SNAPSHOT_NAME: SNAPSHOT, ID_FILE_NAME: NODE_ID}
# Smaller than a real block of a file system, because the files are small too.
ZEROED_BYTES = (64, 512)


@dataclass
class Damage:
    """A fault that was applied. `name` is the file, if it affects only one."""

    fault: str
    file_kind: str
    name: str = ""
    detail: str = ""
    # Whether the disk has lost data that it had stored, or cannot return it.
    loses_data: bool = True
    # The records of the damaged journal blocks, or None if more than those blocks may be lost.
    records: bytes | None = None
    # The incarnation of the node during or after which the fault occurred.
    life: int = 0

    def loses_id(self):
        return self.fault == "erasure" or (self.fault, self.name) == ("deletion", ID_FILE_NAME)

    def __str__(self):
        where = f" ({', '.join(each for each in (self.name, self.detail) if each)})"
        return f"{self.fault} in {self.file_kind}" + (where if where != " ()" else "")


def line_of(name):
    """Return the id of the line that a segment belongs to."""
    return int(name.removeprefix(f"{SEGMENTS_DIRECTORY}/").rpartition("-")[0])


class Damager:
    """Applies faults to the disk of one node."""

    def __init__(self, node, stream_ids):
        self.disk, self.random, self.stream_ids = node.disk, node.cluster.random, stream_ids
        # Earlier states of the directory, with their times.
        self.snapshots = []
        # If not empty, the only files that the next faults may damage.
        self.targets = []
        self._cluster, self._edited = node.cluster, set()

    def take_snapshot(self):
        self.snapshots.append((self._cluster.now, self.disk.snapshot()))

    def kind_of(self, name):
        """Return the kind of a file, or None for a temporary or quarantined file."""
        if name.endswith(SEGMENT_SUFFIX):
            return STREAM_SEGMENT if line_of(name) in self.stream_ids else SEGMENT
        return JOURNAL if journal_number(name) is not None else FIXED_NAMES.get(name)

    def _choose_kind(self, among=WEIGHTS):
        present = {self.kind_of(name) for name in self.disk.names() if self._used_bytes(name)}
        kinds = [kind for kind in among if kind in present] or [JOURNAL]
        return self.random.choices(kinds, [WEIGHTS[kind] for kind in kinds])[0]

    def _choose_file(self):
        """Return the kind and the name of a file. The name is None if the directory is empty."""
        if targets := [name for name in self.targets if name in self.disk.names()]:
            name = self.random.choice(targets)
            return self.kind_of(name), name
        kind = self._choose_kind()
        names = [name for name in self.disk.names() if self.kind_of(name) == kind]
        return kind, self.random.choice([n for n in names if self._used_bytes(n)] or [None])

    def _used_bytes(self, name):
        """Return the size of a file without its padding."""
        return len(self.disk.content(name).rstrip(b"\0"))

    def _edit(self, fault, edit):
        """Call `edit` with the contents of a random file, and an offset in it."""
        kind, name = self._choose_file()
        if name is None:
            return Damage(fault, kind, detail="there is no such file")
        before, size = self.disk.content(name), self._used_bytes(name)
        data = bytearray(before)
        offset = edit(data, self.random.randrange(size))
        self.disk.change(name, data)
        damage = Damage(fault, kind, name, f"at {offset} of {size}")
        if kind == JOURNAL and len(data) == len(before) and offset >= FILE_HEADER_BYTES:
            damage.records = self._changed_records(name, before, data)
        self._edited.add(name)
        return damage

    def _changed_records(self, name, before, after):
        """Return the original records of the blocks that an edit changed.

        Return None if the file had already been edited.
        """
        if name in self._edited:
            return None
        blocks = [(at, end) for at, _, end in blocks_of(before) if before[at:end] != after[at:end]]
        return b"".join(self.disk.keys.plaintext(name, before[at:end]) for at, end in blocks)

    # Damaged files.

    def flipped_bit(self):
        def flip(data, offset):
            data[offset] ^= 1 << self.random.randrange(8)
            return offset

        return self._edit("flipped bit", flip)

    def zeroed_block(self):
        def zero(data, offset):
            size = self.random.choice(ZEROED_BYTES)
            offset -= offset % size
            data[offset : offset + size] = bytes(len(data[offset : offset + size]))
            return offset

        return self._edit("zeroed block", zero)

    def truncation(self):
        def cut(data, offset):
            boundaries = [at for at, _, _ in blocks_of(bytes(data))] or [FILE_HEADER_BYTES]
            offset = self.random.choice((offset, offset, 0, self.random.choice(boundaries)))
            del data[offset:]
            return offset

        return self._edit("truncation", cut)

    def deletion(self):
        kind, name = self._choose_file()
        if name is None:
            return Damage("deletion", kind, detail="there is no such file")
        self.disk.remove(name)
        return Damage("deletion", kind, name)

    # I/O errors.

    def _fail(self, fault, operation, among):
        kind, is_once = self._choose_kind(among), self.random.random() < 0.5
        self.disk.error = IoError(
            operation, lambda name: self.kind_of(name) == kind, is_once=is_once
        )
        detail = "once" if is_once else "until the next restart"
        return Damage(fault, kind, detail=detail, loses_data=operation == READ)

    def read_error(self):
        return self._fail("read error", READ, WEIGHTS)

    def bad_sector(self):
        """Make a segment unreadable for as long as it exists, also after a restart."""
        segments = [name for name in self.disk.names() if name.endswith(SEGMENT_SUFFIX)]
        if not segments:
            return Damage("bad sector", SEGMENT, detail="there is no such file", loses_data=False)
        name = self.random.choice(segments)
        self.disk.make_unreadable(name)
        return Damage("bad sector", self.kind_of(name), name)

    def write_error(self):
        return self._fail("write error", WRITE, [kind for kind in WEIGHTS if kind != NODE_ID])

    def sync_error(self):
        return self._fail("sync error", SYNC, [kind for kind in WEIGHTS if kind != NODE_ID])

    # Lost writes, which leave no invalid checksum.

    def lost_tail(self):
        """Remove the last blocks of the journal, and update the mark file to match."""
        names = [name for name in self.disk.names() if self.kind_of(name) == JOURNAL]
        blocks = blocks_of(self.disk.content(names[-1])) if names else []
        if not blocks:
            return Damage("lost tail", JOURNAL, detail="the last file has no blocks")
        count = min(len(blocks), self.random.choice((1, 3, 10, len(blocks))))
        self.disk.change(names[-1], self.disk.content(names[-1])[: blocks[-count][0]])
        if MARK_NAME in self.disk.names() and (mark := read_mark(self.disk.content(MARK_NAME))):
            mark.sequence = max(0, mark.sequence - count)
            self.disk.change(MARK_NAME, mark.encode())
        return Damage("lost tail", JOURNAL, names[-1], f"{count} of {len(blocks)} blocks")

    def lying_syncs(self):
        """Make fsync succeed without persisting anything, until the next power failure."""
        self.disk.lies = True
        return Damage("lying syncs", DIRECTORY)

    def reversion(self):
        taken_at, snapshot = self.random.choice(self.snapshots)
        if not snapshot:
            return self.erasure()
        self.disk.revert(snapshot)
        return Damage("reversion", DIRECTORY, detail=f"to its state at {taken_at:.2f}")

    def erasure(self):
        self.disk.erase()
        # Going back to an id that the cluster has replaced is a restore from a backup.
        self.snapshots = [(self._cluster.now, {})]
        return Damage("erasure", DIRECTORY)


DAMAGED_FILES = (Damager.flipped_bit, Damager.zeroed_block, Damager.truncation, Damager.deletion)
WRITE_ERRORS = (Damager.write_error, Damager.sync_error)
IO_ERRORS = (Damager.read_error, Damager.bad_sector, *WRITE_ERRORS)
LOST_WRITES = (Damager.lost_tail, Damager.lying_syncs, Damager.reversion, Damager.erasure)
# The faults that can only happen to a stopped node.
NEED_A_STOP = (Damager.lost_tail, Damager.reversion)
