"""A search reads messages from memory and disk without changing the queue."""

import gzip
from itertools import pairwise
from random import Random

import pytest
from pamqp.commands import Basic

from amqbroker.management.search.collectors import END, START
from amqbroker.management.search.walk import AWAIT_WRITE, WORK_PER_STEP
from amqbroker.queues.states import held_count
from amqbroker.transfer.selection import COMPRESSED
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.queues.paging import LateDiskNode, PagingNode, damage, fill, press, segment_of
from tests.support.queues.peeking import Look, bodies, look
from tests.support.queues.schedules import declare, schedule


def test_peek_returns_messages_in_delivery_order() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q")
    for body in (b"1", b"2", b"3", b"4"):
        ch.publish(body, key="q")
    ch.nack(ch.must_get("q").tag, requeue=True)
    ch.must_get("q")
    ch.nack(ch.must_get("q").tag, requeue=True)
    seen = look(node).messages()
    assert [(each.message.body, each.redelivered) for each in seen] == [
        (b"2", True),
        (b"3", False),
        (b"4", False),
    ]
    assert [each.deliveries for each in seen] == [1, 0, 0]
    assert bodies(look(node, 2)) == [b"2", b"3"]
    assert node.queue("q").ready_count() == 3
    assert ch.get_bodies("q") == [b"2", b"3", b"4"]


def test_peek_reads_paged_out_messages_without_changing_the_queue() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(40)])
    ready = node.queue("q").line.ready
    assert ready.on_disk_count > 30
    ch.nack(ch.must_get("q").tag, requeue=True)
    before = (ready.count, ready.on_disk_count, node.queue("q").unacked_count)
    seen = look(node).messages()
    assert [each.message.body for each in seen] == [b"%d" % number for number in range(40)]
    assert [each.redelivered for each in seen] == [True] + [False] * 39
    assert bodies(look(node, 7)) == [b"%d" % number for number in range(7)]
    assert (ready.count, ready.on_disk_count, node.queue("q").unacked_count) == before
    assert ch.get_bodies("q") == [b"%d" % number for number in range(40)]


def test_after_a_restart_settled_messages_are_not_shown() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(20)])
    taken = [ch.must_get("q") for _ in range(6)]
    for message in taken[1:5]:
        ch.ack(message.tag)
    ch.sync("q")
    node.restart(clean=True)
    expected = [b"0"] + [b"%d" % number for number in range(5, 20)]
    seen = look(node).messages()
    assert [each.message.body for each in seen] == expected
    assert [each.redelivered for each in seen] == [True, True] + [False] * 14
    assert node.channel().get_bodies("q") == expected


def test_peek_returns_higher_priorities_first() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", arguments={"x-max-priority": 5})
    for priority in (0, 3, 1, 3):
        properties = type(PERSISTENT)(priority=priority)
        ch.publish(b"%d" % priority, key="q", properties=properties)
    assert bodies(look(node)) == [b"3", b"3", b"1", b"0"]
    assert bodies(look(node, 3)) == [b"3", b"3", b"1"]


def test_peek_waits_for_a_pending_segment_write() -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    node.disk_is_slow = True
    ch.publish(b"1", key="q", properties=PERSISTENT)
    node.run()
    queue = node.queue("q")
    node.disk_is_slow = False
    node.run()
    assert queue.line.ready.on_disk_count == 1
    node.disk_is_slow = True
    ch.publish(b"2", key="q", properties=PERSISTENT)
    node.run()
    peek = Look(node)
    assert AWAIT_WRITE in peek.steps
    node.disk_is_slow = False
    peek.finish()
    assert bodies(peek) == [b"1", b"2"]


def test_peek_reports_a_damaged_segment() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1")
    fill(ch, b"2", b"3")
    damage(node, 70)
    peek = look(node)
    assert len(peek.search.problems) == 1
    assert peek.search.problems[0].startswith(segment_of(node))


def test_peek_skips_a_fully_read_segment() -> None:
    node = LateDiskNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-max-length": 5})
    with ch.peer.one_write():
        for body in (b"1", b"2", b"3", b"4", b"5"):
            ch.publish(body, key="q", properties=PERSISTENT)
    ch.must_get("q", no_ack=True)
    ch.publish(b"6", key="q", properties=PERSISTENT)
    node.run()
    assert bodies(look(node)) == [b"2", b"3", b"4", b"5", b"6"]


@pytest.mark.parametrize("durable", [True, False])
def test_peek_shows_the_delivery_count_of_a_requeued_paged_out_message(durable: bool) -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=durable, arguments={"x-delivery-limit": 9})
    ch.fill("q", *[b"%d" % number for number in range(6)], properties=PERSISTENT)
    for returns in (1, 2):
        tags = [ch.must_get("q").tag for _ in range(4)]
        ch.nack(tags[-1], multiple=True)
        node.advance(0.1)
        assert node.queue("q").line.ready.on_disk_count > 2
        assert [each.deliveries for each in look(node).messages()] == [returns] * 4 + [0, 0]


def numbered(node, count, size=1, **arguments):
    """Fill `q` with messages whose ids are `<0>`, `<1>`, ..., and return the channel."""
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=arguments)
    for start in range(0, count, 200):
        with ch.peer.one_write():
            for number in range(start, min(start + 200, count)):
                properties = Basic.Properties(delivery_mode=2, message_id=f"<{number}>")
                ch.publish(b"%d" % number + b" " * size, key="q", properties=properties)
        node.run()
    return ch


def numbers(found):
    return [int(body) for body in bodies(found)]


def on_disk(count, size):
    node = PagingNode()
    node.broker.memory.outbox.messages_max = 200
    return node, numbered(node, count, size)


