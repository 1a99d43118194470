"""Lines (a queue's FIFO for one priority), and how they persist their messages."""

from amqbroker.management.listings.queues import QUEUES
from amqbroker.message import PENDING
from amqbroker.queues.states import ALL
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.stored import sample_ages
from amqbroker.store.journal.journal import Journal
from tests.support.factories import make_message, make_queue
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_an_append_to_a_line_without_a_log_returns_no_journal_position() -> None:
    line = make_queue().line
    assert line.append(make_message(persistent=True), 0) == 0
    assert (line.ready.count, line.next_index) == (1, 1)


def test_appending_a_persistent_message_returns_its_journal_position() -> None:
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


def test_closing_a_line_frees_its_memory() -> None:
    line = make_queue().line
    line.append(make_message(), 0)
    line.close()
    assert (line.log, line.memory.bytes) == (None, 0)


def test_message_age_and_queueing_latency_are_reported(node: MemoryNode, ch: Channel) -> None:
    """Purged messages count towards neither the age nor the latency."""
    ch.declare_queue("q")
    broker = node.broker

    def oldest_s() -> float:
        sample_ages(node.queue("q").line, ALL)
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
    assert (
        broker.context.queueing_latency.seconds,
        sum(broker.context.queueing_latency.counts),
    ) == (
        20,
        1,
    )


def test_first_index_of_a_paged_out_line_is_its_oldest_ready_message() -> None:
    line = make_queue().line
    for _ in range(5):
        line.append(make_message(), 0)
    line.settle(line.ready.take(), reasons.ACKNOWLEDGED)
    line.spill_target_bytes = 0
    line.spill(1 << 20, 100)
    assert (line.ready.on_disk_count, line.first_index(), line.next_index) == (4, 1, 5)
