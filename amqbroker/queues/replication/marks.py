"""The `redelivered` flags that a resigning leader passes on to its successor.

Deliveries are not replicated, so a new leader without this information must mark every message.
"""

from typing import TYPE_CHECKING, final

from mypy_extensions import i64

from amqbroker.store.ranges import difference, merged

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line


@final
class Marks:
    """The messages of one line, as sorted index ranges: all that its leader `held`, and those among
    them that are `unmarked`. `doubtful_until` is the field of `Line`.

    A message that is not listed counts as delivered, because its settlement may have been lost.
    """

    def __init__(
        self, held: list[tuple[int, int]], unmarked: list[tuple[int, int]], doubtful_until: i64
    ) -> None:
        self.held = held
        self.unmarked = unmarked
        self.doubtful_until: i64 = doubtful_until
        # After a failover, the value for `Horizon.inherited_due`.
        self.due_horizon: tuple[int, int] | None = None

    def add_arrivals(self, first: int, last: int, duplicates: list[int]) -> None:
        """Add the messages that the successor has accepted so far. `duplicates` has the indexes of
        the possible duplicates among them, in order.
        """
        if first <= last:
            self.held.append((first, last))
            self.unmarked.extend(difference([(first, last)], [(each, each) for each in duplicates]))
        if duplicates:
            self.doubtful_until = duplicates[-1] + 1


def marks_of(line: Line, held: list[tuple[int, int]], marked: list[QueueEntry]) -> Marks:
    """Return the marks of a line that has the indexes `held`. `marked` has the queue's entries that
    need the flag and are not ready.
    """
    entries = [entry for entry in line.ready.entries() if entry.redelivered]
    entries.extend([entry for entry in marked if entry.line is line])
    ranges = [(int(entry.index), int(entry.index)) for entry in entries]
    if line.log is not None:
        ranges.extend(line.log.backlog.redelivered.items())
    return Marks(held, difference(held, merged(ranges) if ranges else []), line.doubtful_until)
