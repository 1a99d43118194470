"""Tracks how many queues each node leads.

The queues are counted once and the counts are then updated incrementally, so that declaring a queue
takes constant time.
"""

from __future__ import annotations

from typing import final

from amqbroker.core.broker import Broker


@final
class LeaderCounts:
    """The number of queues that each node leads."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._counts: dict[str, int] = {}
        self._is_counted = False

    def counts_for(self, members: list[str]) -> dict[str, int]:
        """Return a new dict with the number of queues that each of these nodes leads."""
        if not self._is_counted:
            self._is_counted = True
            self._counts = {}
            for queue in self._broker.queues_by_id.values():
                self.leader_changed("", queue.leader)
        return {member: self._counts.get(member, 0) for member in members}

    def leader_changed(self, before: str, leader: str) -> None:
        """Record that a queue's leader changed from node `before` to node `leader`.

        `before` is empty if the queue is new, and `leader` is empty if the queue was deleted.
        """
        if self._is_counted and before != leader:
            self._counts[before] = self._counts.get(before, 0) - 1
            self._counts[leader] = self._counts.get(leader, 0) + 1

    def invalidate(self) -> None:
        """Invalidate the counts after many leaders have changed."""
        self._is_counted = False
