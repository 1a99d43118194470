"""Background cleanup after operations that are too large for one turn, and after deleted queues.

A purge or a deletion takes effect at once: the messages leave the queue and enter its ledger. Only
their memory and storage are released gradually. Until then they are held like deliveries that a
client is about to acknowledge.

A queue and its components refer to each other. These cycles are broken once nothing uses a deleted
queue any more, so that reference counting frees it (see server/loop/garbage.py).
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.line import Line
from amqbroker.queues.queue import Queue
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.statistics.reasons import Reason
from amqbroker.queues.waiting.base import WaitingMessages
from amqbroker.runtime.scheduler import Work
from amqbroker.runtime.timers import TimerTarget

if TYPE_CHECKING:
    from collections.abc import Callable

    from amqbroker.core.broker import Broker

# The number of dropped messages that are released in one turn.
RELEASES_PER_TURN: Final = 8192
# The number of deleted queues that are examined in one turn.
QUEUES_PER_TURN: Final = 2048
# The number of connections that are closed in one turn.
CLOSES_PER_TURN: Final = 256
# The interval at which deleted queues that still have unsettled messages are examined again.
RECHECK_INTERVAL_S: Final = 5.0


@final
class DroppedMessages(WaitingMessages):
    """Messages that have left their queue, but whose memory and storage are not released yet."""

    def __init__(self, entries: SortedEntries, reason: Reason) -> None:
        super().__init__()
        self.entries = entries
        self._reason = reason

    def release_some(self, count_max: i64) -> i64:
        """Release up to `count_max` messages, and return their number."""
        entries = self.entries.first_n(count_max)
        for entry in entries:
            self.entries.remove(entry)
            entry.outstanding = False
            if entry.line.traced is not None:
                entry.line.traced.settled(entry, self._reason)
            entry.line.release(entry)
        return len(entries)

    def release_entries(self) -> None:
        self.remove_all_entries()


@final
class Cleanup(Work):
    """The unfinished cleanup of one node."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._is_scheduled = False
        self.releases_per_turn = RELEASES_PER_TURN
        self.dropped: list[DroppedMessages] = []
        # The deletions whose replies are outstanding, by the channel's `id()`.
        self.requested_deletions: dict[int, Work] = {}
        # The jobs that are deleting a queue or an exchange, by its `id()`.
        self.running_deletions: dict[int, Work] = {}
        # The ids of closed connections whose exclusive queues remain to be deleted.
        self.closed_owners: dict[int, None] = {}
        # Set when a channel closes with unacknowledged messages, and cleared by the I/O layer.
        self.has_closed_busy_channel = False
        # The connections that remain to be closed, as ids with explanations.
        self._closings: deque[tuple[int, str]] = deque()
        # The jobs that requeue the deliveries of closed channels, which take turns.
        self._requeue_jobs: deque[Work] = deque()
        self._waiters: list[Callable[[], None]] = []
        self._deleted_queues: list[Queue] = []
        self._queues_in_use: list[Queue] = []
        # The queue to which the empty lines of dismantled queues belong.
        self._no_queue: Queue | None = None

    def is_busy(self) -> bool:
        """Return whether messages remain to be released, or connections to be closed."""
        return bool(self.dropped) or bool(self._closings)

    def call_when_done(self, waiter: Callable[[], None]) -> None:
        """Call `waiter` when `is_busy` becomes false."""
        self._waiters.append(waiter)

    def drop_held_messages(self, queue: Queue, reason: Reason) -> int:
        """Drop a queue's blocked, delayed and skipped messages and its unroutable dead letters if
        they are too many to release in one turn. Return the number dropped.
        """
        letters = self._broker.dead_letters.unroutable
        count = letters.count_of(queue)
        holders: list[WaitingMessages | None] = [queue.retries, queue.groups, queue.skipped]
        for holder in holders:
            count += 0 if holder is None else int(holder.entries.count)
        if count <= self.releases_per_turn:
            return 0
        lists = [holder.detach_entries() for holder in holders if holder is not None]
        lists.append(letters.detach_entries(queue))
        self.dropped.extend([DroppedMessages(each, reason) for each in lists if each.count > 0])
        record(queue, reason, count)
        if queue.pruner is not None:
            queue.pruner.clear_surplus()
        queue.wake()
        self._schedule()
        return count

    def release_dropped_now(self, queue: Queue) -> None:
        """Release all dropped messages of a queue, because this node stops serving it."""
        for each in self.dropped:
            first = each.entries.first()
            if first is not None and first.line.queue is queue:
                each.release_some(each.entries.count)

    def close_connections(self, connection_ids: list[int], explanation: str) -> None:
        """Close connections with code 320: the first ones now, and the others in later turns."""
        for connection_id in connection_ids:
            # It must not receive the messages that the earlier connections return.
            self._broker.clients[connection_id].suspend_deliveries(True)
            self._closings.append((connection_id, explanation))
        self._close_some()
        if self._closings:
            self._schedule()

    def continue_requeue(self, job: Work) -> None:
        """Resume a closed channel's job later. All these jobs share one connection's budget, so
        that a deferred command does not wait for each of them.
        """
        self._requeue_jobs.append(job)
        self._schedule()

    def requeue_job_count(self) -> int:
        """Return the number of jobs that wait to continue a requeue."""
        return len(self._requeue_jobs)

    def queue_deleted(self, queue: Queue) -> None:
        """Have a deleted queue freed, at the end of the turn or when its messages are settled."""
        self._deleted_queues.append(queue)
        self._schedule()

    def channel_closed(self, channel_id: int) -> None:
        """Forget that a channel waits for a deletion. The deletion continues."""
        self.requested_deletions.pop(channel_id, None)

    def recheck_queues(self) -> None:
        """Examine the deleted queues that were still in use again."""
        self._deleted_queues.extend(self._queues_in_use)
        self._queues_in_use = []
        self._schedule()

    def resume(self) -> None:
        """Perform one turn's share of each kind of cleanup."""
        self._is_scheduled = False
        self._requeue_some()
        self._close_some()
        if self.dropped:
            self._broker.context.add_work(self.dropped[0].release_some(self.releases_per_turn))
            if self.dropped[0].entries.count == 0:
                del self.dropped[0]
            if self._broker.cluster is not None:
                # The mirrors must learn of the whole purge no later than the client does.
                self._broker.cluster.flush_changes()
        self._free_queues()
        if self.is_busy() or self._deleted_queues or self._requeue_jobs:
            self._schedule()
        if not self.is_busy():
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                waiter()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._broker.deferred_jobs.append(self)

    def _requeue_some(self) -> None:
        context = self._broker.context
        work_max = context.connection_work_limit()
        while self._requeue_jobs and context.work < work_max:
            self._requeue_jobs.popleft().resume()

    def _close_some(self) -> None:
        """Close one turn's share of connections. Each counts once for each of its channels."""
        count = 0
        while self._closings and count < CLOSES_PER_TURN:
            connection_id, explanation = self._closings.popleft()
            client = self._broker.clients.get(connection_id)
            if client is not None:
                count += max(1, len(client.channels))
                client.force_close(explanation)

    def _free_queues(self) -> None:
        broker = self._broker
        for _ in range(min(len(self._deleted_queues), QUEUES_PER_TURN)):
            queue = self._deleted_queues.pop()
            if queue.unacked_count <= 0 and count_in(queue, DEAD_LETTERING) == 0:
                self._dismantle(queue)
                continue
            if not self._queues_in_use:
                broker.timers.set(broker.now + RECHECK_INTERVAL_S, RecheckTimer(self), 0)
            self._queues_in_use.append(queue)

    def _dismantle(self, queue: Queue) -> None:
        """Drop every component that refers back to a deleted queue."""
        context = queue.context
        if self._no_queue is None:
            self._no_queue = Queue(context, 0, "", False, False, 0, {})
            self._no_queue.delete()
        # Code that still has the queue finds it empty.
        queue.line = Line(self._no_queue, queue.id, context.memory)
        queue.priority_lines = None
        queue.dead_letters = None
        queue.deduplication = None
        queue.groups = None
        queue.pruner = None
        queue.replicator = None
        queue.stream = None
        queue.watermark = None
        queue.needs_message_checks = queue.is_closed


@final
class RecheckTimer(TimerTarget):
    """The timer after which deleted queues that were still in use are examined again."""

    def __init__(self, cleanup: Cleanup) -> None:
        self._cleanup = cleanup

    def on_timer(self, kind: int, now: float) -> None:
        self._cleanup.recheck_queues()
