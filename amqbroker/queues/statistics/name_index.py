"""Sorts the names of queues into categories, by the properties that every node knows.

A node has few categories, however many queues it has. A list of queues that is filtered or sorted
by one of these properties is therefore a merge of a few sorted lists (api/listings/queue_pages.py).
"""

from bisect import bisect_left, insort
from itertools import islice
from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.statistics.figures import line_bytes

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue, QueueHost

# In place of a leader's id, stands for the queues that this node serves.
THIS_NODE: Final = ""

# More names than this are merged into a new list, which is cheaper than inserting each.
INSERTED_NAMES_MAX: Final = 50


@final
class SortedNames:
    """A set of names that is sorted on demand, in small steps.

    `names` lacks the recently added names until `sort_some` has returned False.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self._unsorted: dict[str, None] = {}

    def count(self) -> int:
        """Return the number of names, sorted or not."""
        return len(self.names) + len(self._unsorted)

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
        added = sorted(islice(self._unsorted, count_max))
        for name in added:
            del self._unsorted[name]
        if len(added) > INSERTED_NAMES_MAX:
            self.names = merged(self.names, added)
        else:
            for name in added:
                insort(self.names, name)
        if self._unsorted:
            return True
        # A dict keeps its size when it is emptied.
        self._unsorted = {}
        return False


def merged(many: list[str], few: list[str]) -> list[str]:
    """Merge two sorted lists, without comparing most items of the first."""
    found: list[str] = []
    start = 0
    for name in few:
        if start < len(many) and many[start] < name:
            end = bisect_left(many, name, start)
            found.extend(many[start:end])
            start = end
        found.append(name)
    found.extend(many[start:])
    return found


def properties_of(queue: Queue) -> tuple[object, ...]:
    """Return a key that is equal for the queues of one category."""
    return (
        queue.vhost,
        queue.type,
        queue.durable,
        queue.auto_delete,
        queue.owner != 0,
        _policy_name(queue),
        queue.settings().is_paused,
        _leader(queue),
    )


def _policy_name(queue: Queue) -> str:
    policy = queue.rules.policy
    return "" if policy is None else policy.name


def _leader(queue: Queue) -> str:
    return queue.leader if not queue.is_served() else THIS_NODE


@final
class Category:
    """The names of the queues that have the same properties as `queue` has now."""

    def __init__(self, queue: Queue) -> None:
        assert queue.vhost is not None, queue.name
        self.key = properties_of(queue)
        # In an import cycle, mypyc may check the users of these attributes before it infers them.
        self.vhost: QueueHost = queue.vhost
        self.type_name: str = queue.type.name
        self.is_durable: bool = queue.durable
        self.is_auto_delete: bool = queue.auto_delete
        self.is_exclusive: bool = queue.owner != 0
        self.policy: str = _policy_name(queue)
        self.is_paused: bool = queue.settings().is_paused
        self.leader: str = _leader(queue)
        self.line_bytes: int = int(line_bytes(queue))
        self.names = SortedNames()


@final
class Categories:
    """The categories of a node's queues. None of them is empty."""

    def __init__(self) -> None:
        self.by_key: dict[tuple[object, ...], Category] = {}

    def update(self, queue: Queue, before: Category | None) -> Category:
        """Move a queue from the category `before` to its current one, and return that."""
        key = properties_of(queue)
        category = self.by_key.get(key)
        if category is None:
            category = Category(queue)
            self.by_key[key] = category
        if category is not before:
            self.remove(queue, before)
            category.names.add(queue.name)
        return category

    def remove(self, queue: Queue, category: Category | None) -> None:
        """Remove a queue from its category, if it has one."""
        if category is not None:
            category.names.remove(queue.name)
            if category.names.count() == 0:
                del self.by_key[category.key]
