"""A queue's node-local records are stored, replicated and deleted."""

import pytest

from amqbroker.queues.dead_letters.checkpoint import ROW
from amqbroker.queues.record import QueueRecord
from amqbroker.store.journal.local_records import local_key
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.factories import make_queue

# One row of a dead-letter checkpoint, which is the record that a mirror expects.
DATA = bytes(ROW.size)


def record_of(owner, *, is_replicated=False):
    return QueueRecord(owner, "dead-letters", is_replicated=is_replicated)


@pytest.fixture
def record(node, ch):
    ch.declare_queue("q", durable=True)
    return record_of(node.queue("q"))


def test_a_record_is_stored_under_its_kind_and_queue_id_until_it_is_empty(node, record):
    key = local_key(f"dead-letters.{node.queue('q').id}")
    record.save(DATA)
    assert record.load() == node.broker.journal.definitions[key] == DATA
    record.save(b"")
    assert key not in node.broker.journal.definitions


def test_a_record_can_be_taken_only_once(record):
    record.save(DATA)
    assert [record.take(), record.take()] == [DATA, b""]


@pytest.mark.parametrize("is_forced", [False, True])
def test_unchanged_data_is_written_only_if_forced(node, record, is_forced):
    record.save(DATA)
    node.advance(1.0)
    position = node.broker.journal.synced_position
    record.save(DATA, is_forced=is_forced)
    node.advance(1.0)
    assert (node.broker.journal.synced_position > position) == is_forced


def test_a_transient_queue_stores_nothing():
    record = record_of(make_queue())
    record.save(DATA)
    assert record.load() == record.take() == b""


@pytest.mark.parametrize("is_replicated", [False, True])
def test_a_mirror_receives_only_a_replicated_record(is_replicated):
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    cluster.advance(1.0)
    record_of(queue(cluster, "a"), is_replicated=is_replicated).save(DATA)
    cluster.advance(1.0)
    assert record_of(queue(cluster, "b")).load() == (DATA if is_replicated else b"")
