"""Dead-lettering of paged-out messages: ordering, and the handling of corrupt segments."""

import pytest
from pamqp.commands import Queue
from pamqp.common import FieldTable

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.dead_letters.public import loading_dead_letters
from amqbroker.queues.paging.memory import SMALL_READ_BYTES
from amqbroker.queues.paging.page_in import READ_ATTEMPTS_MAX, READ_RETRY_DELAY_S
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import COUNT, fail_sector_read, numbers, press, rejected

FILES_MAX = 10


@pytest.mark.long
def test_rejected_evicted_messages_are_read_and_dead_lettered(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch)
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.advance(0.1)
    message = ch.must_get("dead")
    deaths = message.headers["x-death"]
    assert isinstance(deaths, list)
    assert isinstance(deaths[0], dict)
    assert (deaths[0]["reason"], deaths[0]["queue"]) == ("rejected", "q")
    assert numbers(ch) == list(range(1, COUNT))
    node.advance(0.1)
    node.restart(clean=False)
    assert node.queue("q").ready_count() == 0


def test_dead_lettering_evicted_transient_messages_deletes_their_segments(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("dead")
    ch.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    for number in range(60):
        ch.publish(b"%d " % number + bytes(1000), key="q")
    tags = [ch.must_get("q").tag for _ in range(60)]
    node.broker.memory.segment_messages_min = 2
    press(node)
    assert node._disk.segments
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.advance(0.1)
    assert numbers(ch) == list(range(60))
    node.advance(1.0)
    assert node._disk.segments == {}


def test_dead_letters_keep_the_order_of_their_rejects(node: MemoryNode, ch: Channel) -> None:
    tags = rejected(node, ch)
    node.broker.memory.bytes_max = 1 << 30
    ch.publish(b"1000 ", key="q", properties=PERSISTENT)
    fresh = ch.must_get("q").tag
    node.paused = True
    for tag in (tags[500], fresh, tags[3]):
        ch.reject(tag, requeue=False)
    node.paused = False
    node.run()
    assert numbers(ch) == [500, 1000, 3]


@pytest.mark.long
def test_evicted_messages_over_the_delivery_limit_are_dead_lettered(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch, {"x-queue-type": "quorum", "x-delivery-limit": 0})
    ch.nack(tags[4], multiple=True)
    assert numbers(ch) == [0, 1, 2, 3, 4]


@pytest.mark.long
def test_a_crash_restores_dead_letters_that_were_still_being_read(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch)
    node.paused = True
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.hand_over()
    node.node.end_turn(node.now)
    assert loading_dead_letters(node.queue("q"))
    node.paused = False
    node.restart(clean=False)
    assert node.queue("q").ready_count() == COUNT


def reject_all_and_delete(node: MemoryNode, ch: Channel, tags: list[int]) -> None:
    """Delete `q` before the first of its dead letters has been read from disk."""
    node.disk_is_slow = True
    ch.nack(tags[-1], multiple=True, requeue=False)
    ch.send(Queue.Delete(queue="q"))
    node.disk_is_slow = False
    ch.expect(Queue.DeleteOk)
    node.advance(0.1)


def assert_nothing_is_left(node: MemoryNode) -> None:
    node.advance(1.0)
    memory = node.broker.memory
    assert (memory.evicted_unacked_count, memory.bytes, node._disk.segments) == (0, 0, {})


@pytest.mark.nightly
def test_a_deleted_queue_still_sends_its_dead_letters(node: MemoryNode, ch: Channel) -> None:
    reject_all_and_delete(node, ch, rejected(node, ch))
    assert numbers(ch) == list(range(COUNT))
    assert_nothing_is_left(node)


def delete_while_the_target_is_full(node: MemoryNode, ch: Channel) -> None:
    tags = rejected(node, ch)
    limit: FieldTable = {"x-max-length": 5, "x-overflow": "reject-publish"}
    change_queue(node.broker, "/", "dead", limit)
    node.broker.context.dead_letters.blocked_max = 10
    reject_all_and_delete(node, ch, tags)
    assert node.broker.memory.evicted_unacked_count > 0


@pytest.mark.long
def test_a_deleted_queue_keeps_its_segments_while_the_target_is_full(
    node: MemoryNode, ch: Channel
) -> None:
    delete_while_the_target_is_full(node, ch)
    assert numbers(ch) == list(range(COUNT))
    assert_nothing_is_left(node)


@pytest.mark.long
@pytest.mark.parametrize("clean", [True, False])
def test_a_restart_removes_the_segments_that_a_deleted_queue_kept(
    node: MemoryNode, ch: Channel, clean: bool
) -> None:
    delete_while_the_target_is_full(node, ch)
    node.restart(clean=clean)
    assert numbers(node.channel()) == list(range(5))
    assert_nothing_is_left(node)


@pytest.mark.long
def test_dead_letters_in_a_corrupt_block_are_skipped_and_counted_as_lost(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch)
    (name,) = node._disk.segments
    data = bytearray(node._disk.segments[name])
    place = data.index(b"100 " + bytes(1000))
    data[place] ^= 1
    node._disk.segments[name] = bytes(data)
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.advance(0.1)
    found = numbers(ch)
    assert 0 < COUNT - len(found) < 50
    assert 100 not in found
    assert node.broker.context.damage.lost_message_count == COUNT - len(found)


@pytest.mark.long
def test_dead_letters_missing_from_a_truncated_segment_are_counted_as_lost(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch)
    (name,) = node._disk.segments
    data = bytes(node._disk.segments[name])
    node._disk.segments[name] = bytearray(data[: data.index(b"400 " + bytes(1000))])
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.advance(0.1)
    found = numbers(ch)
    assert found == list(range(len(found)))
    assert 350 < len(found) <= 400
    assert node.broker.context.damage.lost_message_count == COUNT - len(found)


@pytest.mark.long
def test_an_unreadable_dead_letter_is_lost_and_the_rest_are_routed(
    node: MemoryNode, ch: Channel
) -> None:
    tags = rejected(node, ch)
    ch.publish(b"600 ", key="q")
    last = ch.must_get("q").tag
    node.disk_is_slow = True
    ch.nack(last, multiple=True, requeue=False)
    node.run()
    assert len(tags) == COUNT
    for _ in range(READ_ATTEMPTS_MAX):
        (request,) = node.node.take_reads()
        node.node.messages_read(request, None, "Input/output error", node.now)
        node.advance(READ_RETRY_DELAY_S)
    fail_sector_read(node)
    node.disk_is_slow = False
    node.advance(0.1)
    assert numbers(ch) == list(range(1, COUNT + 1))
    assert node.broker.context.damage.lost_message_count == 1


def test_a_message_whose_page_out_failed_is_dead_lettered_from_memory(
    node: MemoryNode, ch: Channel
) -> None:
    """The body is large enough to need two reads."""
    ch.declare_queue("dead")
    ch.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    ch.publish(bytes(2 * SMALL_READ_BYTES), key="q")
    tag = ch.must_get("q").tag
    memory = node.broker.memory
    memory.bytes_max = 0
    memory.segment_messages_min = 1
    node.disk_is_slow = True
    press(node)
    node.break_disk()
    node.disk_is_slow = False
    assert memory.evicted_unacked_count == 1
    node.paused = True
    ch.reject(tag, requeue=False)
    node.settle()
    node.paused = False
    node.run()
    assert node.queue("dead").ready_count() == 1


@pytest.mark.long
def test_a_dead_letter_queued_behind_evicted_ones_does_not_pin_the_journal(
    node: MemoryNode, ch: Channel
) -> None:
    """The target queue is full, and refuses all the dead letters."""
    node.is_unfinished = True
    full: FieldTable = {"x-max-length": 1, "x-overflow": "reject-publish"}
    ch.declare_queue("full", durable=True, arguments=full)
    tags = rejected(node, ch, {"x-dead-letter-routing-key": "full"})
    broker = node.broker
    broker.memory.bytes_max = 1 << 30
    broker.context.dead_letters.blocked_max = 5
    ch.publish(b"in memory", key="q", properties=PERSISTENT)
    in_memory = ch.must_get("q").tag
    node.paused = True
    for tag in (*tags[:100], in_memory):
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
    assert len(broker.journal._files) < FILES_MAX


@pytest.mark.long
def test_a_nack_of_many_paged_out_messages_reads_each_about_once(
    node: MemoryNode, ch: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    tags = rejected(node, ch)
    stored = sum(map(len, node._disk.segments.values()))
    lengths: list[int] = []
    read = node._read

    def count(request):
        if request.name.startswith(f"queues/{node.queue('q').id}-"):
            lengths.append(request.length)
        read(request)

    monkeypatch.setattr(node, "_read", count)
    ch.nack(tags[-1], multiple=True, requeue=False)
    node.advance(0.1)
    assert node.queue("dead").ready_count() == COUNT
    assert sum(lengths) < 4 * stored
