"""The ready list, checked against a plain sorted list."""

import random

import pytest

from amqbroker.message import ENTRY_OVERHEAD_BYTES
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.ready import COMPACT_MIN, ReadyList
from amqbroker.queues.sorted_entries import CHUNK_MAX
from tests.support.factories import make_entry, make_queue

STEPS = (
    *("append", "append", "take", "take", "take", "back", "back one", "pick"),
    *("write", "read", "give back", "unload", "all"),
)


def _index(entry: QueueEntry) -> int:
    return entry.index


class ReadyListModel:
    """A `ReadyList` and its reference model: a sorted list, part of which is paged out."""

    def __init__(self) -> None:
        self.ready = ReadyList()
        self.model: list[QueueEntry] = []
        self.out: list[QueueEntry] = []
        self.disk: list[QueueEntry] = []
        self.queue = make_queue()

    def append(self, count: int) -> None:
        """Append `count` new messages."""
        for _ in range(count):
            entry = make_entry(self.queue, self.queue.line.next_index)
            self.queue.line.next_index += 1
            self.ready.append(entry)
            self.model.append(entry)

    def take(self, count: int) -> None:
        """Take entries in index order, paging them in when necessary."""
        for _ in range(min(count, len(self.model))):
            if not self.ready.is_loaded():
                assert self.disk[0] is self.model[0]
                self.read(3)
            entry = self.ready.take()
            assert entry is self.model.pop(0)
            self.out.append(entry)

    def put_back(self, count: int, order: random.Random) -> None:
        """Requeue some of the taken entries, in random order."""
        order.shuffle(self.out)
        back, self.out = self.out[:count], self.out[count:]
        self.ready.put_back(back)
        self.model = sorted(self.model + back, key=_index)

    def pick(self, order: random.Random) -> None:
        """Take a random entry by index. A missing or paged-out entry is not found."""
        index = order.randrange(self.queue.line.next_index + 1)
        if self.model and order.random() < 0.7:
            index = self.model[order.randrange(min(3, len(self.model)))].index
        wanted = [entry for entry in self.model if entry.index == index]
        found = self.ready.take_by_index(index)
        if found is None:
            assert not wanted or (self.ready.is_paged and index >= self.ready.first_disk_index)
            return
        assert [found] == wanted
        self.model.remove(found)
        self.out.append(found)

    def write(self, keep: int, order: random.Random) -> None:
        """Page out some or all of the tail, oldest first."""
        if self.ready.tail_count() > keep:
            cut = self.ready.cut_tail(keep, 1 << 40, 1 << 40, order.choice((1, 5, 1 << 40)))
            self.disk += [entry for entry in cut if isinstance(entry, QueueEntry)]
            self.ready.first_disk_index = self.disk[0].index

    def read(self, count: int) -> None:
        """Page in the next `count` entries."""
        read, self.disk = self.disk[:count], self.disk[count:]
        if read:
            cost = sum(entry.message.cost for entry in read)
            size = sum(len(entry.message.body) for entry in read)
            following = self.disk[0].index if self.disk else read[-1].index + 1
            self.ready.load([*read], cost, size, 0, following)

    def take_all(self) -> None:
        """Remove every entry, as a purge does."""
        assert self.ready.take_all() == self.in_memory()
        self.model = []
        self.disk = []

    def in_memory(self) -> list[QueueEntry]:
        """Return the entries that are not paged out, in order."""
        on_disk = {entry.index for entry in self.disk}
        return [entry for entry in self.model if entry.index not in on_disk]

    def give_back(self, order: random.Random) -> None:
        """Evict most of the read-ahead and requeued entries."""
        cut = self.ready.cut_head(order.choice([0, 500, 1 << 30]))
        taken = [entry for entry in cut if isinstance(entry, QueueEntry)]
        stay = [entry for entry in taken if order.random() < 0.3]
        self.disk = sorted([*self.disk, *[e for e in taken if e not in stay]], key=_index)
        self.ready.restore_head_entries([*stay], self.disk[0].index if self.disk else 0)

    def unload(self, count: int) -> None:
        """Requeue taken entries that were evicted, without paging them in."""
        back, self.out = self.out[:count], self.out[count:]
        if back:
            self.disk = sorted(self.disk + back, key=_index)
            self.model = sorted(self.model + back, key=_index)
            last = max(entry.index for entry in back)
            self.ready.add_paged_out(len(back), self.disk[0].index, last)

    def step(self, action: str, count: int, order: random.Random) -> None:
        """Perform one action on about `count` messages."""
        if action == "append":
            self.append(count)
        elif action == "take":
            self.take(count)
        elif action == "back":
            self.put_back(count, order)
        elif action == "back one":
            self.put_back(1, order)
        elif action == "pick":
            self.pick(order)
        elif action == "write":
            self.write(order.randrange(count), order)
        elif action == "read":
            self.read(count)
        elif action == "give back":
            self.give_back(order)
        elif action == "unload":
            self.unload(count)
        else:
            self.take_all()

    def check(self) -> None:
        """Assert that the list matches the model, and that its empty slots are bounded."""
        loaded = self.in_memory()
        assert (self.ready.count, self.ready.on_disk_count) == (len(self.model), len(self.disk))
        assert self.ready.is_paged or not self.disk
        assert self.ready.entries() == loaded
        assert self.ready.first(3)[:3] == loaded[:3]
        assert self.ready.body_bytes == sum(len(entry.message.body) for entry in loaded)
        cost = sum(entry.message.cost + ENTRY_OVERHEAD_BYTES for entry in loaded)
        assert self.ready.tail_cost() + self.ready.head_memory_bytes() == cost
        empty = sum(entry is None for entry in self.ready._entries)
        assert empty <= max(COMPACT_MIN, len(self.ready._entries) // 2)


@pytest.mark.parametrize("seed", range(8))
def test_the_ready_list_matches_a_sorted_list(seed: int) -> None:
    order = random.Random(seed)
    for _ in range(25):
        model = ReadyListModel()
        for _ in range(30):
            action = order.choice(STEPS)
            count = order.randint(400, 1500) if order.random() < 0.02 else order.randint(1, 6)
            model.step(action, count, order)
            model.check()


def test_a_taken_entry_is_no_longer_referenced_by_the_list() -> None:
    """The entry's memory is freed at once, although the list is compacted only later."""
    ready, queue = ReadyList(), make_queue()
    for index in range(10):
        ready.append(make_entry(queue, index))
    taken = [ready.take() for _ in range(9)]
    assert not any(entry in taken for entry in ready._entries)


def test_put_back_of_an_empty_list_changes_nothing() -> None:
    ready, queue = ReadyList(), make_queue()
    ready.append(make_entry(queue, 1))
    ready.put_back([])
    assert [entry.index for entry in ready.entries()] == [1]


def test_a_requeued_entry_can_be_taken_by_index() -> None:
    ready, queue = ReadyList(), make_queue()
    for index in range(3):
        ready.append(make_entry(queue, index))
    taken = ready.take()
    ready.put_back([taken])
    assert ready.take_by_index(0) is taken
    assert ready.take_by_index(0) is None
    assert [entry.index for entry in ready.entries()] == [1, 2]


def test_boundary_indexes_lists_requeued_entries_and_the_first_of_the_tail() -> None:
    """These entries stay in memory, so no new segment may span their indexes."""
    ready, queue = ReadyList(), make_queue()
    for index in range(4):
        ready.append(make_entry(queue, index))
    taken = [ready.take() for _ in range(2)]
    ready.put_back(taken[:1])
    assert ready.boundary_indexes(0, 1) == [0, 2]
    ready.put_back(taken[1:])
    assert sorted(ready.boundary_indexes(0, 1)) == [0, 1, 2]
    assert (ready.boundary_indexes(0, 0), ready.boundary_indexes(1, 1)) == ([0, 2], [1, 2])


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_a_requeue_in_many_batches_restores_the_order(is_shuffled: bool) -> None:
    queue, ready = make_queue(), ReadyList()
    entries = [make_entry(queue, index) for index in range(1000)]
    returned = random.Random(1).sample(entries, 1000) if is_shuffled else entries
    for start in range(0, 1000, 100):
        ready.put_back(returned[start : start + 100])
        assert ready.head().index == min(map(_index, returned[: start + 100]))
    assert [ready.take() for _ in entries] == entries


def test_a_requeue_in_random_order_moves_only_a_chunk_of_entries():
    queue, ready = make_queue(), ReadyList()
    entries = [make_entry(queue, index) for index in range(10 * CHUNK_MAX)]
    for entry in random.Random(1).sample(entries, len(entries)):
        ready.put_back([entry])
    assert max(map(len, ready._requeued.chunks())) <= CHUNK_MAX
    assert [ready.take() for _ in entries] == entries
