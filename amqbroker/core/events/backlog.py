"""Routes and enqueues the broker's own messages: events and firehose traces.

One command can cause thousands of them, and each can be routed to thousands of queues. Each is
routed at once, so later bindings do not affect it. Those that exceed a turn's budget then wait in a
backlog, and are enqueued in order in later turns.
"""

from collections import deque
from typing import TYPE_CHECKING, Final, final, override

from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import RoutingResult, VirtualHost
    from amqbroker.exchanges.base import Exchange, Table
    from amqbroker.message import Message
    from amqbroker.queues.queue import Queue

# A larger backlog is reduced at once, because a long pause is better than unbounded memory use.
BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
# The approximate size of a waiting notification's objects, and of each queue in its route.
OVERHEAD_BYTES: Final = 512
BYTES_PER_QUEUE: Final = 8
SHARED_ROUTES_MAX: Final = 64


@final
class SharedRoute:
    """The queues of one routing key, which the notifications in a backlog can share.

    The virtual host's route cache does not help here, because every removed binding both clears
    that cache and causes an event.
    """

    def __init__(self, vhost: VirtualHost, result: RoutingResult) -> None:
        self.queues = result.queues
        self._vhost = vhost
        self._exchange_names = list(result.visited_exchanges)
        self._exchange_states = self._current_states()

    def is_valid(self) -> bool:
        """Return whether none of the exchanges on the route has changed."""
        return self._current_states() == self._exchange_states

    def _current_states(self) -> list[object]:
        vhost = self._vhost
        exchanges = [vhost.exchanges.get(name) for name in self._exchange_names]
        return [
            (each, each.bindings_version, each.alternate, vhost.is_deleting(each))
            for each in exchanges
            if each is not None
        ]


@final
class Notification:
    """An event or a trace that has not reached all of its queues yet."""

    def __init__(
        self, vhost: VirtualHost, message: Message, queues: list[Queue], route_bytes: int
    ) -> None:
        self._vhost = vhost
        self.message = message
        self._queues = queues
        self._taken_count = 0
        self.size_bytes = OVERHEAD_BYTES + route_bytes + len(message.header) + len(message.body)

    def take_queues(self, count_max: int) -> list[Queue]:
        """Return the next queues that must get the message."""
        queues = self._queues[self._taken_count : self._taken_count + count_max]
        self._taken_count += count_max
        # A deletion emits events before it sets `Queue.deleted`, so that flag is not enough.
        return [queue for queue in queues if self._vhost.queues.get(queue.name) is queue]

    def is_finished(self) -> bool:
        return self._taken_count >= len(self._queues)


@final
class Notifications(Job):
    """The backlog of a node's events and traces, and the job that enqueues them."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.scheduler.commands)
        self._broker = broker
        self._backlog: deque[Notification] = deque()
        self._backlog_bytes = 0
        self._shared_routes: dict[tuple[Exchange, str], SharedRoute] = {}
        # Enqueuing an event can deliver it, and so cause a trace, which must then wait its turn.
        self._is_enqueuing = False
        # The number of notifications so far, and of those that have reached all of their queues.
        self.published_count = 0
        self.finished_count = 0
        # The journal position at which all enqueued copies are durable.
        self.position = 0

    def publish(
        self, vhost: VirtualHost, exchange: Exchange, key: str, headers: Table, message: Message
    ) -> None:
        """Route a message. Enqueue it now, unless there is a backlog or the turn is busy."""
        if vhost.is_observed:
            vhost.offer_to_taps(exchange, [key], message)
        queues, route_bytes = self._route(vhost, exchange, key, headers, message)
        if not queues:
            return
        notification = Notification(vhost, message, queues, route_bytes)
        self._backlog.append(notification)
        self.published_count += 1
        self._backlog_bytes += notification.size_bytes
        if self._broker.journal.is_applying_remote_changes():
            # The queues' roles may be changing.
            self._schedule_backlog()
        elif not self._is_enqueuing:
            # Each notification pays for one step, so that steady traffic cannot outpace the job.
            if not self._broker.budget.is_overrun():
                self._enqueue_oldest()
            while self._backlog_bytes > BACKLOG_BYTES_MAX:
                self._enqueue_oldest()
            self._schedule_backlog()

    def _route(
        self, vhost: VirtualHost, exchange: Exchange, key: str, headers: Table, message: Message
    ) -> tuple[list[Queue], int]:
        """Return a message's queues, and the memory that keeping their list would add."""
        shared = self._shared_routes.get((exchange, key))
        if shared is not None and shared.is_valid():
            return shared.queues, 0
        result = vhost.find_queues(exchange, [key], headers, message.header)
        if self._backlog and not result.depends_on_headers:
            if len(self._shared_routes) >= SHARED_ROUTES_MAX:
                self._shared_routes.clear()
            self._shared_routes[exchange, key] = SharedRoute(vhost, result)
        return result.queues, BYTES_PER_QUEUE * len(result.queues)

    @override
    def step(self, budget: Budget) -> bool:
        while self._backlog and not budget.is_spent():
            self._enqueue_oldest()
        self._schedule_backlog()
        return False

    def flush(self) -> None:
        """Enqueue the whole backlog now, because the node is stopping."""
        while self._backlog:
            self._enqueue_oldest()

    def _schedule_backlog(self) -> None:
        """Schedule the job. Like a publisher, it waits while the disk is behind."""
        if not self._backlog or self.is_due or self.awaited_signal is not None:
            return
        if self._broker.must_publishers_wait():
            self.wait_for(self._broker.backpressure_ended)
        else:
            self.schedule()

    def _enqueue_oldest(self) -> None:
        """Enqueue the oldest notification in its next queues."""
        context, oldest = self._broker.context, self._backlog[0]
        queues = oldest.take_queues(context.fan_out_max)
        if oldest.is_finished():
            self._backlog.popleft()
            self.finished_count += 1
            self._backlog_bytes -= oldest.size_bytes
            if not self._backlog:
                self._shared_routes.clear()
        context.budget.charge(max(1, len(queues)))
        self._is_enqueuing = True
        try:
            for queue in queues:
                self.position = max(self.position, int(queue.enqueue(oldest.message)))
        finally:
            self._is_enqueuing = False
