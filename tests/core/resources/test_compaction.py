"""Compaction frees old journal files, whichever kind of live entries they contain."""

import pytest
from pamqp.base import Frame
from pamqp.commands import Basic, Queue
from pamqp.common import FieldTable

from amqbroker.core.resources.compaction import (
    PACED_SEARCHES_MAX,
    VISITS_PER_UNIT,
    EntrySearch,
)
from amqbroker.queues.dead_letters.backlog import ensure_dead_letters
from amqbroker.queues.dead_letters.loader import LOOKUP_BATCH_SIZE, DeadLetterLoader
from amqbroker.queues.dead_letters.public import loading_dead_letters
from amqbroker.queues.sorted_entries import CHUNK_MAX
from amqbroker.runtime.scheduler import SHARE_COUNT
from amqbroker.store.journal.compaction import FILES_MAX
from tests.support.cluster import replicas
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster
from tests.support.factories import make_entry
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import fill, press


def test_compaction_rewrites_the_live_entries_of_the_oldest_journal_file(
    node: MemoryNode, ch: Channel
) -> None:
    """A ready, an unacked and a requeued message keep their order after a restart."""
    journal = node.broker.journal
    journal.file_bytes_max = 2000
    fill(ch, b"out", b"back", b"waits")
    ch.declare_queue("busy", durable=True)
    out, back = ch.must_get("q"), ch.must_get("q")
    ch.nack(back.tag)
    for _ in range(100):
        ch.publish(bytes(500), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        node.advance(0.1)
    assert len(node._disk.files) <= FILES_MAX + 2
    assert min(node._disk.files) > 1
    node.restart(clean=False)
    ch = node.channel()
    assert ch.get_bodies("q") == [b"out", b"back", b"waits"]
    assert out.body == b"out"


def test_a_sparse_journal_file_is_compacted_immediately(node: MemoryNode, ch: Channel) -> None:
    """Startup reads every journal file, so a few idle messages must not keep old files on disk."""
    journal = node.broker.journal
    journal.file_bytes_max = 20_000
    fill(ch, b"out", b"waits")
    ch.declare_queue("busy", durable=True)
    ch.must_get("q")
    for _ in range(150):
        ch.publish(bytes(500), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        node.advance(0.1)
        assert len(node._disk.files) <= 2
    assert min(node._disk.files) > 3
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == [b"out", b"waits"]


def test_compaction_moves_a_long_idle_queue_to_segments(node: MemoryNode, ch: Channel) -> None:
    """Otherwise its messages would be copied from one journal file to the next."""
    journal = node.broker.journal
    journal.file_bytes_max = 2_000_000
    bodies = [b"%d" % number for number in range(300)]
    fill(ch, *bodies)
    ch.declare_queue("busy", durable=True)
    for _ in range(30):
        ch.publish(bytes(100_000), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        node.advance(0.1)
    assert min(node._disk.files) > 1
    assert node.queue("q").line.ready.on_disk_count == 300
    assert ch.get_bodies("q") == bodies


def test_a_journal_file_with_much_live_data_is_not_compacted_early(
    node: MemoryNode, ch: Channel
) -> None:
    """Copying the live data into every new journal file would multiply the disk writes."""
    journal = node.broker.journal
    journal.file_bytes_max = 20_000
    fill(ch, bytes(5000))
    ch.declare_queue("busy", durable=True)
    for _ in range(60):
        ch.publish(bytes(500), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        node.advance(0.1)
    assert min(node._disk.files) == 1


def test_compaction_does_not_restore_an_acknowledged_message(node: MemoryNode, ch: Channel) -> None:
    journal = node.broker.journal
    journal.file_bytes_max = 2000
    fill(ch, b"1", b"2")
    ch.declare_queue("busy", durable=True)
    message = ch.must_get("q")
    for number in range(100):
        ch.publish(bytes(500), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        if number == 50:
            ch.ack(message.tag)
        node.advance(0.1)
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == [b"2"]


def test_compaction_stays_idle_when_all_live_data_is_unacked(node: MemoryNode, ch: Channel) -> None:
    """Rewriting the unacked messages would free no space."""
    journal = node.broker.journal
    journal.file_bytes_max = 2000
    fill(ch, *[b"%500d" % number for number in range(100)])
    ch.consume("q")
    for number in range(100):
        ch.expect_delivery(b"%500d" % number)
    node.advance(1.0)
    position = journal.position
    for _ in range(20):
        node.advance(1.0)
    assert journal.position <= position + 1
    node.restart(clean=False)
    assert len(node.channel().get_bodies("q")) == 100


def test_compacting_an_old_file_leaves_queues_in_newer_files_in_memory(
    node: MemoryNode, ch: Channel
) -> None:
    journal = node.broker.journal
    fill(ch, b"old")
    old = journal._file.number
    journal.file_bytes_max = 1
    ch.declare_queue("long", durable=True)
    journal.file_bytes_max = 1 << 30
    ch.fill("long", *[b"%d" % number for number in range(300)], properties=PERSISTENT)
    node.run()
    journal.compaction_policy.retire_files(old)
    node.advance(1.0)
    assert node.queue("long").line.ready.on_disk_count == 0
    assert old not in journal.files_by_number or journal.files_by_number[old].live_count == 0


@pytest.mark.long
def test_a_long_tail_in_the_oldest_file_becomes_a_segment(node: MemoryNode, ch: Channel) -> None:
    journal = node.broker.journal
    journal.file_bytes_max = 20_000
    bodies = [b"%d" % number for number in range(300)]
    fill(ch, *bodies)
    ch.declare_queue("busy", durable=True)
    assert node._disk.segments == {}
    for _ in range(300):
        ch.publish(bytes(5000), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
    assert len(node._disk.segments) == 1
    assert node.queue("q").line.ready.on_disk_count == 300
    assert len(node._disk.files) <= FILES_MAX + 1
    assert ch.get_bodies("q") == bodies


@pytest.mark.long
def test_a_dead_letter_queued_behind_evicted_dead_letters_does_not_block_compaction(
    node: MemoryNode, ch: Channel
) -> None:
    """The dead letter waits for a full target queue, and meanwhile belongs to its source queue."""
    node.is_unfinished = True
    full: FieldTable = {"x-max-length": 1, "x-overflow": "reject-publish"}
    dies: FieldTable = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("dead", durable=True, arguments=full)
    ch.declare_queue("q", durable=True, arguments=dies)
    for _ in range(600):
        ch.publish(bytes(1000), key="q", properties=PERSISTENT)
    tags = [ch.must_get("q").tag for _ in range(600)]
    press(node)
    broker = node.broker
    broker.memory.bytes_max = 1 << 30
    broker.context.dead_letters.blocked_max = 5
    ch.publish(b"in memory", key="q", properties=PERSISTENT)
    tags.append(ch.must_get("q").tag)
    node.paused = True
    for tag in (*tags[:100], tags[-1]):
        ch.reject(tag, requeue=False)
    node.paused = False
    node.run()
    assert loading_dead_letters(node.queue("q"))
    broker.journal.file_bytes_max = 20_000
    ch.declare_queue("other", durable=True)
    for _ in range(60):
        for _ in range(20):
            ch.publish(bytes(1000), key="other", properties=PERSISTENT)
        ch.get_bodies("other")
        node.advance(1)
    assert len(node._disk.files) < 10


@pytest.mark.long
@pytest.mark.parametrize("file_bytes_max", [2000, 20_000], ids=["crowded", "sparse"])
@pytest.mark.parametrize("arguments", [{}, {"x-message-deduplication": True}])
def test_an_idle_message_does_not_block_compaction_on_mirrors(
    file_bytes_max: int, arguments: FieldTable
) -> None:
    cluster = MemoryCluster()
    ch = replicas.declared(cluster, "a", "idle", **arguments)
    replicas.declared(cluster, "a", "busy")
    for node in "abc":
        broker(cluster, node).journal.file_bytes_max = file_bytes_max
    properties = Basic.Properties(delivery_mode=2, headers={"x-deduplication-header": "id"})
    ch.publish(b"waits", key="idle", properties=properties)
    for _ in range(40):
        ch.publish(bytes(file_bytes_max // 4), key="busy", properties=PERSISTENT)
        cluster.advance(0.1)
        ch.must_get("busy", no_ack=True)
    for node in cluster.nodes.values():
        assert len(node._disk.files) <= FILES_MAX + 2
    cluster.restart(clean=False)
    assert [replicas.bodies(cluster, node, "idle") for node in "abc"] == [[b"waits"]] * 3


def start_search(node: MemoryNode, work_per_turn: int) -> EntrySearch:
    """Retire the current journal file, and run the node until the search for its entries begins."""
    journal, compaction = node.broker.journal, node.node.compaction
    node.broker.budget.size = SHARE_COUNT * work_per_turn
    node.advance(0.1)
    node.paused = True
    journal.replace_files()
    while compaction.search is None:
        node._turn()
    return compaction.search


def finish_search(node: MemoryNode, search: EntrySearch) -> int:
    """Run a search to its end, and return the most entries that it found in one turn."""
    most = len(search.found)
    while not search.is_finished:
        before = len(search.found)
        node._turn()
        most = max(most, len(search.found) - before)
    return most


def assert_old_files_are_freed(node: MemoryNode) -> None:
    node.paused = False
    node.advance(0.1)
    assert not node.broker.journal.health.is_repairing()
    node.restart(clean=False)


def test_a_search_visits_a_few_queues_per_turn(node: MemoryNode, ch: Channel) -> None:
    names = [f"q{number}" for number in range(30)]
    for name in names:
        fill(ch, b"waits", queue=name)
    search = start_search(node, 2)
    assert (finish_search(node, search), len(search.found)) == (2, len(names))
    assert_old_files_are_freed(node)
    assert all(node.queue(name).ready_count() == 1 for name in names)


@pytest.mark.long
@pytest.mark.parametrize("arguments", [{}, {"x-group-header": "g"}], ids=["unacked", "blocked"])
def test_a_search_visits_a_large_holder_in_slices(
    node: MemoryNode, ch: Channel, arguments: FieldTable
) -> None:
    count = 3 * CHUNK_MAX
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.fill("q", *[b""] * count, properties=Basic.Properties(delivery_mode=2, headers={"g": "1"}))
    ch.consume("q")
    search = start_search(node, 1)
    assert finish_search(node, search) <= CHUNK_MAX
    assert len(search.found) == count
    assert_old_files_are_freed(node)
    assert node.queue("q").ready_count() == count


def test_an_entry_that_evades_every_paced_search_is_found_in_a_single_turn(
    node: MemoryNode, ch: Channel
) -> None:
    """The message is unacknowledged while its queue is visited, and ready afterwards."""
    fill(ch, b"evades")
    tag = ch.must_get("q").tag
    first = start_search(node, 1)
    for _ in range(PACED_SEARCHES_MAX):
        search = node.node.compaction.search
        ch.nack(tag)
        finish_search(node, search)
        assert not search.found
        ch.send(Basic.Get(queue="q"))
        node._turn()
        tag += 1
    assert search is not first
    assert node.node.compaction.search is None
    assert_old_files_are_freed(node)
    assert node.channel().get_bodies("q") == [b"evades"]


@pytest.mark.parametrize("removal", [Queue.Purge(queue="q"), Queue.Delete(queue="q")])
def test_a_message_that_is_removed_after_it_was_found_is_not_rewritten(
    node: MemoryNode, ch: Channel, removal: Frame
) -> None:
    fill(ch, b"removed")
    search = start_search(node, 1)
    assert len(search.found) == 1
    ch.send(removal)
    assert_old_files_are_freed(node)
    assert not node._disk.contains(b"removed")


def test_a_search_visits_the_dead_letters_that_wait_for_a_read_over_several_turns(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", arguments={"x-dead-letter-exchange": ""})
    queue = node.queue("q")
    loader = ensure_dead_letters(queue).loader = DeadLetterLoader(ensure_dead_letters(queue))
    # A suspended queue's letters stay in the loader.
    queue.suspend(loader, True)
    for _ in range(3):
        loader.add([make_entry(queue, 0)] * LOOKUP_BATCH_SIZE, 0)
    search = EntrySearch(node.broker, 1, is_sparse=False)
    while not search.is_finished:
        search.run(LOOKUP_BATCH_SIZE // VISITS_PER_UNIT)
    assert search.turn_count == 4


@pytest.mark.long
def test_queues_that_take_several_batches_to_page_out_are_not_also_rewritten(
    node: MemoryNode, ch: Channel
) -> None:
    """Only the requeued message of each queue, which is not in its tail, is copied."""
    names, bodies = "abc", [b"%1000d" % number for number in range(300)]
    for name in names:
        fill(ch, *bodies, queue=name)
        ch.nack(ch.must_get(name).tag)
    journal, entries = node.broker.journal, node.queue("c").line.ready.entries()
    old_file, rewritten = entries[0].file, set()
    node.broker.memory.set_free_space(0)
    node.paused = True
    journal.replace_files()
    for _ in range(100):
        node._turn()
        rewritten.update(each for each in entries if each.file > old_file)
    assert rewritten == {entries[0]}
    assert_old_files_are_freed(node)
    assert all(node.channel().get_bodies(name) == bodies for name in names)
