"""Describes moves, so that one can continue on its queue's next leader or after a restart, and so
that one which a crash has interrupted is reported.
"""

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.state_records import WHOLE_NODE
from amqbroker.transfer.moves import PUBLISH

RECORD_PREFIX: Final = "move."
RUNNING_PREFIX: Final = "running_move."


class MoveRequest(NamedTuple):
    """The arguments that define a move."""

    vhost: str
    name: str
    destination: str = ""
    rate: int = 0
    limit: int = 0
    where: Mapping[str, object] = {}
    user: str = ""
    expires_at_ms: int = 0
    action: str = PUBLISH


class SuspendedMove(NamedTuple):
    """A move that has stopped between two batches, and continues in leader term `term` or later."""

    request: MoveRequest
    queue_id: int
    term: int
    moved_count: int
    # The index at which the move ends, by line id.
    end_indexes: dict[int, int]

    def encode(self) -> str:
        return json.dumps(self)

    def store(self, journal: Journal) -> None:
        """Keep the move for this node's next start."""
        journal.put_state(WHOLE_NODE, f"{RECORD_PREFIX}{self.queue_id}", self.encode().encode())


class RunningMove(NamedTuple):
    """The progress of a move after its latest batch. It is stored only while the move runs."""

    vhost: str
    name: str
    destination: str
    moved_count: int
    skipped_count: int
    remaining_count: int
    rate: int


def store_running_move(journal: Journal, queue_id: int, move: RunningMove | None) -> None:
    """Store the progress of a queue's move, or delete it."""
    record = b"" if move is None else json.dumps(move).encode()
    journal.put_state(WHOLE_NODE, f"{RUNNING_PREFIX}{queue_id}", record)


def take_interrupted_moves(journal: Journal) -> list[RunningMove]:
    """Load and delete the moves that were running when the node crashed."""
    return [RunningMove(*json.loads(text)) for text in _take_records(journal, RUNNING_PREFIX)]


def decode_move(text: str) -> SuspendedMove:
    """Decode the result of `SuspendedMove.encode`. Raises ManagementError."""
    try:
        fields: Any = json.loads(text)
        request, queue_id, term, moved_count, ends = fields
        indexes = {int(line_id): int(index) for line_id, index in ends.items()}
        return SuspendedMove(
            MoveRequest(*request), int(queue_id), int(term), int(moved_count), indexes
        )
    except ValueError, TypeError, AttributeError:
        raise ManagementError(BAD_ARGUMENT, "move does not describe a suspended move") from None


def take_stored_moves(journal: Journal) -> list[SuspendedMove]:
    """Load and delete the moves that the last stop has suspended."""
    return [decode_move(text) for text in _take_records(journal, RECORD_PREFIX)]


def _take_records(journal: Journal, prefix: str) -> list[str]:
    records = journal.state.by_queue.get(WHOLE_NODE, {})
    found = {name: record.decode() for name, record in records.items() if name.startswith(prefix)}
    for name in found:
        journal.put_state(WHOLE_NODE, name, b"")
    return list(found.values())
