"""Test messages, and a journal on a fake disk, for the store's tests."""

import anyio
import pytest

from amqbroker.errors import DiskFullError
from amqbroker.message import Entry, Message
from amqbroker.store.directory import JournalFiles, open_directory
from amqbroker.store.io.writer import JournalWriter
from amqbroker.store.journal.journal import JOURNAL_FILE_BYTES, Batch, Journal
from amqbroker.store.recovery.replay import Recovered
from tests.support.store.fake_disk import FakeDisk, leave_room

SEED = b"\x01\x02\x03\x04\x05\x06\x07\x08"


def make_message(body: bytes = b"body") -> Message:
    """Return a persistent message for the default exchange with routing key "key"."""
    return Message(1, b"\x00\x03key", 0, b"header", body, True)


def bodies(recovered: Recovered) -> dict[int, list[bytes]]:
    """Return the recovered message bodies, by queue id."""
    return {
        queue_id: [entry.message.body for entry in entries]
        for queue_id, entries in recovered.messages.items()
    }


def take(journal: Journal) -> Batch:
    """Take the next batch, asserting that there is one."""
    batch = journal.take_batch()
    assert batch is not None
    return batch


def commit(journal: Journal, files: JournalFiles) -> Batch | None:
    """Write all pending changes, as the I/O layer would."""
    batch = journal.take_batch()
    if batch is not None:
        files.write(batch)
        journal.synced(batch.position)
    return batch


async def write(writer: JournalWriter, batch: Batch) -> None:
    """Write a batch and wait for it to complete, raising any write error."""
    done = anyio.Event()
    errors: list[Exception | None] = []

    def end(error: Exception | None) -> None:
        errors.append(error)
        done.set()

    writer.write(batch, end)
    await done.wait()
    if errors[0] is not None:
        raise errors[0]


class Store:
    """An open data directory on a fake disk, with queues that assign their own indexes."""

    def __init__(
        self,
        disk: FakeDisk,
        file_bytes_max: int = JOURNAL_FILE_BYTES,
        queue_ids: tuple[int, ...] = (1, 2, 3),
    ) -> None:
        self.disk = disk
        self.recovered, self.journal, self.files = open_directory(
            disk, SEED, file_bytes_max, disk.keys.keyring()
        )
        self.logs = {queue_id: self.journal.open_queue(queue_id) for queue_id in queue_ids}

    def publish(self, body: bytes, *queue_ids: int) -> list[Entry]:
        """Append a message to the given queues and return its entries."""
        message = make_message(body)
        entries = []
        for queue_id in queue_ids:
            log = self.logs[queue_id]
            entry = Entry(message, queue_id, log.next_index)
            log.append(entry)
            entries.append(entry)
        return entries

    def settle(self, *entries: Entry) -> None:
        for entry in entries:
            self.logs[entry.queue_id].settle(entry)

    def commit(self) -> Batch | None:
        """Write all pending changes."""
        return commit(self.journal, self.files)


def refuse(store: Store, room: int = 0) -> None:
    """Make the next batch fail because the disk is full."""
    leave_room(store.disk, room)
    with pytest.raises(DiskFullError):
        store.files.write(take(store.journal))
    store.journal.on_disk_full("no room")
