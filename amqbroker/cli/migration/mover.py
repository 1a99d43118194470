"""Moves the messages of many queues with a limited number of shovels.

Every queue with ready messages needs a shovel. While other queues are waiting, a shovel that has
caught up yields its slot to the queue that has waited longest. Queues are visited repeatedly,
because consumers requeue messages and dead-lettering moves them between the queues of the source.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, final

from amqbroker.cli.client import EXIT_USAGE, BrokerError
from amqbroker.cli.common import format_count
from amqbroker.cli.migration.source import Item, QueueKey, SourceQueue
from amqbroker.cli.migration.stream_end import StreamEnd
from amqbroker.cli.migration.target import Target, shovel_name

# A running shovel is idle if it has had nothing to forward for this long.
IDLE_S: Final = 2.0
# A failing shovel yields its slot to a waiting queue once it has existed for this long.
FAILURE_PATIENCE_S: Final = 10.0
# The text in the error with which either broker refuses a connection because of a limit.
CONNECTION_LIMIT_TEXT: Final = "connection limit"


@dataclass
class QueueProgress:
    """The state of one queue during one run of the command."""

    key: QueueKey
    source: SourceQueue
    # The reason why the queue is not moved, or "".
    obstacle: str = ""
    moved: int = 0
    # The last length that the source reported. It reports none while the queue is down.
    known_length: int = 0
    has_shovel: bool = False
    # The reason why the shovel is not forwarding, or "".
    error: str = ""
    # Whether the current shovel has had nothing to forward for IDLE_S.
    is_idle: bool = False
    # Whether a shovel has reached the end of the queue, with no sign of new messages since.
    is_at_end: bool = False
    # The time at which a shovel last started or had work.
    busy_at: float = 0.0
    started_at: float = 0.0
    # The shovel's counters at the last poll. `forwarded` is None until this run sets up a shovel.
    forwarded: int | None = None
    pending: int = 0
    # For a stream, the first offset that has not been copied.
    offset: int | None = None
    end: StreamEnd = field(default_factory=StreamEnd)

    @property
    def has_passed_end(self) -> bool:
        """Whether a growing stream has been copied beyond the end that it had at the start."""
        return self.end.upper_bound is not None and (self.offset or 0) >= self.end.upper_bound

    @property
    def is_complete(self) -> bool:
        """Whether the source had no more messages to move at the last poll."""
        if self.source.is_stream:
            known_end = self.end.upper_bound or self.end.lower_bound or 0
            return self.has_passed_end or (self.is_at_end and (self.offset or 0) >= known_end)
        return self.source.messages == 0 and self.pending == 0 and not self._needs_check

    @property
    def needs_shovel(self) -> bool:
        has_work = self.source.ready != 0 or self._needs_check
        return has_work and not (self.obstacle or self.has_shovel or self.has_passed_end)

    @property
    def has_caught_up(self) -> bool:
        """Whether the current shovel can yield its slot to another."""
        if self.source.has_exact_counts:
            return self.is_idle or (self.source.ready == 0 and self.pending == 0)
        return self.is_idle or (self.is_at_end and not self.source.is_stream)

    @property
    def _needs_check(self) -> bool:
        """Whether a shovel must still confirm that the queue is empty."""
        return not (self.source.has_exact_counts or self.is_at_end or self.obstacle)

    def is_stuck(self, now: float) -> bool:
        """Return whether the shovel is failing, and can be deleted without requeuing messages."""
        is_failing = bool(self.error) and self.pending == 0
        return is_failing and now - self.started_at >= FAILURE_PATIENCE_S

    def problem(self) -> str:
        """Return the reason why messages remain in the source, or "" if none remain."""
        source = self.source
        if self.is_complete:
            return ""
        if self.obstacle or self.error:
            return self.obstacle or self.error
        if source.messages is None and not source.is_stream:
            return "the source does not report its length"
        if source.messages and source.ready == 0:
            return f"{format_count(source.messages, 'message')} unacknowledged at the source"
        return "not finished"

    def count_forwarded(self, forwarded: int) -> int:
        """Account for the shovel's counter, and return the number of newly moved messages."""
        previous = self.forwarded or 0
        # The counter starts again when the shovel does, after a crash or a failover.
        count = forwarded - previous if forwarded >= previous else forwarded
        self.moved += count
        self.forwarded = forwarded
        return count

    def observe(self, status: Item, now: float) -> None:
        """Account for the status of the queue's shovel."""
        count = self.count_forwarded(status["forwarded"])
        self.pending = status["pending"]
        is_running = status["state"] == "running"
        is_healthy = is_running or status["state"] == "starting"
        self.error = "" if is_healthy else status["reason"] or f"the shovel is {status['state']}"
        if count or self.pending or self.error:
            self.busy_at, self.is_idle, self.is_at_end = now, False, False
        elif not is_running:
            self.busy_at = now
        elif now - self.busy_at >= IDLE_S:
            self.is_idle = True
        if is_running and self.pending == 0:
            # A stream has no backlog, so without publishers only an idle shovel shows that the copy
            # is complete.
            self.is_at_end |= self.is_idle if self.source.is_stream else status["backlog"] == 0


