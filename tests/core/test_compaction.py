"""Compaction frees old journal files, whichever kind of live entries they contain."""

from __future__ import annotations

import pytest
from pamqp.commands import Basic
from pamqp.common import FieldTable

from amqbroker.core.compaction import compact_file
from amqbroker.store.compaction_policy import FILES_MAX
from tests.support.cluster import replicas
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import fill, press


def test_what_keeps_the_oldest_journal_file_is_moved(node: MemoryNode, ch: Channel) -> None:
    """A message that waits, one that is out, and one that came back; in order afterwards."""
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


def test_a_file_that_hardly_anything_lives_in_goes_at_once(node: MemoryNode, ch: Channel) -> None:
    """A start reads all files: one queue that nobody takes from must not keep those of others."""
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


def test_a_long_queue_that_rests_is_written_once_more_and_never_again(
    node: MemoryNode, ch: Channel
) -> None:
    """Dead letters that wait for somebody must not go from file to file."""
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


def test_a_file_that_large_messages_live_in_stays_for_a_while(
    node: MemoryNode, ch: Channel
) -> None:
    """To write them with each file once more would be as much again."""
    journal = node.broker.journal
    journal.file_bytes_max = 20_000
    fill(ch, bytes(5000))
    ch.declare_queue("busy", durable=True)
    for _ in range(60):
        ch.publish(bytes(500), key="busy", properties=PERSISTENT)
        ch.must_get("busy", no_ack=True)
        node.advance(0.1)
    assert min(node._disk.files) == 1


def test_what_was_settled_meanwhile_is_not_moved(node: MemoryNode, ch: Channel) -> None:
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


def test_the_disk_rests_however_much_is_out_for_delivery(node: MemoryNode, ch: Channel) -> None:
    """More than the files that are kept anyway: writing it once more would gain nothing."""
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


def test_a_long_queue_that_is_in_newer_files_stays_in_memory(node: MemoryNode, ch: Channel) -> None:
    """Only what keeps an old file is moved."""
    journal = node.broker.journal
    fill(ch, b"old")
    old = journal._file.number
    journal.file_bytes_max = 1
    ch.declare_queue("long", durable=True)
    journal.file_bytes_max = 1 << 30
    ch.fill("long", *[b"%d" % number for number in range(300)], properties=PERSISTENT)
    node.run()
    compact_file(node.broker, old)
    node.advance(1.0)
    assert node.queue("long").line.ready.on_disk_count == 0
    assert old not in journal.files_by_number or journal.files_by_number[old].live_count == 0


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


def test_a_dead_letter_behind_one_on_disk_keeps_no_old_file(node: MemoryNode, ch: Channel) -> None:
    """It waits for a full queue, and is still its old queue's."""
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
    broker.dead_letters.blocked_max = 5
    ch.publish(b"in memory", key="q", properties=PERSISTENT)
    tags.append(ch.must_get("q").tag)
    node.paused = True
    for tag in (*tags[:100], tags[-1]):
        ch.reject(tag, requeue=False)
    node.paused = False
    node.run()
    assert node.queue("q").loading_dead_letters()
    broker.journal.file_bytes_max = 20_000
    ch.declare_queue("other", durable=True)
    for _ in range(60):
        for _ in range(20):
            ch.publish(bytes(1000), key="other", properties=PERSISTENT)
        ch.get_bodies("other")
        node.advance(1)
    assert len(node._disk.files) < 10


@pytest.mark.parametrize("file_bytes_max", [2000, 20_000], ids=["crowded", "sparse"])
@pytest.mark.parametrize("arguments", [{}, {"x-message-deduplication": True}])
def test_an_idle_message_keeps_no_journal_files_of_mirrors(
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
