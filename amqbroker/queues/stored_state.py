"""The state that is stored and replicated with a queue, such as its retry delays and used tokens.

The state consists of named records. The node that serves the queue saves them, and whichever node
serves it next loads them, after a restart, a handover or a failover alike. A record is as durable
as an acknowledgement: it is sent to the mirrors at once and written within a moment, and nothing
waits for either. A large state is split into many records, so that a change rewrites little.

A missing record means that the state is unknown. Releases before 0.6 maintain no records, so they
are deleted once such a release has run on the data directory or has led the queue.
"""

from collections import deque
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.runtime.scheduler import Budget, Job, JobQueue
from amqbroker.store.journal.local_records import sync_settlements

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The longest time for which a `StateWriter` collects changes.
WRITE_INTERVAL_S: Final = 0.5
# The work of saving one record.
RECORD_COST: Final = 8


def load_state(queue: Queue, name: str) -> bytes:
    """Return a record, which is empty if it does not exist."""
    log = queue.line.log
    return b"" if log is None else log.journal.state.get(queue.id, name)


def state_names(queue: Queue, prefix: str = "") -> list[str]:
    """Return the names of the records that start with `prefix`."""
    log = queue.line.log
    records = None if log is None else log.journal.state.by_queue.get(queue.id)
    return [] if records is None else [name for name in records if name.startswith(prefix)]


def save_state(queue: Queue, name: str, data: bytes) -> None:
    """Store a record and send it to the mirrors, if it has changed. Empty data deletes it."""
    log, replicator = queue.line.log, queue.replicator
    if log is not None and log.journal.put_state(queue.id, name, data) and replicator is not None:
        replicator.state_saved(name, data)


def delete_state(queue: Queue, prefix: str = "") -> None:
    """Delete the records whose names start with `prefix`."""
    for name in state_names(queue, prefix):
        save_state(queue, name, b"")


def sync_state(queue: Queue) -> i64:
    """Have every replica sync the saved records. Return this node's position to wait for."""
    log = queue.line.log
    if log is None:
        return 0
    if not log.journal.is_disk_full():
        sync_settlements(log.journal)
    if queue.replicator is not None:
        queue.replicator.request_state_sync()
    return log.journal.position


def owns_state(queue: Queue) -> bool:
    """Return whether the queue is durable or replicated, and this node serves it."""
    return queue.line.log is not None and queue.is_served()


class StateWriter:
    """Saves state that changes too often for each change to be saved."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.is_changed = False
        self.is_closed = False

    def close(self) -> None:
        """Write nothing more, not even the pending changes, because the part is detached."""
        self.is_closed = True

    def mark_changed(self) -> None:
        """Have `write` called within WRITE_INTERVAL_S, and before a handover or a clean stop."""
        if not self.is_changed and owns_state(self.queue):
            self.is_changed = True
            self.queue.context.state_writers.add(self)

    def write(self, budget: Budget) -> bool:
        """Save as many changes as the budget grants. Return whether more remain."""
        raise NotImplementedError


@final
class StateWriters(Job):
    """A node's writers that have unsaved changes. They write together, and so share a batch."""

    def __init__(self, phase: JobQueue) -> None:
        super().__init__(phase)
        self._by_queue: dict[int, list[StateWriter]] = {}
        # The ids of the queues whose writers are due.
        self._due_ids: deque[int] = deque()
        self._is_round_due = False

    def add(self, writer: StateWriter) -> None:
        self._by_queue.setdefault(writer.queue.id, []).append(writer)
        self.schedule_at(writer.queue.context.now + WRITE_INTERVAL_S)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._is_round_due = True
        super().on_timer(kind, now)

    @override
    def step(self, budget: Budget) -> bool:
        if self._is_round_due and not self._due_ids:
            self._is_round_due = False
            self._due_ids.extend(self._by_queue)
        while self._due_ids and budget.take_one(RECORD_COST):
            queue_id = self._due_ids.popleft()
            if self._write(queue_id, budget):
                self._due_ids.append(queue_id)
        return self._is_round_due or len(self._due_ids) > 0

    def flush(self, queue: Queue) -> None:
        """Save all changes of a queue now, because this node is about to stop serving it."""
        while queue.id in self._by_queue and self._write(queue.id, Budget()):
            pass

    def forget(self, queue: Queue) -> None:
        """Drop the writers of a deleted queue."""
        self._by_queue.pop(queue.id, None)
        if not self._by_queue:
            self.cancel()

    def _write(self, queue_id: int, budget: Budget) -> bool:
        """Give each writer of a queue one step. Return whether any has more to write."""
        has_more = False
        for writer in self._by_queue.pop(queue_id, []):
            writer.is_changed = False
            if not writer.is_closed and owns_state(writer.queue) and writer.write(budget):
                writer.mark_changed()
                has_more = True
        return has_more
