"""Reads the messages of an in-memory queue without consuming them."""

from __future__ import annotations

from amqbroker.management.peeking import Peek
from tests.support.node import MemoryNode


def look(node: MemoryNode, count: int = 100, queue: str = "q") -> Peek:
    """Run a peek to completion."""
    peek = Peek(node.queue(queue), count)
    while (piece := peek.next_piece()) is not None:
        peek.piece_read(node._disk.read_at(piece.name, piece.offset, piece.length))
    return peek


def bodies(peek: Peek) -> list[bytes]:
    return [seen.message.body for seen in peek.messages()]
