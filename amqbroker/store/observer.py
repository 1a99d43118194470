"""The interface of an object that hears of all changes in the log of one line, because other nodes
have copies."""

from __future__ import annotations

from mypy_extensions import i64

from amqbroker.message import Entry


class LogObserver:
    """Follows one `QueueLog`, which calls these methods and no others."""

    __slots__ = ()

    def appended(self, entry: Entry) -> None:
        """This entry will be in the next batch."""
        raise NotImplementedError

    def settled(self, first: i64, last: i64) -> None:
        """Entries with these indexes are done with, so far as there were any."""
        raise NotImplementedError

    def moved(self, entry: Entry) -> None:
        """This entry goes from the journal to a segment."""
        raise NotImplementedError

    def returned(self, entry: Entry) -> None:
        """This entry was delivered and came back."""
        raise NotImplementedError

    def has_any(self, first: i64, last: i64) -> bool:
        """Whether any of these indexes is of a message in the journal."""
        raise NotImplementedError
