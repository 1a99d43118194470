"""Enqueues a message that is routed to thousands of queues over several turns.

The publisher's later commands wait meanwhile, so each queue gets its messages in order, and the
confirm covers all queues. Messages from other connections may overtake it in some of the queues.
In a cluster, a large message takes this path with few queues, and waits for disks and peers.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.feature import REFUSED
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
    Signal,
)

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel

# No signal tells when the disks have caught up during an alarm.
ALARM_POLL_S: Final = 0.05


@final
class FanOut(Job):
    """A job that enqueues one message and then confirms it, even if its connection closes.

    The job also takes the place of the publish among the connection's pending commands.
    """

    def __init__(
        self,
        channel: Channel,
        message: Message,
        queues: list[Queue],
        enqueue: Callable[[list[Queue]], int],
    ) -> None:
        """`enqueue` charges its work, and returns the journal position to wait for, or REFUSED."""
        super().__init__(channel.client.broker.scheduler.commands)
        self.finished = Signal()
        self._channel = channel
        self._queues = queues
        self._step_count: i64 = channel.client.broker.context.fan_out_count(message)
        self._enqueue = enqueue
        self._done_count = 0
        self._position: i64 = 0

    def is_finished(self) -> bool:
        return self._done_count >= len(self._queues)

    def is_refused(self) -> bool:
        return self._position == REFUSED

    @override
    def step(self, budget: Budget) -> bool:
        """Enqueue the message in the next queues."""
        broker = self._channel.client.broker
        if self._step_count < broker.context.fan_out_max and broker.is_disk_behind():
            if broker.alarm_reason:
                self.schedule_at(broker.now + ALARM_POLL_S)
            else:
                self.wait_for(broker.backpressure_ended)
            return False
        start = self._done_count
        self._done_count += self._step_count
        position = self._enqueue(self._queues[start : self._done_count])
        if self._position != REFUSED and (position == REFUSED or position > self._position):
            self._position = position
        if self.is_finished():
            self._channel.confirm(self._position)
            self.finished.notify()
        return not self.is_finished()


class FanOutStarted(Exception):
    """A publish continues as `job`, for which the connection's later commands must wait."""

    def __init__(self, job: FanOut) -> None:
        super().__init__()
        self.job = job
