"""Background cleanup after operations that are too large for one turn, and after deleted queues.

A purge or a deletion takes effect at once: the messages leave the queue and enter its ledger. Only
their memory and storage are released gradually. Until then they are held like deliveries that a
client is about to acknowledge.

A queue and its components refer to each other. These cycles are broken once nothing uses a deleted
queue any more, so that reference counting frees it (see server/loop/garbage.py).
"""

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.line import Line
from amqbroker.queues.queue import Queue
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import DEAD_LETTERING, READY
from amqbroker.queues.states import count_in
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.statistics.reasons import Reason
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.runtime.scheduler import (
    Budget,
    Continuation,
    Job,
    Signal,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from amqbroker.core.broker import Broker
    from amqbroker.core.connections import Connection
    from amqbroker.core.topology.deletion_jobs import DestinationDeletion

# Only the last few deletions can be uncommitted when their controller is replaced.
AUTO_DELETED_MAX: Final = 10_000
# The interval at which deleted queues that still have unsettled messages are examined again.
RECHECK_INTERVAL_S: Final = 5.0
# How long a close for maintenance waits for a commit, and how often it checks. The wait outlasts
# the removal of a failed mirror.
COMMIT_WAIT_S: Final = 5.0
COMMIT_POLL_S: Final = 0.01


@final
class DroppedMessages(WaitingMessages):
    """Messages that have left their queue, but whose memory and storage are not released yet."""

    def __init__(self, entries: SortedEntries, reason: Reason) -> None:
        super().__init__(READY)
        self.entries = entries
        self._reason = reason

    def release_some(self, count_max: i64) -> None:
        """Release up to `count_max` messages."""
        for entry in self.entries.first_n(count_max):
            self.entries.remove(entry)
            entry.outstanding = False
            if entry.line.traced is not None:
                entry.line.traced.settled(entry, self._reason)
            entry.line.release(entry)

    @override
    def release_entries(self) -> None:
        self.remove_all_entries()


@final
class ReleaseJob(Job):
    """Releases dropped messages."""

    def __init__(self, broker: Broker, messages: DroppedMessages) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        self._messages = messages
        broker.context.holders.add(messages)
        broker.cleanup.dropped[messages] = None

    @override
    def step(self, budget: Budget) -> bool:
        broker, messages = self._broker, self._messages
        messages.release_some(budget.take(messages.entries.count))
        if broker.cluster is not None:
            # The mirrors must learn of the whole purge no later than the client does.
            broker.cluster.flush_changes()
        if messages.entries.count > 0:
            return True
        broker.context.holders.remove(messages)
        del broker.cleanup.dropped[messages]
        broker.cleanup.progressed.notify()
        return False


@final
class CloseJob(Job):
    """Closes connections with code 320. Commits and confirms first get up to `commit_wait_s`."""

    def __init__(
        self, broker: Broker, connection_ids: list[int], explanation: str, commit_wait_s: float
    ) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        # The last connection is closed first.
        self._connection_ids = connection_ids[::-1]
        self._explanation = explanation
        self._committing_ids: list[int] = []
        self._commit_deadline = broker.now + commit_wait_s
        broker.cleanup.close_job_count += 1

    @override
    def step(self, budget: Budget) -> bool:
        broker = self._broker
        while self._connection_ids:
            if not budget.take_one():
                return True
            client = broker.connections.get(self._connection_ids.pop())
            if client is None:
                continue
            if broker.now < self._commit_deadline and (
                client.has_unfinished_commit() or client.awaits_confirms()
            ):
                self._committing_ids.append(client.id)
            else:
                client.force_close(self._explanation)
        if self._committing_ids:
            self._connection_ids, self._committing_ids = self._committing_ids, []
            self.schedule_at(broker.now + COMMIT_POLL_S)
            return False
        broker.cleanup.close_job_count -= 1
        broker.cleanup.progressed.notify()
        return False


@final
class DeletedQueues(Job):
    """Dismantles deleted queues once their messages are settled."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.scheduler.background)
        self._unexamined: list[Queue] = []
        self._in_use: list[Queue] = []
        # The queue to which the empty lines of dismantled queues belong.
        self._no_queue: Queue | None = None

    def add(self, queue: Queue) -> None:
        self._unexamined.append(queue)
        self.schedule()

    @override
    def step(self, budget: Budget) -> bool:
        if not self.has_deadline():
            self._unexamined.extend(self._in_use)
            self._in_use = []
        for _ in range(budget.take(len(self._unexamined))):
            queue = self._unexamined.pop()
            if queue.unacked_count <= 0 and count_in(queue, DEAD_LETTERING) == 0:
                self._dismantle(queue)
            else:
                self._in_use.append(queue)
                self.schedule_at(queue.context.now + RECHECK_INTERVAL_S)
        return bool(self._unexamined)

    def _dismantle(self, queue: Queue) -> None:
        """Drop every component that refers back to a deleted queue."""
        context = queue.context
        if self._no_queue is None:
            self._no_queue = Queue(context, 0, "", False, False, 0, {})
            self._no_queue.delete()
        queue.dismantle(Line(self._no_queue, queue.id, context.memory))


@final
class Cleanup:
    """The unfinished cleanup of one node, for which commands may have to wait."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        # Notified at the end of each purge, deletion, requeue or teardown of connections.
        self.progressed = Signal()
        self.dropped: dict[DroppedMessages, None] = {}
        self.close_job_count = 0
        # By line id and index: how often stopped workers have returned a task.
        self.free_returns: dict[tuple[int, int], int] = {}
        # The deletions whose replies are outstanding, by the channel's `id()`.
        self.requested_deletions: dict[int, DestinationDeletion] = {}
        # The ids of the latest auto-delete queues that this node has deleted as the controller.
        self.auto_deleted_ids: deque[int] = deque(maxlen=AUTO_DELETED_MAX)
        # The jobs that are deleting a queue or an exchange, by its `id()`.
        self.running_deletions: dict[int, DestinationDeletion] = {}
        # The ids of closed connections whose exclusive queues remain to be deleted.
        self.closed_owners: dict[int, None] = {}
        # Set when a channel closes with unacknowledged messages, and cleared by the I/O layer.
        self.has_closed_busy_channel = False
        self._deleted_queues = DeletedQueues(broker)

    def is_idle(self) -> bool:
        """Return whether no messages remain to be released, and no connections to be closed."""
        return not self.dropped and self.close_job_count == 0

    def call_when(self, condition: Callable[[], bool], action: Callable[[], None]) -> None:
        """Call `action` once the cleanup has made `condition` true, which must be false now."""
        job = Continuation(self._broker.scheduler.commands, self.progressed, condition, action)
        job.wait_for(self.progressed)

    def drop_held_messages(self, queue: Queue, reason: Reason) -> int:
        """Drop a queue's blocked, delayed and skipped messages and its unroutable dead letters if
        they are too many to release in this turn. Return the number dropped.
        """
        broker, holders = self._broker, queue.waiting_lists()
        letters = broker.dead_letters.unroutable
        count = letters.count_of(queue) + sum([int(each.entries.count) for each in holders])
        if broker.budget.take_all(count):
            return 0
        lists = [holder.detach_entries() for holder in holders]
        lists.append(letters.detach_entries(queue))
        for entries in lists:
            if entries.count > 0:
                ReleaseJob(broker, DroppedMessages(entries, reason)).schedule()
        record(queue, reason, count)
        queue.wake()
        return count

    def release_dropped_now(self, queue: Queue) -> None:
        """Release all dropped messages of a queue, because this node stops serving it."""
        for each in self.dropped:
            first = each.entries.first()
            if first is not None and first.line.queue is queue:
                each.release_some(each.entries.count)

    def dismiss(self, connection_ids: list[int], explanation: str) -> None:
        """Close connections for maintenance, which splits no commit and costs no attempt."""
        for connection_id in connection_ids:
            self._connection(connection_id).is_dismissed = True
        self.close_connections(connection_ids, explanation, COMMIT_WAIT_S)

    def close_connections(
        self, connection_ids: list[int], explanation: str, commit_wait_s: float = 0.0
    ) -> None:
        """Close connections with code 320: the first ones now, and the others in later turns."""
        broker = self._broker
        for connection_id in connection_ids:
            # It must not receive the messages that the earlier connections return.
            self._connection(connection_id).suspend_deliveries(True)
        # A whole budget, however busy the turn is, because their user may have lost access.
        CloseJob(broker, connection_ids, explanation, commit_wait_s).run(broker.budget.size)

    def _connection(self, connection_id: int) -> Connection:
        connection = self._broker.connections.get(connection_id)
        assert connection is not None, connection_id
        return connection

    def queue_deleted(self, queue: Queue) -> None:
        """Have a deleted queue freed, at the end of the turn or when its messages are settled."""
        self._deleted_queues.add(queue)

    def channel_closed(self, channel_id: int) -> None:
        """Forget that a channel waits for a deletion. The deletion continues."""
        self.requested_deletions.pop(channel_id, None)


def all_have_left(running: Mapping[int, object]) -> Callable[[], bool]:
    """Return a test of whether the present items have left `running`. Later ones do not count."""
    items = list(running.items())

    def have_left() -> bool:
        while items and running.get(items[-1][0]) is not items[-1][1]:
            items.pop()
        return not items

    return have_left
