"""A random workload on the store, and a record of what must survive a crash."""

from amqbroker.message import IN_SEGMENT, Entry
from amqbroker.store.recovery.inspect import stored_messages
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store
from tests.support.store.segments import SegmentStore


class Run:
    """A workload of publishes, page-outs, acks, definitions and restarts.

    It records which changes are durable.
    """

    def __init__(self, disk: FakeDisk) -> None:
        self.disk = disk
        self.confirmed: dict[bytes, int] = {}  # body: queue
        self.tried: set[bytes] = set()
        self.settled: set[bytes] = set()  # settled, but possibly still on disk
        self.forgotten: set[bytes] = set()  # settled durably
        self.definitions: list[dict[bytes, bytes]] = [{}]  # any of these may be recovered

    def all(self) -> None:
        """Run the whole workload."""
        for start in range(3):
            store = SegmentStore(self.disk, file_bytes_max=250)
            waiting: list[Entry] = [
                entry for queue in (1, 2, 3) for entry in store.recovered.messages.get(queue, [])
            ]
            waiting += store.read_all()
            for step in range(6):
                waiting = self.step(store, waiting, b"%d.%d" % (start, step))
                if (start, step) == (1, 2):
                    self.disk.keys.rotate(store.journal)
            if start == 1:
                store.journal.stop(waiting)
                store.commit()
            store.files.close()
            self.disk.keys.rotate()

    def step(self, store: SegmentStore, waiting: list[Entry], name: bytes) -> list[Entry]:
        """Commit one batch of changes, and return the entries that are still unsettled.

        The batch has a definition, new messages, a message that is settled at once, and some acks.
        """
        store.journal.define(b"last", name)
        self.definitions.append({b"last": name})
        body = b"body " + name + bytes(40)
        self.tried |= {body, body + b"3"}
        entries = store.publish(body, 1, 2) + store.publish(body + b"3", 3)
        store.settle(*store.publish(b"never written", 1))
        gone, waiting = waiting[:2], waiting[2:] + entries
        self.settled |= {self.key(entry) for entry in gone}
        store.settle(*gone)
        store.commit()
        self.definitions = [{b"last": name}]
        self.forgotten |= {self.key(entry) for entry in gone}
        for entry in entries:
            self.confirmed[self.key(entry)] = entry.queue_id
        return self.move(store, waiting)

    @staticmethod
    def move(store: SegmentStore, waiting: list[Entry]) -> list[Entry]:
        """Page out queue 1's journaled messages, and read them back."""
        moved = [each for each in waiting if each.queue_id == 1 and each.file != IN_SEGMENT]
        if len(moved) < 2:
            return waiting
        store.move(moved)
        store.commit()
        return [each for each in waiting if each not in moved] + store.read_all()

    @staticmethod
    def key(entry: Entry) -> bytes:
        """Return a key that identifies a message within its queue."""
        return b"%d:" % entry.queue_id + entry.message.body

    def check(self) -> None:
        """Recover the directory, and compare it with the model."""
        recovered = Store(self.disk).recovered
        assert recovered.problems == []
        assert recovered.definitions in self.definitions
        found: list[bytes] = []
        for queue_id in (1, 2, 3):
            stored = stored_messages(self.disk, recovered, queue_id)
            texts = [each.message.body for each in stored]
            assert set(texts) <= self.tried
            assert texts == sorted(texts), queue_id
            found += [b"%d:" % queue_id + text for text in texts]
        assert len(found) == len(set(found))
        assert set(self.confirmed) - self.settled <= set(found)
        assert not set(found) & self.forgotten
