"""A `QueueMap` behaves like a dict, but none of its own dicts grows with the number of queues."""

import random

from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics.queue_map import IDS_PER_SHARD, QueueMap


def queues_with_ids(node, ids):
    return [Queue(node.broker.context, each, f"q{each}", False, False, 0, {}) for each in ids]


def test_random_operations_have_the_same_results_as_on_a_dict(node):
    chance = random.Random(1)
    queues = queues_with_ids(node, range(1, 4 * IDS_PER_SHARD, IDS_PER_SHARD // 3))
    actual, expected = QueueMap(), {}
    for value in range(2000):
        queue = chance.choice(queues)
        if chance.random() < 0.5:
            actual.put(queue, value)
            expected[queue] = value
        else:
            actual.discard(queue)
            expected.pop(queue, None)
        assert len(actual) == len(expected)
        assert dict(zip(actual, actual.values(), strict=True)) == expected
        assert [actual.get(each) for each in queues] == [expected.get(each) for each in queues]
        assert [each in actual for each in queues] == [each in expected for each in queues]


def test_an_update_copies_the_entries(node):
    first, second, third = queues_with_ids(node, [1, 2, IDS_PER_SHARD])
    target, source = QueueMap(), QueueMap()
    target.put(first, "kept")
    source.put(second, "added")
    source.put(third, "added")
    target.update(source)
    source.discard(third)
    assert [target.get(each) for each in (first, second, third)] == ["kept", "added", "added"]


def test_shards_have_a_bounded_size_and_are_freed_when_empty(node):
    queues, members = queues_with_ids(node, range(IDS_PER_SHARD + 1)), QueueMap()
    for queue in queues:
        members.put(queue, None)
    assert [len(shard) for shard in members.shards.values()] == [IDS_PER_SHARD, 1]
    for queue in queues:
        members.discard(queue)
    assert members.shards == {}
