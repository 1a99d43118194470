"""A queue's state records follow it through restarts and leader changes."""

import pytest

from amqbroker.queues.stored_state import (
    WRITE_INTERVAL_S,
    StateWriter,
    load_state,
    save_state,
    state_names,
    sync_state,
)
from amqbroker.store.journal.journal import SETTLE_DELAY_S, Journal
from tests.support.cluster.access import broker, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.interpreted import needs_interpreted

NAMES = ("a", "b", "old", "x", "y", "z")


def records(of):
    return {name: load_state(of, name) for name in state_names(of) if name in NAMES}


def save(node, **values):
    for name, value in values.items():
        save_state(node.queue("q"), name, value)
    sync_state(node.queue("q"))
    node.run()


@pytest.mark.parametrize("clean", [False, True])
def test_the_last_values_survive_restarts(node, ch, clean):
    ch.declare_queue("q", durable=True)
    save(node, a=b"1", b=b"2")
    save(node, a=b"3", b=b"")
    for name in ("first", "second"):
        node.restart(clean=clean)
        node.channel().declare_queue(name, durable=True)
    node.node.broker.journal.replace_files()
    node.advance(1.0)
    node.restart(clean=clean)
    assert records(node.queue("q")) == {"a": b"3"}


def test_a_record_is_written_after_a_delay_and_without_a_sync():
    journal = Journal()
    journal.put_state(1, "a", b"1")
    assert not journal.due(0.0)
    assert journal.due(SETTLE_DELAY_S)
    assert not journal.take_batch().sync


def test_the_records_are_deleted_with_their_queue(node, ch):
    ch.declare_queue("q", durable=True)
    save(node, a=b"1")
    ch.delete_queue("q")
    assert not [key for key in node.node.broker.journal.definitions if b"state." in key]


def test_the_records_are_dropped_after_an_older_release_has_run(node, ch):
    ch.declare_queue("q", durable=True)
    save(node, a=b"1", b=b"2")
    node.restart(clean=True)
    # An older release has the definitions, but no index of the records.
    node.node.broker.journal.state.by_queue.clear()
    node.restart(clean=True)
    assert records(node.queue("q")) == {}
    save(node, b=b"3")
    node.restart(clean=True)
    assert records(node.queue("q")) == {"b": b"3"}


@pytest.mark.parametrize("size", [1, 200_000])
def test_a_returning_mirror_gets_exactly_the_records_of_the_leader(size):
    cluster = MemoryCluster()
    declared(cluster, "a")
    save_state(queue(cluster, "a"), "old", b"1")
    sync_state(queue(cluster, "a"))
    cluster.advance(0.1)
    assert records(queue(cluster, "c")) == {"old": b"1"}
    cluster.nodes["c"].stop()
    wanted = dict.fromkeys("xyz", bytes(size))
    for name, value in (wanted | {"old": b""}).items():
        save_state(queue(cluster, "a"), name, value)
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert records(queue(cluster, "c")) == wanted


@needs_interpreted
def test_a_writer_saves_after_an_interval_and_before_a_handover():
    class Counter(StateWriter):
        def write(self, budget):
            save_state(self.queue, "writes", load_state(self.queue, "writes") + b"x")
            return False

    cluster = MemoryCluster()
    declared(cluster, "a")
    writer = Counter(queue(cluster, "a"))
    writer.mark_changed()
    writer.mark_changed()
    cluster.advance(WRITE_INTERVAL_S + 0.1)
    assert load_state(queue(cluster, "c"), "writes") == b"x"
    writer.mark_changed()
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(1.0)
    assert load_state(queue(cluster, "c"), "writes") == b"xx"
