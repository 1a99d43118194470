"""The names of a virtual host's queues in sorted order, from which a page of a list is cut."""

from __future__ import annotations

from bisect import bisect_left, insort
from itertools import islice
from typing import final


@final
class SortedNames:
    """A set of names that is sorted on demand, in small steps.

    `names` lacks the recently added names until `sort_some` has returned False.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self._unsorted: dict[str, None] = {}

    def add(self, name: str) -> None:
        """Add a name that is not in the set."""
        self._unsorted[name] = None

    def remove(self, name: str) -> None:
        """Remove a name if it is in the set."""
        if name in self._unsorted:
            del self._unsorted[name]
            return
        position = bisect_left(self.names, name)
        if position < len(self.names) and self.names[position] == name:
            del self.names[position]

    def sort_some(self, count_max: int) -> bool:
        """Insert up to `count_max` added names into `names`. Return whether any remain."""
        for name in list(islice(self._unsorted, count_max)):
            del self._unsorted[name]
            insort(self.names, name)
        if self._unsorted:
            return True
        # A dict keeps its size when it is emptied.
        self._unsorted = {}
        return False