@final
class Mover:
    """The shovels of a migration.

    `vhost` restricts it to one virtual host. With `follow`, streams are copied without an end.
    """

    def __init__(self, target: Target, shovels_max: int, vhost: str, follow: bool) -> None:
        self.queues: dict[QueueKey, QueueProgress] = {}
        self._target = target
        self._shovels_max = shovels_max
        self._vhost = vhost
        self._follow = follow
        self._has_checked_source = False

    def add(self, key: QueueKey, source: SourceQueue, obstacle: str, is_empty_here: bool) -> None:
        """Include a queue in the migration."""
        queue = self.queues[key] = QueueProgress(key, source, obstacle)
        queue.known_length = source.messages or 0
        if source.is_stream:
            # An empty stream may have been deleted and imported again since its offset was saved.
            queue.offset = 0 if is_empty_here else self._target.stream_offset(key)

    def update_counts(self, source_queues: Mapping[QueueKey, SourceQueue]) -> None:
        """Record the current state of the source. A deleted queue counts as empty."""
        for key, queue in self.queues.items():
            queue.source = source_queues.get(key, SourceQueue())
            if queue.source.messages is not None:
                queue.known_length = queue.source.messages
            if queue.source.ready:
                queue.is_at_end = False

    def check_again(self) -> None:
        """Mark all queues for another check, because the source may have restarted."""
        for queue in self.queues.values():
            queue.is_at_end = False

    def moved(self) -> int:
        """Return the number of messages that this run has moved."""
        return sum(queue.moved for queue in self.queues.values())

    def remaining(self) -> int:
        """Return the number of messages that are still to be moved, not counting streams."""
        return sum(queue.known_length for queue in self._movable())

    def is_complete(self) -> bool:
        """Return whether all queues that can be moved were empty at the last poll."""
        return all(queue.is_complete for queue in self._movable())

    def poll(self, now: float) -> None:
        """Read the status of the shovels, and replace those that have caught up."""
        self._observe(now)
        # A stream with publishers may never catch up, so streams have separate shovel slots.
        queues = self.queues.values()
        self._assign_shovels([queue for queue in queues if not queue.source.is_stream], now)
        self._assign_shovels([queue for queue in queues if queue.source.is_stream], now)

    def finish(self, now: float) -> None:
        """Record the last progress of the shovels, and delete them."""
        try:
            self._observe(now)
        finally:
            for queue in self.queues.values():
                if queue.has_shovel:
                    self._stop(queue)
            self._delete_shovels(self._target.shovels())

    def _movable(self) -> list[QueueProgress]:
        return [queue for queue in self.queues.values() if not queue.obstacle]

    def _assign_shovels(self, queues: list[QueueProgress], now: float) -> None:
        waiting = [queue for queue in queues if queue.needs_shovel]
        waiting.sort(key=lambda queue: queue.busy_at)
        active = [queue for queue in queues if queue.has_shovel]
        replaceable = [queue for queue in active if queue.has_caught_up]
        free_count = self._shovels_max - len(active)
        for queue in waiting:
            if free_count > 0:
                free_count -= 1
            elif replaceable:
                self._stop(replaceable.pop())
            else:
                break
            self._start(queue, now, forwarded=0)

    def _observe(self, now: float) -> None:
        shovels = self._target.shovels()
        is_connected = any(status["state"] == "running" for status in shovels.values())
        for queue in self._movable():
            status = shovels.pop((queue.key.vhost, shovel_name(queue.key)), None)
            queue.has_shovel = status is not None
            if status is None:
                continue
            if queue.source.is_stream and status["state"] == "paused":
                # A run was interrupted while it stopped the shovel.
                self._stop(queue)
                continue
            if queue.forwarded is None:
                # The shovel is from an interrupted run, whose URI may have been wrong.
                self._start(queue, now, status["forwarded"])
            queue.observe(status, now)
            if self._save_offset(queue, status):
                # The shovel starts at this offset if the broker restarts.
                self._target.start_shovel(queue.key, queue.offset)
            if queue.source.is_stream and status["state"] == "running" and not self._follow:
                queue.end.search(self._target, queue.key, shovels, now)
            if queue.has_passed_end:
                self._stop(queue)
        self._delete_shovels(shovels)
        self._stop_obstructing_shovels(now)
        if is_connected and not self._has_checked_source:
            self._has_checked_source = True
            if self._target.is_own_source():
                text = "the source's AMQP address leads to this broker: correct it with --amqp"
                raise BrokerError("bad-argument", EXIT_USAGE, text)

    def _save_offset(self, queue: QueueProgress, status: Item) -> bool:
        """Record the progress of a stream, and return whether there was any."""
        if queue.offset is None or (status["offset"] or 0) <= queue.offset:
            return False
        self._target.save_stream_offset(queue.key, status["offset"])
        queue.offset = status["offset"]
        return True

    def _delete_shovels(self, shovels: Iterable[tuple[str, str]]) -> None:
        for vhost, name in shovels:
            if self._vhost in ("", vhost):
                self._target.delete_shovel(vhost, name)

    def _stop_obstructing_shovels(self, now: float) -> None:
        """Stop stuck or idle shovels if other queues need their slots or connections."""
        active = [queue for queue in self.queues.values() if queue.has_shovel]
        lacks_places = any(queue.needs_shovel for queue in self.queues.values())
        lacks_connections = any(CONNECTION_LIMIT_TEXT in queue.error for queue in active)
        for queue in active:
            if (lacks_places and queue.is_stuck(now)) or (lacks_connections and queue.is_idle):
                self._stop(queue)

    def _start(self, queue: QueueProgress, now: float, forwarded: int) -> None:
        self._target.start_shovel(queue.key, queue.offset)
        queue.has_shovel, queue.forwarded, queue.busy_at = True, forwarded, now
        queue.is_idle, queue.started_at = False, now

    def _stop(self, queue: QueueProgress) -> None:
        # Without the final offset, the next shovel would repeat the messages since the last poll.
        if queue.offset is not None and (status := self._target.pause_stream_shovel(queue.key)):
            queue.count_forwarded(status["forwarded"])
            self._save_offset(queue, status)
        self._target.delete_shovel(queue.key.vhost, shovel_name(queue.key))
        queue.has_shovel, queue.pending = False, 0
