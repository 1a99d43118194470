"""The cases of the matrix: a covering set of files, faults, roles, moments and encryption."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from typing import Final

JOURNALS: Final = ("journal-first", "journal-middle", "journal-last")
SEGMENTS: Final = ("queue-segment", "stream-segment")
MARK, SNAPSHOT, SNAPSHOT_COPY, NODE_ID = "mark", "snapshot", "snapshot-copy", "node.id"
FILES: Final = (*JOURNALS, MARK, SNAPSHOT, SNAPSHOT_COPY, *SEGMENTS, NODE_ID)
# Stands for the file in faults that affect all files.
DIRECTORY: Final = "directory"

FLIP, ZERO, TRUNCATE, DELETE = FILE_FAULTS = ("flip", "zero", "truncate", "delete")
READ_ERROR, WRITE_ERROR, SYNC_ERROR = IO_ERRORS = ("read-error", "write-error", "sync-error")
LOST_TAIL, REVERT, EMPTY = "lost-tail", "revert", "empty"
# Checks the matrix itself.
NO_FAULT: Final = "none"

LEADER, MIRROR = ROLES = ("leader", "mirror")
RUNNING, RESTART, SHUTDOWN, POWER_CUT = MOMENTS = ("running", "restart", "shutdown", "power-cut")
PLAIN, ENCRYPTED = STORAGES = ("plain", "encrypted")


@dataclass(frozen=True)
class Case:
    """One fault on one node. `role` is the node's role in all replicated queues."""

    file: str
    fault: str
    role: str
    moment: str
    storage: str

    def __str__(self) -> str:
        return " ".join(self.words)

    @property
    def words(self) -> tuple[str, ...]:
        return (self.file, self.fault, self.role, self.moment, self.storage)

    @property
    def may_change_id(self) -> bool:
        """Whether the node may return as a new member. A backup has no node.id either."""
        return self.fault == EMPTY or (self.file, self.fault) == (NODE_ID, DELETE)

    @property
    def may_lose_unreplicated(self) -> bool:
        """Whether the fault can destroy the only copy of an unreplicated message."""
        if self.file in JOURNALS:
            return self.moment != RUNNING
        return self.fault in (LOST_TAIL, REVERT) or self.may_change_id


def _file_cases() -> Iterator[Case]:
    """Yield every pair of file and fault.

    Every file meets both roles and both kinds of storage, and every combination of moment, role and
    storage occurs.
    """
    for (row, file), (column, fault) in product(enumerate(FILES), enumerate(FILE_FAULTS)):
        moment = MOMENTS[(row + column) % 4]
        if (file, moment) == (NODE_ID, RUNNING):
            # A node reads its id only at startup.
            moment = RESTART
        role = ROLES[(column + row // 2) % 2]
        yield Case(file, fault, role, moment, STORAGES[(column // 2 + row // 4) % 2])


MATRIX: Final = (
    *_file_cases(),
    Case("queue-segment", READ_ERROR, LEADER, RUNNING, PLAIN),
    Case("stream-segment", READ_ERROR, MIRROR, RUNNING, ENCRYPTED),
    Case("journal-middle", READ_ERROR, LEADER, RESTART, ENCRYPTED),
    Case(SNAPSHOT, READ_ERROR, MIRROR, POWER_CUT, PLAIN),
    Case(DIRECTORY, WRITE_ERROR, LEADER, RUNNING, PLAIN),
    Case(DIRECTORY, WRITE_ERROR, MIRROR, RUNNING, ENCRYPTED),
    Case(DIRECTORY, SYNC_ERROR, LEADER, RUNNING, ENCRYPTED),
    Case(DIRECTORY, SYNC_ERROR, MIRROR, RUNNING, PLAIN),
    Case(DIRECTORY, LOST_TAIL, LEADER, POWER_CUT, PLAIN),
    Case(DIRECTORY, LOST_TAIL, MIRROR, POWER_CUT, ENCRYPTED),
    Case(DIRECTORY, LOST_TAIL, LEADER, RESTART, ENCRYPTED),
    Case(DIRECTORY, REVERT, MIRROR, RESTART, PLAIN),
    Case(DIRECTORY, REVERT, LEADER, SHUTDOWN, PLAIN),
    Case(DIRECTORY, REVERT, LEADER, POWER_CUT, ENCRYPTED),
    Case(DIRECTORY, EMPTY, MIRROR, RUNNING, PLAIN),
    Case(DIRECTORY, EMPTY, LEADER, SHUTDOWN, ENCRYPTED),
    Case(DIRECTORY, EMPTY, LEADER, POWER_CUT, PLAIN),
)
# Spread over the matrix, so that every kind of fault and every moment occurs.
SAMPLE: Final = tuple(MATRIX[at] for at in (0, 5, 11, 12, 17, 26, 29, 34, 36, 40, 42, 45, 47, 51))


def every_case() -> Iterator[Case]:
    """Yield the full product, including cases without a fault."""
    kinds = [
        *product(FILES, FILE_FAULTS),
        # A node overwrites the mark in place, which on a real disk ends a read error.
        *((file, READ_ERROR) for file in FILES if file != MARK),
        *product([DIRECTORY], (WRITE_ERROR, SYNC_ERROR, LOST_TAIL, REVERT, EMPTY, NO_FAULT)),
    ]
    for (file, fault), role, moment, storage in product(kinds, ROLES, MOMENTS, STORAGES):
        if moment == RUNNING:
            is_possible = fault not in (LOST_TAIL, REVERT) and file != NODE_ID
        else:
            is_possible = fault not in (WRITE_ERROR, SYNC_ERROR)
        if is_possible:
            yield Case(file, fault, role, moment, storage)