def test_a_search_by_id_decodes_one_block_and_pages_nothing_in() -> None:
    node, _ = on_disk(600, 1000)
    ready = node.queue("q").line.ready
    before = (ready.on_disk_count, node.broker.memory.bytes)
    found = look(node, where={"id": "<555>"})
    assert numbers(found) == [555]
    assert found.search.examined_count == 600
    assert found.search.decoded_count <= 32
    assert (ready.on_disk_count, node.broker.memory.bytes) == before


def test_each_step_examines_few_of_many_unacknowledged_messages() -> None:
    node = MemoryNode()
    ch = numbered(node, 3 * WORK_PER_STEP)
    ch.consume("q", "c")
    node.run()
    assert node.queue("q").unacked_count == 3 * WORK_PER_STEP
    found = Look(node, 5, where={"body": "1499"})
    counts = [0, *(found.search.examined_count for _ in found.steps)]
    assert len(counts) > 3
    assert max(after - before for before, after in pairwise(counts)) <= WORK_PER_STEP
    assert numbers(found) == [1499]


@pytest.mark.parametrize("pages", [False, True])
def test_a_search_continues_where_its_step_limit_has_ended_it(pages) -> None:
    node = on_disk(1200, 100)[0] if pages else MemoryNode()
    ch = node.channel() if pages else numbered(node, 1200)
    for _ in range(3):
        ch.must_get("q")
    ch.nack(2)
    start, seen, calls = START, [], 0
    while start != END:
        found = look(node, 2000, where={}, start=start, steps_max=1)
        start, calls = found.search.end, calls + 1
        seen += [int(each.message.body) for each in found.messages() if each.position < start]
    assert seen == list(range(1200))
    assert calls > 1


@pytest.mark.parametrize("seed", range(12))
def test_a_message_that_stays_is_found_once_while_the_queue_changes(seed) -> None:
    random, node = Random(seed), PagingNode()
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 50} if seed % 2 else {}
    ch = numbered(node, 40, **retries)
    old = [ch.must_get("q") for _ in range(10)]
    found, acknowledged = Look(node, where={}), set()
    for _ in found.steps:
        if old and random.random() < 0.5:
            ch.nack(old.pop(random.randrange(len(old))).tag)
        for _ in range(random.randrange(4) * (seed % 3)):
            # The search may miss a message that is delivered and requeued, so none is.
            if (message := ch.get("q")) is not None and random.random() < 0.5:
                ch.ack(message.tag)
                acknowledged.add(int(message.body))
        node.advance(0.02)
    assert numbers(found) == sorted(set(numbers(found)))
    assert set(numbers(found)) | acknowledged == set(range(40))
    assert found.search.problems == []


def test_the_dead_letters_of_refused_publishes_are_all_found() -> None:
    node = MemoryNode()
    full = {"x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    node.channel().declare_queue("dead", durable=True)
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch = numbered(node, 1, **full, **dead)
    node.disk_is_slow = True
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q", properties=PERSISTENT)
    node.run()
    assert held_count(node.queue("q")) == 4
    assert numbers(look(node, where={})) == [0, 1, 2, 3]


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
def test_a_stream_is_searched_in_its_journal_and_its_segments(make_node) -> None:
    node = make_node()
    numbered(node, 700, **{"x-queue-type": "stream"})
    node.advance(0.1)
    assert bool(node.queue("q").stream.storage.segments()) == (make_node is PagingNode)
    assert numbers(look(node, 1000, where={})) == list(range(700))
    assert numbers(look(node, where={"id": "<650>"})) == [650]
    assert numbers(look(node, where={"older_than": "1h"})) == []
    assert numbers(look(node, where={"state": "delayed"})) == []


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
@pytest.mark.parametrize("field", ["body", "text"])
def test_escaped_text_is_found_and_a_compressed_body_is_reported(make_node, field) -> None:
    node, names = make_node(), [rb'"M\u00fcller"', "Müller".encode()]
    ch = numbered(node, 20)
    for body in names:
        ch.publish(body, key="q", properties=PERSISTENT)
        node.run()

    def outcome(**where):
        found = look(node, where=where)
        return bodies(found), found.search.problems

    assert outcome(**{field: "Müller"}) == (names, [])
    packed = Basic.Properties(delivery_mode=2, headers={"compression": "application/x-gzip"})
    ch.publish(b"?", key="q", properties=packed)
    numbered(node, 20)
    assert outcome(**{field: "Müller"}) == (names, [COMPRESSED])
    assert outcome(**{field: "Müller"}, id="other") == outcome(id="other") == ([], [])
    assert outcome(text="x-gzip") == ([b"?"], [])


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
def test_a_gzip_body_is_reported_even_if_no_property_declares_it(make_node) -> None:
    node = make_node()
    numbered(node, 20).publish(gzip.compress(b"hidden " * 9), key="q", properties=PERSISTENT)
    numbered(node, 20)
    assert look(node, where={"body": "hidden"}).search.problems == [COMPRESSED]


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_scheduled_messages_are_decoded_only_in_blocks_that_may_match(node, restarts) -> None:
    ch = declare(node)
    schedule(node, ch, *[delay for n in range(700_000, 700_200) for delay in (n, 0)], size=5000)
    press(node)
    assert len(ch.get_bodies("q")) == 200
    if restarts:
        node.restart(clean=True)
    found = look(node, where={"body": "700123"})
    assert [(int(each.message.body), each.state) for each in found.messages()] == [
        (700_123, "scheduled")
    ]
    assert found.search.decoded_count < 50
    assert list(map(int, bodies(look(node, 500, where={})))) == list(range(700_000, 700_200))
