"""Lines, and how they persist their messages."""

from __future__ import annotations

from amqbroker.management.listing import QUEUES
from amqbroker.message import PENDING
from amqbroker.queues import reasons
from amqbroker.store.journal import Journal
from tests.support.factories import make_message, make_queue
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_a_line_without_a_log_waits_for_nothing() -> None:
    line = make_queue().line
    assert line.append(make_message(persistent=True), 0) == 0
    assert (line.ready.count, line.next_index) == (1, 1)


def test_with_a_log_a_persistent_message_waits_for_its_batch() -> None:
    journal = Journal()
    queue = make_queue()
    queue.open_log(journal)
    assert queue.line.append(make_message(), 0) == 0
    assert queue.line.append(make_message(persistent=True), 0) == journal.position
    assert [entry.state for entry in queue.line.ready.entries()] == [0, PENDING]


def test_a_purged_line_holds_no_memory() -> None:
    line = make_queue().line
    line.append(make_message(), 0)
    line.purge()
    assert (line.ready.count, line.memory.bytes) == (0, 0)


def test_a_closed_line_gives_its_memory_back() -> None:
    line = make_queue().line
    line.append(make_message(), 0)
    line.close()
    assert (line.log, line.memory.bytes) == (None, 0)


def test_operators_see_how_long_messages_wait(node: MemoryNode, ch: Channel) -> None:
    """Also after some went that nobody got."""
    ch.declare_queue("q")
    broker = node.broker

    def oldest_s() -> float:
        node.queue("q").line.sample_arrivals(node.now, node.queue("q").line.first_index())
        ((age,),) = QUEUES.rows(broker, ["oldest_message_s"])
        assert isinstance(age, float)
        return age

    ch.publish(b"1", key="q")
    assert oldest_s() == 0
    node.advance(100)
    assert oldest_s() == 100
    ch.purge("q")
    ch.publish(b"2", key="q")
    assert oldest_s() == 0
    node.advance(10)
    assert oldest_s() == 10
    ch.must_get("q")
    ch.publish(b"3", key="q")
    node.advance(20)
    ch.must_get("q")
    assert (broker.turn.queueing_latency.seconds, sum(broker.turn.queueing_latency.counts)) == (
        20,
        1,
    )


def test_the_first_message_of_a_line_on_disk_is_the_oldest_that_waits() -> None:
    line = make_queue().line
    for _ in range(5):
        line.append(make_message(), 0)
    line.settle(line.ready.take(), reasons.ACKNOWLEDGED)
    line.spill_target_bytes = 0
    line.spill(1 << 20, 100)
    assert (line.ready.on_disk_count, line.first_index(), line.next_index) == (4, 1, 5)
