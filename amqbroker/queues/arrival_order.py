"""Finds the oldest message of a queue with default priorities, which `drop-head` drops.

Indexes order only the messages of one line. The leader therefore numbers the *runs* of messages
that arrive for one line in succession:

    arrival   a  b  c9  d9  e
    run       1  1  2   2   3

The runs are not stored. Messages from before a restart or a failover are older than all runs, and
are ordered by their sampled arrival times (statistics/arrivals.py), and then lowest priority first.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The runs of delivered messages are forgotten whenever a line has this many more.
PRUNE_INTERVAL: Final = 64
# Beyond this number of runs in a line, neighbours are merged, and their order becomes approximate.
RUNS_MAX: Final = 256 * PRUNE_INTERVAL


@final
class _Runs:
    """The first index and the number of each of a line's runs."""

    def __init__(self) -> None:
        self.indexes: list[int] = []
        self.numbers: list[int] = []

    def add(self, line: Line, number: int) -> None:
        self.indexes.append(int(line.next_index))
        self.numbers.append(number)
        if len(self.indexes) % PRUNE_INTERVAL == 0:
            # Keep the latest delivered ones, because they may be requeued.
            delivered = bisect_right(self.indexes, int(line.first_index()))
            first = max(delivered - PRUNE_INTERVAL // 2, 0)
            step = 2 if len(self.indexes) >= RUNS_MAX else 1
            if first > 0 or step > 1:
                self.indexes, self.numbers = self.indexes[first::step], self.numbers[first::step]

    def number_of(self, index: int) -> int:
        position = bisect_right(self.indexes, index)
        return self.numbers[position - 1] if position > 0 else 0


@final
class ArrivalOrder:
    """The order in which messages have entered the lines of one queue."""

    def __init__(self) -> None:
        self._runs: dict[int, _Runs] = {}
        self._run_count = 0
        self._last_line_id: i64 = 0

    def record(self, line: Line) -> None:
        """Note that the next message enters this line."""
        if line.id != self._last_line_id:
            self._last_line_id = line.id
            self._run_count += 1
            if line.id not in self._runs:
                self._runs[line.id] = _Runs()
            self._runs[line.id].add(line, self._run_count)

    def run_of(self, line: Line) -> int:
        """Return the number of the run of a line's first ready message, or 0 if it has none."""
        runs = self._runs.get(line.id)
        return 0 if runs is None else runs.number_of(int(line.first_index()))


def line_to_drop_from(queue: Queue) -> Line:
    """Return the line whose head a length limit drops next. In a queue that has asked for
    priorities, that is the next message to deliver, as in RabbitMQ.
    """
    oldest = queue.first_line()
    if queue.priority_lines is None or not queue.has_default_priorities():
        return oldest
    for line in queue.priority_lines:
        is_candidate = line.ready.count > 0 and not line.is_head_uncommitted()
        if is_candidate and line is not oldest and _arrival(line) <= _arrival(oldest):
            oldest = line
    return oldest


def _arrival(line: Line) -> tuple[int, float]:
    order = line.queue.arrival_order
    return 0 if order is None else order.run_of(line), line.arrivals.arrived_by(line.first_index())
