"""Tracks one queue during a run: its shovel, its counts, and whether it has been moved."""

import math
from dataclasses import dataclass, field
from typing import Final

from amqbroker.migration.messages.proof import Account
from amqbroker.migration.messages.shovels import PREFETCH_COUNT
from amqbroker.migration.messages.stream_end import StreamEnd
from amqbroker.migration.objects.queues import Item, QueueKey, QueueState
from amqbroker.text.formats import format_count

# A running shovel is idle if it has had nothing to forward for this long.
IDLE_S: Final = 2.0
# The age at which a failing shovel is stopped, so that a waiting queue can use its slot.
FAILURE_PATIENCE_S: Final = 10.0
# After this long with a backlog at the destination, the source's consumers get the messages.
OVERLOAD_S: Final = 1.0
# The text in the status of a shovel whose destination queue is full.
_REJECTED: Final = "the destination rejects messages"


@dataclass
class QueueProgress:
    """The state of one queue during one run of the command."""

    key: QueueKey
    source: QueueState
    destination: QueueState | None = None
    # The reason why the queue is not moved, or "".
    obstacle: str = ""
    moved: int = 0
    # The last length that the source reported. It reports none while the queue is down.
    known_length: int = 0
    account: Account = field(default_factory=lambda: Account({}, None))
    has_shovel: bool = False
    # Whether the shovel was running at the last poll.
    is_connected: bool = False
    # Whether the previous run has left a shovel, which may have been interrupted since.
    was_left_running: bool = False
    # Whether the queue keeps a shovel even while it is empty, without using a slot.
    needs_standing_shovel: bool = False
    # Whether the source's consumers, or the destination's, are expected back after a restart.
    had_old_consumers: bool = False
    had_new_consumers: bool = False
    # The start of the destination's backlog, and whether it has lasted for OVERLOAD_S.
    backlog_since: float = math.inf
    is_overloaded: bool = False
    # The time at which the shovel was told to stop, or None.
    stopped_at: float | None = None
    # Whether the shovel yields to other consumers, and whether the source has such consumers.
    yields: bool = False
    is_left_alone: bool = False
    # Whether an application has deleted the queue at the source during this run.
    is_deleted: bool = False
    # The number of times that the messages at the head of the source may have been returned.
    interruptions: int = 0
    moved_at_interruption: int = 0
    # Whether the current shovel has failed in a way that returns its messages.
    has_failed: bool = False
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
    moved_at_start: int = 0
    # For a stream, the first offset that has not been copied.
    offset: int | None = None
    checksum: str | None = None
    # Whether the messages that a stream had at the start have been copied.
    has_history: bool = False
    end: StreamEnd = field(default_factory=StreamEnd)

    @property
    def name(self) -> str:
        return self.source.describe(self.key)

    @property
    def has_passed_end(self) -> bool:
        """Whether a growing stream has been copied beyond the end that it had at the start."""
        return self.end.is_required and self._is_beyond_end

    @property
    def _is_beyond_end(self) -> bool:
        return self.end.upper_bound is not None and (self.offset or 0) >= self.end.upper_bound

    @property
    def is_complete(self) -> bool:
        """Whether the source had no more messages to move at the last poll."""
        if self.source.is_stream:
            return self.has_passed_end or (self.is_at_end and self._has_reached_known_end)
        return self.source.messages == 0 and self.pending == 0 and not self._needs_check

    @property
    def _has_reached_known_end(self) -> bool:
        """Whether an idle shovel has copied the stream, and is not merely stalled."""
        if (end := self.end.upper_bound or self.end.lower_bound) is not None:
            return (self.offset or 0) >= end
        return not self.end.is_required or not (self.moved or self.source.stream_length)

    @property
    def is_switched(self) -> bool:
        """Whether clients of the destination wait for the messages that arrive at the source."""
        copy = self.destination
        if copy is None or self.obstacle or self.is_deleted or self.source.is_stream:
            return False
        return copy.consumers > 0 or self.had_new_consumers

    @property
    def lacks_history(self) -> bool:
        """Whether a stream's consumers would get old messages as new ones if they switched now."""
        is_read = self.source.is_stream and self.source.may_have_consumers
        return is_read and not (self.obstacle or self.has_history)

    @property
    def has_work(self) -> bool:
        return self.source.ready != 0 or self._needs_check

    @property
    def needs_shovel(self) -> bool:
        is_wanted = self.has_work or self.needs_standing_shovel
        return is_wanted and not (self.obstacle or self.has_shovel or self.has_passed_end)

    @property
    def has_caught_up(self) -> bool:
        """Whether the current shovel can yield its slot to another."""
        if self.source.has_exact_counts:
            return self.is_idle or (self.source.ready == 0 and self.pending == 0)
        return self.is_idle or (self.is_at_end and not self.source.is_stream)

    @property
    def is_at_delivery_limit(self) -> bool:
        """Whether another interruption would make the source drop messages."""
        limit = self.source.delivery_limit
        # A queue that looks empty still needs a shovel to confirm that.
        has_messages = self.source.messages != 0 or self.pending > 0
        return bool(limit and self.interruptions >= limit and has_messages)

    @property
    def is_skipped(self) -> bool:
        """Whether the queue gets no shovel, although none has failed."""
        return bool(self.obstacle or self.is_left_alone) and not (self.interruptions or self.error)

    @property
    def _needs_check(self) -> bool:
        """Whether a shovel must still confirm that the queue is empty."""
        return not (self.source.has_exact_counts or self.is_at_end or self.is_skipped)

    def is_stuck(self, now: float) -> bool:
        """Return whether the shovel is failing, and can be deleted without requeuing messages."""
        is_failing = bool(self.error) and self.pending == 0
        return is_failing and now - self.started_at >= FAILURE_PATIENCE_S

    def problem(self) -> str:
        """Return the reason why messages remain in the source, or "" if none remain."""
        source = self.source
        if self.is_complete:
            return ""
        if not self.obstacle and _REJECTED in self.error:
            return f"{self.error}; start its consumers there, or raise its length limit"
        if self.obstacle or self.error:
            return self.obstacle or self.error
        if self.is_left_alone:
            if source.is_read:
                return "it has consumers only at the source"
            if self.had_old_consumers:
                return "its consumers have left the source, and none has reached the destination"
            if source.may_be_read:
                return "without statistics, --follow leaves a queue until it has a new consumer"
            return "--follow leaves a queue that can drop messages until it has a new consumer"
        if self.end.error:
            return f"its end cannot be found: {self.end.error}"
        if source.waiting_retries:
            count = format_count(source.waiting_retries, "message")
            if source.ledger:
                return f"{count} waiting for a retry: retry_now releases them"
            return f"{count} waiting for a retry or a delivery time: run this command again later"
        if source.scheduled:
            count = format_count(source.scheduled, "message")
            return f"{count} scheduled for later: deliver_now releases them"
        if source.messages is None and not source.is_stream:
            return "the source does not report its length"
        if source.messages and source.ready == 0:
            text = f"{format_count(source.messages, 'message')} unacknowledged at the source"
            may_wait = source.has_any("dead-letter-strategy")
            return f"{text}, or waiting for a dead-letter queue" if may_wait else text
        return "not finished"

    def count_source(self) -> None:
        """Account for a new state of the source."""
        source = self.source
        self.had_old_consumers |= source.consumers > 0
        if source.messages is not None:
            self.known_length = source.messages
            if source.has_exact_counts and not (self.has_shovel or self.was_left_running):
                self.account.see(self.moved + source.messages)
        if source.ready:
            self.is_at_end = False

    def note_destination(self, destination: QueueState | None, now: float) -> None:
        """Account for a new state of the destination."""
        self.destination = destination
        has_backlog = destination is not None and destination.ready
        self.backlog_since = min(self.backlog_since, now) if has_backlog else math.inf
        self.is_overloaded = now - self.backlog_since >= OVERLOAD_S
        if destination is not None and destination.consumers:
            # A shovel cannot yield to pollers, so only statistics can reveal their return.
            self.had_new_consumers = (
                self.source.are_consumers_known or not destination.is_only_polled
            )
        elif self.source.consumers:
            self.had_new_consumers = False

    def count_interruption(self, has_happened: bool) -> None:
        """Note that the shovel has returned its messages, if that costs them an attempt."""
        self.account.was_interrupted |= has_happened
        if has_happened and self.source.delivery_limit is not None:
            self.interruptions += 1
            self.moved_at_interruption = self.moved

    def note_failure(self, status: Item) -> None:
        """Remember a failure of the shovel, which its status no longer shows once it is paused."""
        is_disconnected = status["state"] == "terminated" and status["backlog"] is not None
        self.has_failed |= is_disconnected or bool(status["details"].get("refused"))

    def count_return(self, status: Item) -> None:
        """Account for the messages that a shovel has returned, or returns when it is deleted."""
        self.count_interruption(has_happened=self.has_failed or bool(status["pending"]))
        self.has_failed = False

    def note_position(self, status: Item) -> bool:
        """Take a stream's position from the status of its shovel, and return whether it moved."""
        if self.offset is None or status["offset"] is None:
            return False
        previous, self.offset = self.offset, status["offset"]
        self.checksum = status["details"].get("offset_checksum")
        return bool(self.offset != previous)

    def count_forwarded(self, forwarded: int) -> int:
        """Account for the shovel's counter, and return the number of newly moved messages."""
        previous = self.forwarded or 0
        # The counter starts again when the shovel does, after a crash or a failover.
        count = forwarded - previous if forwarded >= previous else forwarded
        self.account.is_count_exact &= forwarded >= previous
        self.moved += count
        if self.moved - self.moved_at_interruption > PREFETCH_COUNT:
            self.interruptions = 0
        self.forwarded = forwarded
        return count

    def observe(self, status: Item, now: float) -> None:
        """Account for the status of the queue's shovel."""
        count = self.count_forwarded(status["forwarded"])
        self.pending = status["pending"]
        if status["details"].get("yielding"):
            self.had_old_consumers, self.had_new_consumers = True, False
        is_running = self.is_connected = status["state"] == "running"
        is_healthy = is_running or status["state"] == "starting"
        self.error = "" if is_healthy else status["reason"] or f"the shovel is {status['state']}"
        self.account.was_interrupted |= status["state"] == "terminated"
        self.account.see(self.moved_at_start + (status["backlog"] or 0))
        if self.note_position(status) or count or self.pending or self.error:
            self.busy_at, self.is_idle, self.is_at_end = now, False, False
        elif not is_running:
            self.busy_at = now
        elif now - self.busy_at >= IDLE_S:
            self.is_idle = True
        if is_running and self.pending == 0:
            # A stream has no backlog, so without publishers only an idle shovel shows that the copy
            # is complete.
            self.is_at_end |= self.is_idle if self.source.is_stream else status["backlog"] == 0
            if self.is_at_end:
                self.interruptions = 0
        self.has_history |= self._is_beyond_end or self.is_complete
