"""Publish numbers, which let every replica detect a resent publish."""

from random import Random

import pytest

from amqbroker.cluster.replication.publish_numbers import PublishNumbers
from amqbroker.message import Entry
from tests.support.store.journal import make_message
from tests.support.transports import MemoryDisk

QUEUE, SOURCE = 1, 7
OWN_SOURCE = 99


def restart(disk, numbers):
    """Write all pending records, and recover the publish numbers from the disk."""
    numbers.flush()
    # Numbers are only written together with messages or definitions.
    numbers._journal.define(b"key", b"value")
    batch = numbers._journal.take_batch()
    # The next batch does not write them again.
    assert numbers._journal.numbers.latest_numbers == {}
    disk.write(batch)
    journal, recovered = disk.open()
    return PublishNumbers(journal, recovered.numbers, OWN_SOURCE)


def replica_with_publish_5(disk):
    """Store a message with publish number 5, restart, and return the recovered publish numbers.

    The stored message prevents the deletion of its journal file.
    """
    journal = disk.open()[0]
    journal.open_queue(QUEUE).append(Entry(make_message(), QUEUE, 0))
    numbers = PublishNumbers(journal, {}, OWN_SOURCE)
    numbers.record(QUEUE, SOURCE, 5)
    numbers = restart(disk, restart(disk, numbers))
    assert numbers.has_received(QUEUE, SOURCE, 5)
    return numbers


def test_a_dropped_publish_number_stays_forgotten_after_a_restart():
    disk = MemoryDisk()
    numbers = replica_with_publish_5(disk)
    numbers.replace(QUEUE, {}, is_complete=False)
    numbers = restart(disk, numbers)
    assert not numbers.has_received(QUEUE, SOURCE, 5)


def test_publish_numbers_are_tracked_per_queue_and_source():
    random = Random(1)
    numbers = PublishNumbers(MemoryDisk().open()[0], {}, OWN_SOURCE)
    last = {}
    for number in range(1, 300):
        place = (random.randrange(3), random.randrange(3))
        assert not numbers.has_received(*place, number)
        numbers.record(*place, number)
        last[place] = number
        if random.random() < 0.1:
            numbers.flush()
        place = random.choice(list(last))
        assert numbers.has_received(*place, last[place])
        assert not numbers.has_received(*place, last[place] + 1)


def test_a_mirror_that_is_catching_up_ignores_the_publish_numbers_of_live_messages():
    numbers = PublishNumbers(MemoryDisk().open()[0], {}, OWN_SOURCE)
    numbers.begin_catch_up(QUEUE)
    numbers.record_replicated(QUEUE, SOURCE, 9, is_catch_up=False)
    numbers.record_replicated(QUEUE, SOURCE, 5, is_catch_up=True)
    assert [number for number in range(10) if numbers.has_received(QUEUE, SOURCE, number)] == [0, 5]
    numbers.replace(QUEUE, {SOURCE: 9}, is_complete=True)
    numbers.record_replicated(QUEUE, SOURCE, 10, is_catch_up=False)
    assert numbers.has_received(QUEUE, SOURCE, 10)


@pytest.mark.parametrize("leaders_numbers", [{}, {SOURCE: 4}])
@pytest.mark.parametrize("refusals", [1, 2])
def test_a_dropped_publish_number_is_erased_even_when_the_disk_is_full(leaders_numbers, refusals):
    """A full disk still records the removal of a message, so it must also erase its number.

    Otherwise, if this node restarted and became the leader, it would discard the resent publish as
    a duplicate.
    """
    disk = MemoryDisk()
    numbers = replica_with_publish_5(disk)
    journal = numbers._journal
    numbers.replace(QUEUE, leaders_numbers, is_complete=bool(leaders_numbers))
    journal.define(b"key", b"other value")
    for _ in range(refusals):
        journal.take_batch()
        journal.on_disk_full("No space left on device")
        journal.retry(tries_all=False)
    disk.write(journal.take_batch())
    journal, recovered = disk.open()
    assert not PublishNumbers(journal, recovered.numbers, OWN_SOURCE).has_received(QUEUE, SOURCE, 5)


def test_replacing_a_queues_publish_numbers_twice_in_one_batch_survives_a_restart():
    disk = MemoryDisk()
    numbers = replica_with_publish_5(disk)
    numbers.replace(QUEUE, {}, is_complete=False)
    numbers.replace(QUEUE, {}, is_complete=True)
    assert not restart(disk, numbers).has_received(QUEUE, SOURCE, 5)


def test_a_node_does_not_journal_its_own_publish_numbers():
    journal = MemoryDisk().open()[0]
    numbers = PublishNumbers(journal, {}, SOURCE)
    numbers.record(QUEUE, SOURCE, 5)
    assert numbers.last_numbers_of(QUEUE) == {SOURCE: 5}
    assert journal.numbers.latest_numbers == {}
