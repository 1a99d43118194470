"""Client-side checks of the guarantees of deduplication, message groups and retries.

Each class records what the clients of one queue observed, and reports violations to the run's
record. Messages are identified by number.
"""

from collections import Counter, defaultdict
from collections.abc import Collection

from interop.failures.record import SHOWN, Record


def check_exactly_once(record: Record, queue: str, confirmed: set[int], found: list[int]) -> None:
    """Check the contents of a deduplicating queue that has no consumers."""
    check_all_there(record, queue, confirmed, found)
    twice = [number for number, count in Counter(found).items() if count > 1]
    if twice:
        record.wrong(f"{queue}: there twice: {twice[:SHOWN]} of {len(twice)}")


def check_all_there(
    record: Record, queue: str, confirmed: set[int], found: Collection[int]
) -> None:
    """Check that no confirmed message is lost."""
    lost = sorted(confirmed - set(found))
    if lost:
        record.wrong(f"{queue}: confirmed and lost: {lost[:SHOWN]} of {len(lost)}")


class Deliveries:
    """The deliveries of a deduplicating queue: each id comes once without `redelivered`."""

    def __init__(self, record: Record, queue: str) -> None:
        self.record = record
        self.queue = queue
        self.done: set[int] = set()
        self._unmarked: set[int] = set()

    def deliver(self, number: int, redelivered: bool) -> None:
        """Record a delivery."""
        if not redelivered:
            if number in self._unmarked:
                self.record.wrong(f"{self.queue}: {number} came twice without redelivered")
            self._unmarked.add(number)


class Groups(Deliveries):
    """The deliveries of a queue whose messages are in `count` groups by their remainders."""

    def __init__(self, record: Record, queue: str, count: int) -> None:
        super().__init__(record, queue)
        self.count = count
        # The messages that workers have, by group: each number and the node of its worker, with
        # the fault during which it was delivered.
        self._out: dict[int, dict[tuple[int, str], int]] = defaultdict(dict)

    def begin(self, number: int, node: str) -> None:
        """Record that a worker of this node got a message. The cluster goes on without a node that
        fails, so its workers may still have a group that others got."""
        before = number - self.count
        if before > 0 and before not in self.done:
            self.record.wrong(f"{self.queue}: {number} came before {before} was acknowledged")
        out, disturbed = self._out[number % self.count], self.record.disturbed
        for (other, other_node), fault in out.items():
            if not any({node, other_node} & nodes for nodes in disturbed[fault:]):
                self.record.wrong(
                    f"{self.queue}: one group is out twice: {other} on {other_node}, "
                    f"{number} on {node}"
                )
        out[number, node] = len(disturbed) - 1

    def end(self, number: int, node: str) -> None:
        """Record that the worker is about to answer, or has lost its connection."""
        self._out[number % self.count].pop((number, node), None)


class Retries(Deliveries):
    """The deliveries of a queue with a delay between attempts, and a delivery limit."""

    def __init__(self, record: Record, queue: str, delay_s: float, limit: int) -> None:
        super().__init__(record, queue)
        self.delay_s = delay_s
        self.limit = limit
        self._rejected_at: dict[int, float] = {}

    def attempt(self, number: int, returns: int, now: float) -> None:
        """Record a delivery whose `x-delivery-count` is `returns`. A failover ends delays."""
        if returns > self.limit:
            self.record.wrong(f"{self.queue}: {number} returned {returns} times")
        waited_s = now - self._rejected_at.pop(number, now - 2 * self.delay_s)
        # The broker counts in milliseconds, and from the start of a turn.
        if waited_s < 0.8 * self.delay_s and not self.record.disturbed[-1]:
            self.record.wrong(f"{self.queue}: {number} came again after {waited_s:.3f} s")

    def reject(self, number: int, now: float) -> None:
        """Record that an attempt failed."""
        self._rejected_at[number] = now
