"""Nodes that page out every message, and helpers that fill and damage their segments."""

from pamqp.common import FieldTable

from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode, core
from tests.support.peer import Channel

COUNT = 600


class PagingNode(MemoryNode):
    """A node that pages out every waiting message."""

    def _start(self) -> None:
        super()._start()
        page_out_everything(core(self.node).memory)


def page_out_everything(memory) -> None:
    """Set a node's memory limits so that it pages out every waiting message."""
    memory.bytes_max = 0
    memory.read_bytes = 1
    memory.outbox.messages_max = 3
    memory.eager_spill_bytes = 0
    memory.head_eviction_min_bytes = 1
    memory.segment_messages_min = 2
    memory.packed_group_min = 1


class LateDiskNode(PagingNode):
    """A node that pages out every waiting message, and takes one turn to write each batch."""

    def _write_journal(self) -> bool:
        if self._batch is None:
            self._batch = self.node.take_batch(self.now)
            return self._batch is not None
        return super()._write_journal()


def press(node: MemoryNode) -> None:
    """Set the message memory limit to zero, and let paging run."""
    memory = node.broker.memory
    memory.bytes_max = 0
    memory.head_eviction_min_bytes = 1
    node.queue("q").wake()
    node.run()
    node.advance(0.1)


def fill(ch: Channel, *bodies: bytes, queue: str = "q", durable: bool = True) -> None:
    """Declare a queue, and publish persistent messages to it."""
    ch.declare_queue(queue, durable=durable)
    for body in bodies:
        ch.publish(body, key=queue, properties=PERSISTENT)
    ch.sync(queue)


def segment_of(node: MemoryNode, number: int = 1) -> str:
    """Return the file name of a segment of the queue `q`."""
    return f"queues/{node.queue('q').id}-{number}.seg"


def damage(node: MemoryNode, offset: int, number: int = 1) -> None:
    """Flip one bit in a segment."""
    segments = node._disk.segments
    data = bytearray(segments[segment_of(node, number)])
    data[offset] ^= 1
    segments[segment_of(node, number)] = bytes(data)


def rejected(node: MemoryNode, ch: Channel, arguments: FieldTable | None = None) -> list[int]:
    """Fill the queue `q`, get every message without acking, and evict them all from memory.

    Return the delivery tags. The queue dead-letters to the queue `dead`.
    """
    ch.declare_queue("dead", durable=True)
    dies: FieldTable = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", durable=True, arguments={**dies, **(arguments or {})})
    for number in range(COUNT):
        ch.publish(b"%d " % number + bytes(1000), key="q", properties=PERSISTENT)
    tags = [ch.must_get("q").tag for _ in range(COUNT)]
    press(node)
    assert node.broker.memory.evicted_unacked_count == COUNT
    return tags


def numbers(ch: Channel, name: str = "dead") -> list[int]:
    """Drain a queue, and return the number at the start of each body."""
    return [int(body.split(b" ")[0]) for body in ch.get_bodies(name)]


def count_reads(node: MemoryNode) -> list[str]:
    """Return a list that records the segment name of every later read."""
    reads: list[str] = []
    read_at = node._disk.read_at

    def counting(name: str, offset: int, length: int) -> bytes:
        reads.append(name)
        return read_at(name, offset, length)

    node._disk.read_at = counting
    return reads


def fail_sector_read(node: MemoryNode) -> None:
    """Fail the first of the reads into which the node has divided a failed read."""
    (request,) = node.node.take_reads()
    node.node.messages_read(request, None, "Input/output error", node.now)
