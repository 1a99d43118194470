"""In-memory nodes that run the real storage code on a `FakeDisk`."""

from random import Random

from amqbroker.queues.paging.memory import EAGER_SPILL_BYTES, FileRead
from amqbroker.store.directory import JournalFiles, guard_against_lost_sectors, open_directory
from amqbroker.store.journal.compaction import SPARSE_DIVISOR
from amqbroker.store.journal.journal import Batch, Journal
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.recovery.replay import Recovered
from tests.support.node import MemoryNode, core
from tests.support.store.fake_disk import SECTOR_BYTES, FakeDisk
from tests.support.store.journal import SEED


class FolderDisk:
    """Adapts a `FakeDisk` to the interface of `MemoryDisk`."""

    def __init__(self, journal_bytes: int, is_encrypted: bool = False) -> None:
        self.disk = FakeDisk(is_encrypted=is_encrypted)
        self.holding = PinnedDisk(self.disk)
        # The memory file system. It survives a power cut here, so that horizons meet torn writes.
        self.memory = FakeDisk()
        self.may_be_damaged = False
        self.sector_bytes = SECTOR_BYTES
        self._journal_bytes = journal_bytes
        self._files: JournalFiles | None = None

    def open(self) -> tuple[Journal, Recovered]:
        """Recover from the disk's contents."""
        self.holding = PinnedDisk(self.disk)
        recovered, journal, self._files = open_directory(
            self.holding,
            SEED,
            self._journal_bytes,
            self.disk.keys.keyring(),
            seal_copy=(self.memory, "seal"),
        )
        self.recovered = recovered
        guard_against_lost_sectors(self.holding, recovered, journal, False, self.sector_bytes)
        assert self.may_be_damaged or recovered.problems == []
        return journal, recovered

    def write(self, batch: Batch) -> None:
        """Write a batch."""
        assert self._files is not None
        self._files.write(batch)

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        """Read part of a segment."""
        return self.disk.read_at(name, offset, length)


class PowerCutNode(MemoryNode):
    """A node on a fake disk, with a random journal file size and random memory limits."""

    def __init__(
        self,
        random: Random,
        journal_bytes: tuple[int, ...] = (600, 2_000, 20_000),
        *,
        is_encrypted: bool = False,
    ) -> None:
        self._draws = random
        self.folder = FolderDisk(random.choice(journal_bytes), is_encrypted)
        super().__init__()

    def __del__(self) -> None:
        # The garbage collector cannot see queue entries, so a long run would otherwise leak memory.
        self.node.release()

    def _start(self) -> None:
        self._disk = self.folder
        super()._start()
        self.node.start_verification()
        core(self.node).journal.compaction_policy.sparse_divisor = self._draws.choice(
            [1, SPARSE_DIVISOR]
        )
        memory = core(self.node).memory
        memory.bytes_max = self._draws.choice([0, 0, 3_000, 20_000])
        memory.read_bytes = self._draws.choice([1, 300])
        memory.outbox.messages_max = self._draws.choice([2, 5, 40])
        memory.eager_spill_bytes = self._draws.choice([0, 1_000, EAGER_SPILL_BYTES])
        memory.head_eviction_min_bytes = 1
        memory.segment_messages_min = self._draws.choice([1, 2, 4])
        memory.packed_group_min = min(memory.segment_messages_min, 2)
        memory.unacked_scan_max, memory.requeued_batch_bytes = 5, 1_500

    def _read(self, request: FileRead) -> None:
        """Read from the disk. A disk error propagates, because it stands for a power failure."""
        data = self.folder.read_at(request.name, request.offset, request.length)
        self.node.messages_read(request, data, "", self.now)

    def cut_power(self) -> None:
        """Discard a random part of the unsynced data, and restart."""
        assert core(self.node).context.damage.found_count == 0
        draws = self._draws
        self.folder.disk.crash(
            kept_bytes=draws.choice([0, 7, 100, 1 << 20]),
            # Directory changes persist in order, so a random prefix of them survives.
            kept_changes=(1 << draws.randint(0, 12)) - 1,
            zeros=draws.choice([0, 30]),
            overwrites=draws.choice([0, 1, 5, 0b110, ~0]),
        )
        self.restart(clean=False)


class SmallDiskNode(MemoryNode):
    """A node on a fake disk whose free space a test can limit."""

    def __init__(self) -> None:
        self.folder = FolderDisk(64 * 1024)
        super().__init__()

    def _start(self) -> None:
        self._disk = self.folder
        super()._start()

    def leave_room(self, size: int) -> None:
        """Leave `size` bytes free on the disk."""
        leave_room(self.folder, size)


def leave_room(folder: FolderDisk, size: int) -> None:
    """Leave `size` bytes free on the disk."""
    folder.disk.capacity_bytes += size - folder.disk.free_bytes()
