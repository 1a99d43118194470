"""Reading paged-out message bodies."""

import pytest

from amqbroker.queues.evicted import EvictedMessageReader
from tests.queues.groups import declare
from tests.support.node import MemoryNode


def blocked_on_disk(size, count):
    """Return a node whose queue `q` has `count` blocked messages in one segment."""
    node = MemoryNode()
    ch = node.channel()
    declare(ch)
    ch.consume("q")
    with ch.peer.one_write():
        for number in range(count + 1):
            ch.publish((b"%d" % number).ljust(size), key="q", headers={"customer": "a"})
    ch.sync("q")
    memory = node.broker.memory
    memory.bytes_max, memory.segment_messages_min = 0, 2
    ch.sync("q")
    node.advance(1)
    entries = node.queue("q").groups.entries.entries()
    assert [entry.message.is_evicted() for entry in entries] == [True] * count
    return node, entries


def read(node, absent, entry, change=lambda data: data):
    """Read an entry's message from disk. Return the message or None, and the number of reads."""
    reads = 0
    while (message := absent.find(entry.line, entry.index)) is None:
        piece = absent.next_piece(entry.line, entry.index)
        if piece is None:
            break
        absent.piece_read(change(node._disk.read_at(piece.name, piece.offset, piece.length)))
        reads += 1
    return message, reads


@pytest.mark.parametrize(("size", "count", "reads_max"), [(1000, 300, 20), (100_000, 3, 6)])
def test_reading_evicted_messages_in_order_scans_the_segment_once(size, count, reads_max):
    node, entries = blocked_on_disk(size, count)
    absent = EvictedMessageReader()
    found = [read(node, absent, entry) for entry in entries]
    assert [int(message.body) for message, _ in found] == list(range(1, count + 1))
    assert sum(reads for _, reads in found) <= reads_max
    assert int(read(node, absent, entries[0])[0].body) == 1


@pytest.mark.parametrize("change", [lambda data: b"", lambda data: bytes(len(data))])
def test_a_lookup_in_a_corrupt_segment_terminates(change):
    node, entries = blocked_on_disk(1000, 10)
    assert read(node, EvictedMessageReader(), entries[3], change)[0] is None


def test_damage_is_reported_with_its_file_and_offset():
    node, entries = blocked_on_disk(1000, 10)
    absent = EvictedMessageReader()
    read(node, absent, entries[3], lambda data: bytes(len(data)))
    (name,) = node._disk.segments
    assert absent.problems[0].startswith(f"{name}, offset ")


def test_a_failed_lookup_does_not_affect_the_next_one():
    node, entries = blocked_on_disk(1000, 10)
    absent = EvictedMessageReader()
    assert read(node, absent, entries[3], lambda data: b"")[0] is None
    # A caller may ask for a piece twice, for example after a failed read.
    assert absent.next_piece(entries[4].line, entries[4].index) is not None
    assert int(read(node, absent, entries[4])[0].body) == 5
