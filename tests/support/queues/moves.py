"""Runs a move between two queues of an in-memory node."""

from amqbroker.management.search.collectors import Extent
from amqbroker.management.search.walk import Search
from amqbroker.transfer.moves import PUBLISH, Move
from amqbroker.transfer.selection import Selection
from tests.support.node import MemoryNode
from tests.support.queues.peeking import steps


def begin(node: MemoryNode, source: str, target: str = "", **where: object) -> Move:
    """Create a move, without taking any messages yet."""
    queue = node.queue(target) if target else None
    return Move(node.broker, node.vhost(), node.queue(source), queue, Selection(where))


def begin_at_matches(node, source, target, action=PUBLISH, **where):
    """Create a move that visits only the matches of a search."""
    extent, selection, queue = Extent(), Selection(where), node.queue(source)
    list(steps(node, Search(node.broker, queue, selection, extent)))
    destination = node.queue(target) if target else None
    indexes = dict(extent.indexes)
    return Move(node.broker, node.vhost(), queue, destination, selection, None, action, indexes)


def carry_out(node: MemoryNode, move: Move, count: int = 100) -> int:
    """Move up to `count` messages, and return the number that did not arrive."""
    move.send_batch(count, 1000)
    node.run()
    assert move.is_batch_resolved()
    refused = len(move.settle())
    node.run()
    return refused


def finish(node, move):
    """Run a move to completion."""
    for _ in range(1000):
        if move.is_done:
            break
        carry_out(node, move)
    assert move.is_done
    move.end()
    node.run()
