"""The delivery of a queue that has been unacknowledged for the longest time.

sessions/monitoring/old_deliveries.py finds the candidates. The broker cannot tell a hung task from
a long one, so it also remembers how long the queue's deliveries have taken when they did finish.
"""

from typing import final

from mypy_extensions import i64

from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.unacked import Holder, UnackedDeliveries


@final
class Hold:
    """A delivery to a channel. `since` is its time, or its task's `eta` if that is later."""

    __slots__ = ("_deliveries", "_tag", "_unacked", "channel", "entry", "since")

    def __init__(
        self, entry: QueueEntry, channel: Holder, unacked: UnackedDeliveries, since: float
    ) -> None:
        self.entry = entry
        self.channel = channel
        self.since = since
        self._unacked = unacked
        self._tag: i64 = entry.delivery_tag
        self._deliveries: i64 = entry.deliveries

    def has_ended(self) -> bool:
        return self.entry.delivery_tag != self._tag or not self._unacked.has_tag(self._tag)

    def was_requeued(self) -> bool:
        return self.entry.deliveries != self._deliveries


@final
class Holds:
    """The longest current hold of one queue, and the duration of its longest acknowledged one."""

    def __init__(self, acknowledged: i64) -> None:
        self._acknowledged: i64 = acknowledged
        self.finished_max_s = 0.0
        self.longest: Hold | None = None

    def review(self, now: float, acknowledged: i64) -> None:
        """Clear a finished hold. Called once per sample, with the queue's total number of acks."""
        hold = self.longest
        if hold is not None and hold.has_ended():
            self.longest = None
            if acknowledged > self._acknowledged and not hold.was_requeued():
                self.finished_max_s = max(self.finished_max_s, now - hold.since)
        self._acknowledged = acknowledged
