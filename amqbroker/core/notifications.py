"""Routes and enqueues the broker's own messages: events and firehose traces.

One command can cause thousands of them, and each can be routed to thousands of queues. Those that
exceed a turn's budget therefore wait for later turns. They keep their order, and are routed when
they leave the backlog.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, final

from amqbroker.core.work import Work
from amqbroker.queues.turn import OVERRUN_FACTOR

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.exchanges.base import Exchange, Table
    from amqbroker.message import Message
    from amqbroker.queues.queue import Queue

# A larger backlog is reduced at once, because a long pause is better than unbounded memory use.
BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
# The approximate size of a waiting notification's objects and decoded headers.
OVERHEAD_BYTES: Final = 1024


@final
class Notification:
    """An event or a trace that has not reached all of its queues yet."""

    def __init__(
        self, vhost: VirtualHost, exchange: Exchange, key: str, headers: Table, message: Message
    ) -> None:
        self._vhost = vhost
        self._exchange = exchange
        self._key = key
        self._headers = headers
        self.message = message
        self._queues: list[Queue] = []
        self._taken_count = 0

    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + len(self.message.header) + len(self.message.body)

    def take_queues(self, count_max: int) -> list[Queue]:
        """Return the next queues that must get the message. The first call routes it."""
        vhost, start = self._vhost, self._taken_count
        self._taken_count += count_max
        if start == 0:
            header = self.message.header
            result = vhost.find_queues(self._exchange, [self._key], self._headers, header)
            self._queues = result.queues
            return self._queues[:count_max]
        # A deletion emits events before it sets `Queue.deleted`, so that flag is not enough.
        queues = self._queues[start : self._taken_count]
        return [queue for queue in queues if vhost.queues.get(queue.name) is queue]

    def is_finished(self) -> bool:
        return self._taken_count >= len(self._queues)


@final
class Notifications(Work):
    """The backlog of a node's events and traces, and the job that enqueues them."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._backlog: deque[Notification] = deque()
        self._backlog_bytes = 0
        self._is_scheduled = False

    def publish(self, notification: Notification) -> None:
        """Enqueue a notification now, or after the backlog if there is one or the turn is busy."""
        self._backlog.append(notification)
        self._backlog_bytes += notification.size_bytes()
        turn = self._broker.turn
        # Each new notification pays for one step, so that steady traffic cannot outpace the job.
        if turn.work < OVERRUN_FACTOR * turn.work_max:
            self._enqueue_oldest()
        while self._backlog_bytes > BACKLOG_BYTES_MAX:
            self._enqueue_oldest()
        self._schedule_backlog()

    def resume(self) -> None:
        """Enqueue notifications until this job's share of the turn's budget is used up."""
        self._is_scheduled = False
        turn = self._broker.turn
        work_max = turn.connection_work_limit()
        while self._backlog and turn.work < work_max:
            self._enqueue_oldest()
        self._schedule_backlog()

    def flush(self) -> None:
        """Enqueue the whole backlog now, because the node is stopping."""
        while self._backlog:
            self._enqueue_oldest()

    def _schedule_backlog(self) -> None:
        """Schedule the job. Like a publisher, it waits while the disk is behind."""
        if not self._backlog or self._is_scheduled:
            return
        self._is_scheduled = True
        broker = self._broker
        jobs = broker.deferred_publishers if broker.must_publishers_wait() else broker.deferred_jobs
        jobs.append(self)

    def _enqueue_oldest(self) -> None:
        """Enqueue the oldest notification in its next queues."""
        turn = self._broker.turn
        oldest = self._backlog[0]
        queues = oldest.take_queues(turn.fan_out_max)
        if oldest.is_finished():
            self._backlog.popleft()
            self._backlog_bytes -= oldest.size_bytes()
        turn.add_work(max(1, len(queues)))
        for queue in queues:
            queue.enqueue(oldest.message)
