"""Large structures that are no longer used are freed in batches."""

import weakref

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.waiting.groups import MessageGroup
from amqbroker.runtime.disposal import REFERENCES_PER_UNIT, Disposal
from amqbroker.runtime.scheduler import SHARE_COUNT, Scheduler
from tests.support.budgets import SHARE

GROUPS = 20


class Unused:
    pass


def test_each_turn_frees_one_share():
    scheduler, objects = Scheduler(), [Unused() for _ in range(12)]
    alive = weakref.WeakSet(objects)
    Disposal(scheduler.background).add(objects, 3 * SHARE * REFERENCES_PER_UNIT)
    del objects
    for count in (12, 8, 4, 0):
        assert (len(alive), scheduler.has_work()) == (count, count > 0)
        scheduler.run()


def test_few_objects_are_not_kept():
    scheduler = Scheduler()
    Disposal(scheduler.background).add([Unused()], SHARE * REFERENCES_PER_UNIT)
    assert not scheduler.has_work()


@pytest.mark.parametrize("is_purged", [True, False], ids=["purge", "new header"])
def test_many_groups_are_freed_in_batches(node, ch, is_purged):
    disposal = node.broker.context.disposal
    ch.declare_queue("q", arguments={"x-group-header": "g"})
    for number in range(2 * GROUPS):
        ch.publish(key="q", properties=Basic.Properties(headers={"g": number // 2}))
    node.channel().consume("q")
    node.broker.budget.size = SHARE_COUNT
    if is_purged:
        assert node.broker.purge_queue(node.queue("q")) == GROUPS
    else:
        change_queue(node.broker, "/", "q", {"x-group-header": "h"})
    kinds = [type(each) for objects, _ in disposal.unused for each in objects]
    assert kinds.count(SortedEntries) == GROUPS
    assert kinds.count(MessageGroup) == (0 if is_purged else GROUPS)
    node.advance(1.0)
    assert not disposal.unused


def test_the_consumers_of_a_deleted_queue_are_sorted_only_within_channels_and_freed_later(node, ch):
    disposal = node.broker.context.disposal
    ch.declare_queue("q")
    for tags in ("z", "ba", "y"):
        worker = node.channel()
        for tag in tags:
            worker.call(Basic.Consume(queue="q", consumer_tag=tag), Basic.ConsumeOk)
    node.broker.budget.size = SHARE_COUNT
    node.broker.delete_queue(node.vhost(), node.queue("q"))
    assert [consumer.tag for consumer in disposal.unused[0][0]] == list("zyab")


def test_the_publishes_of_a_large_rollback_are_freed_in_batches(node, ch):
    disposal = node.broker.context.disposal
    ch.declare_queue("q")
    ch.call(Tx.Select(), Tx.SelectOk)
    for _ in range(8):
        ch.publish(key="q")
    node.broker.budget.size = SHARE_COUNT
    node.paused = True
    ch.send(Tx.Rollback())
    node.hand_over()
    ((publishes, _),) = disposal.unused
    for remaining in reversed(range(8)):
        node.node.end_turn(node.now)
        assert len(publishes) == remaining
    node.paused = False
    ch.expect(Tx.RollbackOk)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert (disposal.unused, ch.get_bodies("q")) == ([], [])
