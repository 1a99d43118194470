"""A segment block that was modified stops its queue, and nothing is lost or skipped."""

from collections.abc import Callable

import pytest

from amqbroker.queues.paging.page_in import READ_ATTEMPTS_MAX, READ_RETRY_DELAY_S
from amqbroker.store.encryption.keyring import TAMPERED_BLOCK
from tests.support.cluster import at_rest
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.paging import small_memory
from tests.support.cluster.replicas import declared, in_sync
from tests.support.node import MemoryNode
from tests.support.queues.paging import COUNT, PagingNode, fill, numbers, rejected, segment_of
from tests.support.store import keys
from tests.support.transports import NodeBroker

# Longer than the retries after which an unreadable segment counts as lost.
LONG_S = (READ_ATTEMPTS_MAX + 5) * READ_RETRY_DELAY_S


@pytest.fixture(autouse=True)
def encrypted_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "ALWAYS_ENCRYPTED", True)


def tamper(node: NodeBroker, name: str, block: int) -> Callable[[], None]:
    """Modify a block of a segment, and return a function that restores the file."""
    segments = node._disk.segments
    original = segments[name]
    segments[name] = bytearray(keys.tampered(bytes(original), block))
    return lambda: segments.update({name: original})


@pytest.mark.parametrize("read_bytes", [1, 1 << 20], ids=["own-read", "shared-read"])
def test_a_tampered_segment_stops_only_its_queue(read_bytes: int) -> None:
    node = PagingNode()
    channel = node.channel()
    fill(channel, b"1", b"2", b"3", b"4")
    fill(channel, b"other", queue="other")
    node.broker.memory.read_bytes = read_bytes
    node.broker.memory.bytes_max = 1 << 30
    restore = tamper(node, segment_of(node), 1)
    assert channel.get_bodies("q") == [b"1"]
    assert channel.get_bodies("other") == [b"other"]
    node.advance(LONG_S)
    assert node.queue("q").ready_count() == 3
    assert len([line for line in node.log_lines if TAMPERED_BLOCK in line]) == 1
    restore()
    node.advance(READ_RETRY_DELAY_S)
    assert channel.get_bodies("q") == [b"2", b"3", b"4"]


@pytest.mark.parametrize("position", [0, 10, 50], ids=["marker", "header", "records"])
def test_one_flipped_byte_stops_a_queue_until_damage_may_be_skipped(position: int) -> None:
    node = PagingNode()
    channel = node.channel()
    fill(channel, b"1", b"2", b"3")
    segments, name = node._disk.segments, segment_of(node)
    segments[name][keys.blocks_of(bytes(segments[name]))[1][0] + position] ^= 1
    assert channel.get_bodies("q") == [b"1"]
    node.advance(LONG_S)
    assert node.queue("q").ready_count() == 2
    assert len([line for line in node.log_lines if "encryption.on_damage" in line]) == 1
    node.broker.journal.format.keyring.skips_damage = True
    node.advance(READ_RETRY_DELAY_S)
    assert channel.get_bodies("q") == [b"3"]


def test_a_purge_restarts_a_queue_with_a_tampered_segment() -> None:
    node = PagingNode()
    channel = node.channel()
    fill(channel, b"1", b"2")
    tamper(node, segment_of(node), 0)
    assert channel.get("q") is None
    assert channel.purge("q") == 2
    fill(channel, b"3")
    node.advance(LONG_S)
    assert channel.get_bodies("q") == [b"3"]


@pytest.mark.long
def test_dead_letters_wait_for_a_tampered_segment() -> None:
    node = MemoryNode()
    channel = node.channel()
    tags = rejected(node, channel)
    restore = tamper(node, segment_of(node), 1)
    channel.nack(tags[-1], multiple=True, requeue=False)
    node.advance(LONG_S)
    assert node.queue("dead").ready_count() < COUNT
    restore()
    node.advance(READ_RETRY_DELAY_S)
    assert numbers(channel) == list(range(COUNT))


@pytest.mark.long
def test_a_tampered_segment_of_a_leader_is_repaired_from_a_mirror() -> None:
    cluster = MemoryCluster()
    small_memory(cluster)
    channel = declared(cluster, "b")
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    channel.confirm()
    for number in range(30):
        channel.publish(b"%10000d" % number, key="q")
    channel.expect_confirms(30)
    leader = cluster.nodes["b"]
    tamper(leader, max(leader._disk.segments), -1)
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert in_sync(cluster) == "abc"
    at_rest.check_copies(cluster)
    assert [int(body) for body in channel.get_bodies("q")] == list(range(30))
