"""Packed entries behave like the objects that they replace."""

from random import Random

import pytest

from amqbroker.management.queue_settings import change_queue
from amqbroker.message import IN_SEGMENT, VOLATILE, WRITTEN
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.packed_entries import PAGE_INDEXES, PackedEntries
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.waiting.groups import MessageGroups, blocked_groups
from tests.queues.waiting.groups import GROUPS, bodies, declare, publish
from tests.queues.waiting.retries import consumer
from tests.support.budgets import SHARE
from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.paging import without_memory
from tests.support.cluster.replicas import declared
from tests.support.factories import make_queue
from tests.support.queues.paging import count_reads, press

FIELDS = ("index", "state", "file", "redelivered", "expires_at", "delivery_tag", "message")


def described(*entries):
    return [[getattr(each, name) for name in FIELDS] for each in entries if each is not None]


def random_entry(random, line, index):
    entry = QueueEntry(line.memory.placeholder(random.randrange(9)), line, index)
    entry.file, entry.state = IN_SEGMENT, random.choice([VOLATILE, WRITTEN])
    entry.redelivered, entry.deliveries = random.random() < 0.3, random.choice([0, 0, 1])
    entry.expires_at, entry.delivery_tag = random.randrange(5), random.randrange(3)
    return entry


@pytest.mark.parametrize("seed", range(3))
def test_all_lookups_agree_with_a_plain_list(seed):
    random, line = Random(seed), make_queue().line
    plain, packed = SortedEntries(), PackedEntries(line)
    for _ in range(200):
        index = (seed << 40) + random.randint(1, 3) * PAGE_INDEXES + random.randint(-4, 4)
        if entry := plain.find(line.id, index):
            plain.remove(entry)
            packed.remove(packed.find(line.id, index))
        else:
            plain.add(entry := random_entry(random, line, index))
            packed.add(entry)
            assert packed.pack(entry) == (entry.deliveries == 0)
        assert described(*packed.entries()) == described(*plain.entries())
        span = (line.id, index - 2, index + PAGE_INDEXES, 5)
        assert described(*packed.between(*span)) == described(*plain.between(*span))
        for place in ((line.id + 1, index), (line.id, index), (line.id - 1, 0)):
            assert described(packed.first_from(*place)) == described(plain.first_from(*place))
        rows = [each for each in plain.entries() if each.deliveries == 0]
        indexes = [at for first, last in packed.packed_ranges() for at in range(first, last + 1)]
        assert indexes == [each.index for each in rows]
        marked = [each for each in rows if each.redelivered]
        assert sorted(described(*packed.packed_redelivered())) == described(*marked)
        expiring = sorted((e for e in rows if e.expires_at), key=lambda e: e.expires_at)
        assert described(packed.packed_expiring_first()) == described(*expiring[:1])
        if tagged := [each for each in rows if each.delivery_tag == 1]:
            assert described(*packed.packed_with_tag(1, 3)) == described(*tagged[:3])
    for entry in packed.entries():
        packed.remove(entry)
    assert (packed.count, packed.packed_bytes, line.memory.saved_by_packing) == (0, 0, 0)


def block(node, ch, count, **arguments):
    """Pack all but the first of a group's messages. Return their consumer and their bodies."""
    declare(ch, **arguments)
    worker, sent = consumer(node), [b"a%d" % number for number in range(count)]
    publish(ch, *sent)
    press(node)
    node.broker.memory.bytes_max = 1 << 24
    assert node.queue("q").find(MessageGroups).entries.packed_count == count - 1
    assert blocked_groups(node.queue("q"), 1) == [("a", count - 1)]
    return worker, sent


@pytest.mark.long
def test_a_packed_group_is_delivered_in_order_with_one_read_for_a_block(node, ch):
    (worker, sent), reads = block(node, ch, 300), count_reads(node)
    for body in sent:
        worker.ack(worker.expect_delivery(body).tag)
    assert len(reads) == 1


def test_the_cache_of_a_group_is_limited_and_is_freed_by_a_purge(node, ch):
    worker, memory = block(node, ch, 300)[0], node.broker.memory
    memory.bytes_max = 8000
    worker.ack(worker.expect_delivery().tag)
    assert 0 < memory.group_cache_bytes <= 1000
    assert (ch.purge("q"), memory.group_cache_bytes) == (298, 0)


@pytest.mark.parametrize("count", [300, SHARE + 100])
@long_after(1, "end", ["purge", "delete", "expire", "ungroup"])
def test_all_packed_messages_can_leave(node, ch, end, count):
    ch.declare_queue("dead")
    dies = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
    worker, sent = block(node, ch, count, message_ttl=9000, **dies)
    worker.consume("dead")
    if end == "ungroup":
        change_queue(node.broker, "/", "q", {"x-group-header": None})
        node.run()
    elif end != "expire":
        assert (ch.purge if end == "purge" else ch.delete_queue)("q") == count - 1
    node.advance(10.0)
    assert list(bodies(worker)) == (sent if end in ("expire", "ungroup") else sent[:1])
    assert node.broker.memory.saved_by_packing == 0


def test_packed_messages_survive_a_handover():
    cluster = MemoryCluster()
    declared(cluster, "b", **GROUPS)
    without_memory(cluster)
    worker, sent = channel(cluster, "a"), [b"a%d" % number for number in range(20)]
    publish(worker, *sent)
    worker.consume("q")
    cluster.advance(1.0)
    assert queue(cluster, "b").find(MessageGroups).entries.packed_count > 0
    cluster.drain("b")
    cluster.advance(1.0)
    memory = broker(cluster, "b").memory
    assert (memory.evicted_unacked_count, memory.saved_by_packing) == (0, 0)
    for body in sent:
        delivery = worker.expect_delivery(body)
        assert not delivery.redelivered
        worker.ack(delivery.tag)
