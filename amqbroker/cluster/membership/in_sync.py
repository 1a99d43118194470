"""The in-sync set: the nodes that must store a change before it is committed.

The same rule applies to cluster members, where the register is the authority, and to queue
replicas, where the controller is. The set consists of the nodes that the authority has recorded,
plus every node proposed since then. A proposal may take effect even if its response is lost, so
proposed nodes are dropped only when a newer version arrives.
"""

from __future__ import annotations

from typing import final


@final
class InSyncSet:
    """The nodes recorded as in sync, and the nodes proposed since."""

    __slots__ = ("proposed", "recorded", "version")

    def __init__(self, version: int, recorded: frozenset[str]) -> None:
        self.version = version
        self.recorded = recorded
        self.proposed: frozenset[str] = frozenset()

    def propose(self, members: frozenset[str]) -> None:
        """Add nodes that are about to be proposed to the authority."""
        self.proposed |= members

    def update(self, version: int, recorded: frozenset[str]) -> bool:
        """Adopt the authority's set if its version is newer, and return whether it was."""
        if version <= self.version:
            return False
        self.version = version
        self.recorded = recorded
        self.proposed = frozenset()
        return True

    def all(self) -> frozenset[str]:
        """Return all nodes that must store a change before it is committed."""
        return self.recorded | self.proposed
