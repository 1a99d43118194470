"""Divides the messages that a queue has at the start of an export into batches.

The broker keeps no state between two batches. The cursor has the part of each line that remains.
"""

import json
from collections.abc import Iterator
from typing import Final, NamedTuple, final, override

from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.search.collectors import Collector, Match, Position
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import ALL, held_count
from amqbroker.store.line_ids import rank_of
from amqbroker.transfer.packed_messages import pack_prefix
from amqbroker.transfer.selection import visible_header

# The memory after which a batch ends, and the size of the pieces in which it is sent.
BATCH_BYTES: Final = 8 * 1024 * 1024
PIECE_BYTES: Final = 48 * 1024


class Remainder(NamedTuple):
    """The messages of one line from a position onward. `end` is the first index that is too new."""

    line: int
    start: int
    serial: int
    end: int


def message_count(queue: Queue) -> int:
    """Return the number of messages that an export without a filter must find."""
    if queue.stream is not None and queue.watermark is not None:
        return held_count(queue) - int(queue.watermark.count)
    return held_count(queue)


def first_cursor(queue: Queue) -> str:
    lines = [Remainder(-rank_of(line.id), 0, 0, line.next_index) for line in queue.lines()]
    return encode_cursor(queue, lines)


def encode_cursor(queue: Queue, remainders: list[Remainder]) -> str:
    return json.dumps([queue.id, remainders]) if remainders else ""


def parse_cursor(cursor: str) -> tuple[int, list[Remainder]]:
    """Return the id of the queue and the remainders of its lines. Raises ManagementError."""
    try:
        queue_id, lines = json.loads(cursor)
        remainders = [Remainder(*line) for line in lines]
        if remainders and all(
            all(type(field) is int for field in each) and 0 <= each.start <= each.end < ALL
            for each in remainders
        ):
            return queue_id, remainders
    except ValueError, TypeError, RecursionError:
        pass
    raise ManagementError(BAD_ARGUMENT, "the cursor is not one that an export has returned")


@final
class ExportBatch(Collector):
    """Keeps the first matches of a remainder, up to BATCH_BYTES, but at least one."""

    def __init__(self, remainder: Remainder) -> None:
        # The dead letters of refused publishes have the index of the next message.
        self.bound = (remainder.line, remainder.end, ALL)
        self._too_new = (remainder.line, remainder.end, 0)
        self._messages: dict[Position, Message] = {}
        self._bytes = 0
        self._bytes_max = BATCH_BYTES
        # The first match that is left for the next batch.
        self._next: Position | None = None

    @override
    def add(self, match: Match) -> None:
        position = match.position
        if position == self._too_new or position > self.bound or position in self._messages:
            return
        self._messages[position] = match.message
        self._bytes += match.message.cost
        if self._bytes > self._bytes_max and len(self._messages) > 1:
            self._trim()
        elif match.message.cost > BATCH_BYTES and position < self._too_new:
            # The search must not read another message, which may be as large.
            self.bound, self._next = (*position[:2], ALL), (position[0], position[1] + 1, 0)

    def _trim(self) -> None:
        positions = sorted(self._messages)
        while self._bytes > BATCH_BYTES and len(positions) > 1:
            self._next = positions.pop()
            self._bytes -= self._messages.pop(self._next).cost
        if self._next is not None:
            line, index, serial = self._next
            self.bound = (line, index, serial - 1)
        # Unacknowledged messages arrive in any order, and must not cause a sort each.
        self._bytes_max = 2 * BATCH_BYTES

    def end_at(self, end: Position) -> Position:
        """Give up the matches from `end` onward, and return where the next batch starts."""
        if end <= self.bound:
            self._messages = {at: each for at, each in self._messages.items() if at < end}
        return end if self._next is None else min(end, self._next)

    def count(self) -> int:
        return len(self._messages)

    def pieces(self) -> Iterator[bytes]:
        """Yield the packed messages in small pieces, and free them meanwhile."""
        piece = bytearray()
        for position in sorted(self._messages):
            message = self._messages[position]
            body = message.body
            piece += pack_prefix(message.address, visible_header(message), len(body))
            for start in range(0, len(body) or 1, PIECE_BYTES):
                piece += body[start : start + PIECE_BYTES]
                if len(piece) >= PIECE_BYTES:
                    yield bytes(piece)
                    piece.clear()
            del self._messages[position], message, body
        yield bytes(piece)
