"""The interface by which a queue tells of its changes, to keep the copies on other nodes up to
date."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line


class Replicator:
    """Is told of all that changes in one queue, whose leader this node is."""

    def line_made(self, line: Line) -> None:
        """The first message of a priority comes."""
        raise NotImplementedError

    def appended(self, line: Line, entry: QueueEntry) -> None:
        """A message came."""
        raise NotImplementedError

    def settled(self, line: Line, first: i64, last: i64) -> None:
        """Hear that the messages with these indexes are settled."""
        raise NotImplementedError

    def has_stored(self, position: i64) -> bool:
        """Whether all in-sync replicas have the messages up to this journal position on disk."""
        raise NotImplementedError

    def returned(self, line: Line, entry: QueueEntry) -> None:
        """This one came back, and its deliveries count."""
        raise NotImplementedError
