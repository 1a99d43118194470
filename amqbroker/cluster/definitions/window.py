"""Limits the changes that the controller's backlogs (pace.py) have in flight.

The controller decides on more queues only as the members apply its earlier decisions. A client's
change therefore never waits behind thousands of placements.
"""

from collections import deque
from collections.abc import Collection
from typing import Final, final

from amqbroker.cluster.definitions.commit import CommitProtocol
from amqbroker.cluster.definitions.log import Change, Version
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.pace import WINDOW_TURNS

# The size of the window while a disk is slow, as a multiple of a turn's budget. Each commit then
# takes so long that a failover must need few.
SLOW_DISK_WINDOW_TURNS: Final = 64


@final
class ChangeWindow:
    """The paced changes that some member has not applied yet."""

    def __init__(self, commits: CommitProtocol, nodes: Nodes) -> None:
        self._commits = commits
        self._nodes = nodes
        self._pace = nodes.pace
        self.has_slow_disk = False
        # The version and the number of changes of each batch, oldest first.
        self._batches: deque[tuple[Version, int]] = deque()
        self._change_count = 0

    def next_batch(self, backlog: Collection[int]) -> list[int]:
        """Like `Pace.next_batch`, for as many queues as the window has space for."""
        controller = self._commits.controller
        if controller is None or self._nodes.election.is_resigning:
            return []
        unapplied = controller.unapplied_changes
        while self._batches and (not unapplied or self._batches[0][0].is_before(unapplied[0][0])):
            self._change_count -= self._batches.popleft()[1]
        turns = SLOW_DISK_WINDOW_TURNS if self.has_slow_disk else WINDOW_TURNS
        space = turns * self._pace.steps_per_turn - self._change_count
        return self._pace.next_batch(backlog, space)

    def propose(self, changes: list[Change]) -> None:
        """Replicate a batch of changes, if there are any."""
        if changes:
            self._commits.propose(changes)
            self._add_batch(len(changes))

    def replicate_applied(self, count: int) -> None:
        """Replicate a batch of `count` changes that the controller has already applied."""
        self._commits.replicate_changes()
        self._add_batch(count)

    def _add_batch(self, count: int) -> None:
        self._batches.append((self._commits.log.newest_version, count))
        self._change_count += count
