"""Large structures that are no longer used are freed in batches."""

import weakref

import pytest
from pamqp.commands import Basic, Queue, Tx

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.waiting.groups import MessageGroup
from amqbroker.runtime.disposal import REFERENCES_PER_BATCH, Disposal
from amqbroker.runtime.timers import Timers
from amqbroker.sessions.transactions.buffer import REFERENCES_PER_PUBLISH

GROUPS = 20


class Unused:
    pass


def test_each_timer_frees_one_batch():
    timers, objects = Timers(), [Unused() for _ in range(12)]
    alive = weakref.WeakSet(objects)
    Disposal(timers).add(objects, 3 * REFERENCES_PER_BATCH, 0.0)
    del objects
    for now, count in enumerate([12, 8, 4, 0]):
        timers.fire(float(now))
        assert len(alive) == count
    assert timers.next_deadline() is None


def test_few_objects_are_not_kept():
    timers = Timers()
    Disposal(timers).add([Unused()], REFERENCES_PER_BATCH, 0.0)
    assert timers.next_deadline() is None


@pytest.mark.parametrize("is_purged", [True, False], ids=["purge", "new header"])
def test_many_groups_are_freed_in_batches(node, ch, is_purged):
    disposal = node.broker.context.disposal
    disposal.references_per_batch = 1
    ch.declare_queue("q", arguments={"x-group-header": "g"})
    for number in range(2 * GROUPS):
        ch.publish(key="q", properties=Basic.Properties(headers={"g": number // 2}))
    node.channel().consume("q")
    if is_purged:
        assert ch.call(Queue.Purge(queue="q"), Queue.PurgeOk).message_count == GROUPS
    else:
        change_queue(node.broker, "/", "q", {"x-group-header": "h"})
    kinds = [type(each) for objects, _ in disposal.unused for each in objects]
    assert kinds.count(SortedEntries) == GROUPS
    assert kinds.count(MessageGroup) == (0 if is_purged else GROUPS)
    node.advance(1.0)
    assert not disposal.unused


def test_the_consumers_of_a_deleted_queue_are_sorted_only_within_channels_and_freed_later(node, ch):
    disposal = node.broker.context.disposal
    disposal.references_per_batch = 1
    ch.declare_queue("q")
    for tags in ("z", "ba", "y"):
        worker = node.channel()
        for tag in tags:
            worker.call(Basic.Consume(queue="q", consumer_tag=tag), Basic.ConsumeOk)
    ch.call(Queue.Delete(queue="q"), Queue.DeleteOk)
    assert [consumer.tag for consumer in disposal.unused[0][0]] == list("zyab")


def test_the_publishes_of_a_large_rollback_are_freed_in_batches(node, ch):
    disposal = node.broker.context.disposal
    disposal.references_per_batch = 2 * REFERENCES_PER_PUBLISH
    ch.declare_queue("q")
    ch.call(Tx.Select(), Tx.SelectOk)
    for _ in range(5):
        ch.publish(key="q")
    ch.call(Tx.Rollback(), Tx.RollbackOk)
    ((publishes, _),) = disposal.unused
    for remaining in (3, 1, 0):
        disposal.on_timer(0, node.now)
        assert len(publishes) == remaining
    node.advance(0.1)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert (disposal.unused, ch.get_bodies("q")) == ([], [])
