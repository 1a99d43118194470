"""The interface through which replication is notified of changes to a `QueueLog`."""

from __future__ import annotations

from mypy_extensions import i64

from amqbroker.message import Entry


class LogObserver:
    """An observer of one `QueueLog`."""

    __slots__ = ()

    def appended(self, entry: Entry) -> None:
        """Handle an entry that was added to the next batch."""
        raise NotImplementedError

    def settled(self, first: i64, last: i64) -> None:
        """Handle a settled range, which may include indexes that have no entry."""
        raise NotImplementedError

    def moved(self, entry: Entry) -> None:
        """Handle an entry that moves from the journal to a segment."""
        raise NotImplementedError

    def requeued(self, entry: Entry) -> None:
        """Handle an entry that was requeued after a delivery."""
        raise NotImplementedError

    def has_any(self, first: i64, last: i64) -> bool:
        """Return whether the journal holds a message with an index from `first` to `last`."""
        raise NotImplementedError
