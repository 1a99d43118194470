"""Rebuilding the SEGMENT records that a damaged journal has lost."""

import os
import re
from random import Random

import pytest
from pamqp.commands import Queue

from amqbroker.store.format.records import journal_name, journal_number
from tests.support.disk_nodes import PowerCutNode
from tests.support.messages import PERSISTENT
from tests.support.store.fake_disk import FakeDisk, contents
from tests.support.store.keys import blocks_of, flipped
from tests.support.store.segments import WRITER, SegmentStore, bodies_of, damage

# For a long run, set AMQBROKER_LOST_BLOCKS=10000.
RUNS = int(os.environ.get("AMQBROKER_LOST_BLOCKS", "5"))


def stored(*batches):
    """Return a store that has written each batch directly to one segment, with one block each."""
    store = SegmentStore(FakeDisk())
    store.disk.keys.skips_damage = True
    store.journal.segments.messages_max = 100
    for numbers in batches:
        store.move(store.put(*numbers))
        store.commit()
    return store


def without_block(store, block):
    store.commit()
    data = store.disk.content(journal_name(1))
    store.disk.put(journal_name(1), flipped(data, blocks_of(data)[block][1]))
    return SegmentStore(store.disk)


@pytest.mark.parametrize("batches", [[[1, 2, 3]], [[1], [2, 3]]])
def test_a_lost_record_costs_neither_messages_nor_later_acknowledgements(batches):
    store = stored(*batches)
    store.settle(store.read_all()[1])
    again = without_block(store, len(batches) - 1)
    assert (bodies_of(again.read_all()), again.log.next_index) == ([1, 3], 3)


def test_an_acknowledgement_before_the_first_surviving_record_is_applied():
    store = stored([1, 2])
    store.settle(store.read_all()[0])
    store.commit()
    store.move(store.put(3))
    assert bodies_of(without_block(store, 0).read_all()) == [2, 3]


def test_the_purged_end_of_a_segment_stays_purged():
    store = stored([1])
    store.read_all()
    store.move(store.put(2))
    store.commit()
    store.backlog.drop_unread()
    assert bodies_of(without_block(store, 0).read_all()) == [1]


@pytest.mark.parametrize("original", ["in use", "truncated", "deleted"])
def test_a_copy_replaces_a_segment_only_if_the_original_is_gone(original):
    store = stored([1, 2])
    store.backlog.write_copy(WRITER, store.read_all())
    store.put(3)
    store.commit()
    if original == "truncated":
        store.disk.truncate("queues/1-1.seg", 40)
    elif original == "deleted":
        store.disk.delete("queues/1-1.seg")
    assert bodies_of(without_block(store, 1).read_all()) == [1, 2]


def test_damage_in_a_rebuilt_segment_counts_as_a_loss():
    store = stored([1], [2], [3])
    damage(store, 1, blocks_of(store.disk.content("queues/1-1.seg"))[1][1])
    again = without_block(store, 2)
    assert (bodies_of(again.read_all()), again.lost) == ([1, 3], 1)


def random_traffic(node, random):
    ch, tags = node.channel(), []
    ch.declare_queue("q", durable=True)
    for step in range(30):
        action = random.choice(["publish"] * 7 + ["get"] * 6 + ["ack", "nack"] * 3 + ["purge"])
        if action == "publish":
            with ch.peer.one_write():
                for number in range(10 * step, 10 * step + random.randint(1, 5)):
                    properties = PERSISTENT if random.random() < 0.8 else None
                    ch.publish(b"<%03d>" % number, key="q", properties=properties)
        elif action == "get":
            tags += [each.tag for each in (ch.get("q"), ch.get("q")) if each is not None]
        elif action == "purge":
            ch.call(Queue.Purge(queue="q"), Queue.PurgeOk)
        elif tags:
            getattr(ch, action)(tags.pop(random.randrange(len(tags))))
        node.advance(0.1)


def restart_from(node, files):
    """Return the messages that the node delivers after a start from these files."""
    node.folder.disk = FakeDisk()
    node.folder.disk.keys.skips_damage = node.folder.may_be_damaged = True
    for name, data in files.items():
        node.folder.disk.put(name, data)
    node.restart(clean=False)
    return node.channel().get_bodies("q")


@pytest.mark.parametrize("seed", range(RUNS))
def test_after_random_traffic_a_lost_block_costs_only_its_own_messages(seed):
    random = Random(seed)
    node = PowerCutNode(random)
    random_traffic(node, random)
    files = contents(node.folder.disk)
    intact = set(restart_from(node, files))
    for name in filter(journal_number, files):
        for at, start, end in blocks_of(files[name]):
            found = restart_from(node, files | {name: flipped(files[name], start)})
            records = node.folder.disk.keys.plaintext(name, files[name][at:end])
            assert intact - set(found) <= set(re.findall(rb"<\d+>", records)), (name, at)
            assert found == sorted(set(found)), (name, at)
