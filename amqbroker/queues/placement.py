"""The nodes that have the messages of a mirrored queue, as the controller of the cluster has
decided."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table

# What a node is to a queue (`Queue.role`).
ALONE: Final = 0  # it has the messages, and no other node has copies
LEADER: Final = 1  # it leads the queue, and others may have copies
ELSEWHERE: Final = 2  # another node has the messages, or is to lead next

# A queue has fewer between two times that an operator gave definitions up (`Placement.leap`).
VERSIONS: Final = 1 << 32
TERMS: Final = 1 << 13


@final
class Placement:
    """One version of that.

    `leader` leads in this `term`, and only the `life` of its process that was known then: a leader
    that starts again needs another term. `copies` are the nodes that are to have the messages, the
    leader among them, and those in `in_sync` have all that was ever confirmed: any of them may
    lead. There were `most_in_sync` at once; a queue that is mirrored from its declaration on begins
    with the number of its copies.
    """

    __slots__ = ("copies", "in_sync", "leader", "life", "most_in_sync", "term", "version")

    def __init__(
        self,
        version: i64,
        term: i64,
        leader: str,
        life: i64,
        in_sync: list[str],
        copies: list[str],
        most_in_sync: i64 = 0,
    ) -> None:
        self.version: i64 = version
        self.term: i64 = term
        self.leader = leader
        self.life: i64 = life
        self.in_sync = in_sync
        self.copies = copies
        self.most_in_sync: i64 = max(most_in_sync, len(in_sync))

    def next(
        self, in_sync: list[str], copies: list[str], leader: str = "", life: i64 = 0
    ) -> Placement:
        """The next version; with a leader, in a new term."""
        term = self.term
        if leader:
            term += 1
        else:
            leader = self.leader
            life = int(self.life)
        return Placement(self.version + 1, term, leader, life, in_sync, copies, self.most_in_sync)

    def leap(self, era: i64) -> Placement:
        """The next version, behind all that were given up and that this node may not know. The
        leader begins a new term. `era` grows each time."""
        return Placement(
            max(self.version + VERSIONS, era * VERSIONS),
            max(self.term + TERMS, era * TERMS),
            self.leader,
            self.life,
            self.in_sync,
            self.copies,
            self.most_in_sync,
        )

    def table(self) -> Table:
        """The table in the queue's definition. The definition names the leader itself."""
        return {
            "version": int(self.version),
            "term": int(self.term),
            "life": int(self.life),
            "in_sync": list(self.in_sync),
            "copies": list(self.copies),
            "most": int(self.most_in_sync),
        }


def read_placement(leader: str, table: object) -> Placement | None:
    """The placement of a definition; None for a queue that is on one node."""
    if not isinstance(table, dict):
        return None
    return Placement(
        _number(table["version"]),
        _number(table["term"]),
        leader,
        _number(table["life"]),
        _texts(table["in_sync"]),
        _texts(table["copies"]),
        _number(table["most"]),
    )


def _number(value: object) -> int:
    assert isinstance(value, int), value
    return value


def _texts(value: object) -> list[str]:
    assert isinstance(value, list), value
    return [str(each) for each in value]
