"""Notices that a queue's consumers fail at most of its messages, or at one message again and again.

A delivery fails if it is rejected or requeued. Messages that return together count as one failure,
of the oldest: a worker that stops returns all that it has prefetched, and has not tried them.

A *streak* begins with a failure. It ends after a minute in which more than a third of the messages
succeeded, so an occasional dead letter never adds up. A minute without any outcome does not end it,
so a queue with little traffic is judged too. Dropped messages are counted whatever else succeeds,
because they cannot be replayed.
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import REF_BODY_BYTES, Message
from amqbroker.runtime import log

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

PERIOD_S: Final = 60.0
# Failures are forgotten when this long has passed without one.
MEMORY_S: Final = 600.0
# A streak is reported if this many different messages have failed over at least a period,
STREAK_MESSAGES_MIN: Final = 5
# or if this many have been dropped or dead-lettered, however quickly.
BURST_MIN: Final = 20
# A single message is reported if it has failed this often over at least a period.
REPEATS_MIN: Final = 5
# It counts as gone once it has not failed for this multiple of its latest interval.
INTERVAL_FACTOR: Final = 3


def ensure_failures(queue: Queue) -> Failures:
    """Return the recent failures of a queue that this node serves, in order to add one."""
    failures = queue.find(Failures)
    if failures is None:
        failures = Failures(queue)
        queue.served().attach(failures)
    return failures


@final
class Streak:
    """The failures since most of a queue's messages last succeeded."""

    def __init__(self, now: float) -> None:
        self.started_at = now
        self.count: i64 = 0
        self.discarded: i64 = 0
        # The line ids and indexes of the first few messages.
        self.messages: set[tuple[int, int]] = set()
        self.is_reported = False


@final
class Suspect:
    """A message that has been requeued. `excerpt` has the parts that identify it, if known."""

    def __init__(self, entry: QueueEntry, now: float) -> None:
        self.line = entry.line
        self.index: i64 = entry.index
        self.excerpt: Message | None = None
        # The failures since it became the suspect, and in total.
        self.count: i64 = 0
        self.deliveries: i64 = 0
        self.started_at = self.latest_at = now
        self.expires_at = now + MEMORY_S

    def is_about(self, entry: QueueEntry) -> bool:
        return entry.index == self.index and entry.line is self.line

    def add_failure(self, entry: QueueEntry, now: float) -> None:
        if self.count > 0:
            wait_s = INTERVAL_FACTOR * (now - self.latest_at)
            self.expires_at = now + min(max(wait_s, PERIOD_S), MEMORY_S)
        self.count += 1
        self.deliveries = entry.deliveries
        self.latest_at = now
        message = entry.message
        if self.count >= REPEATS_MIN and self.excerpt is None and not message.is_evicted():
            body = message.body[:REF_BODY_BYTES]
            self.excerpt = Message(0, message.address, 0, message.header, body, False)

    def is_reported(self) -> bool:
        return self.count >= REPEATS_MIN and self.latest_at - self.started_at >= PERIOD_S


@final
class Failures:
    """The recent failures of one queue. They are attached to it only while there are any."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._latest_at = self._period_started_at = queue.context.now
        self._acknowledged_before: i64 = 0
        # The number of messages that have failed for the first time in this period.
        self._newly_failed: i64 = 0
        self.streak: Streak | None = None
        self.suspect: Suspect | None = None
        # The messages dropped since the last MEMORY_S without a drop, and the time of the latest.
        self.dropped: i64 = 0
        self.dropped_at = 0.0
        # The connection of the consumer that rejected the latest, if one did.
        self.rejected_by = ""

    def requeued(self, entry: QueueEntry) -> None:
        """Record a failure that `entry.deliveries` already includes."""
        self._add(entry, entry.deliveries <= 1)
        now, suspect = self._queue.context.now, self.suspect
        if suspect is None or self._displaces(entry, suspect):
            suspect = self.suspect = Suspect(entry, now)
        if suspect.is_about(entry):
            suspect.add_failure(entry, now)

    def _displaces(self, entry: QueueEntry, suspect: Suspect) -> bool:
        # Without the margin, two messages that fail in turn would keep displacing each other.
        return not suspect.is_about(entry) and entry.deliveries > 2 * suspect.deliveries

    def discarded(self, entries: list[QueueEntry], is_rejection: bool) -> None:
        """Record that messages were rejected, or that a requeue exceeded their delivery limit."""
        for entry in entries:
            if is_rejection:
                self._add(entry, entry.deliveries == 0)
            if self.suspect is not None and self.suspect.is_about(entry):
                self.suspect = None
        self._current_streak().discarded += len(entries)
        if self._queue.rules.dead_letter_exchange is None:
            self.dropped += len(entries)
            self.dropped_at = self._latest_at
            consumer = entries[-1].consumer if entries and is_rejection else None
            self.rejected_by = "" if consumer is None else consumer.connection_name()

    def _add(self, entry: QueueEntry, is_first: bool) -> None:
        streak = self._current_streak()
        streak.count += 1
        if len(streak.messages) < STREAK_MESSAGES_MIN:
            streak.messages.add((int(entry.queue_id), int(entry.index)))
        if is_first:
            self._newly_failed += 1

    def _current_streak(self) -> Streak:
        self._latest_at = self._queue.context.now
        if self.streak is None:
            self.streak = Streak(self._latest_at)
            self._start_period()
        return self.streak

    def _start_period(self) -> None:
        self._period_started_at = self._queue.context.now
        self._acknowledged_before = self._queue.traffic.acknowledged
        self._newly_failed = 0

    def review(self) -> None:
        """Evaluate a completed period, and remove expired records. Called once per sample."""
        queue, streak = self._queue, self.streak
        now = queue.context.now
        if self.suspect is not None and now >= self.suspect.expires_at:
            self.suspect = None
        if now >= self.dropped_at + MEMORY_S:
            self.dropped = 0
        if now >= self._latest_at + MEMORY_S:
            queue.served().detach(self)
        elif streak is not None and now >= self._period_started_at + PERIOD_S:
            succeeded = queue.traffic.acknowledged - self._acknowledged_before
            if 2 * succeeded > self._newly_failed:
                if streak.is_reported:
                    # Its drops have been reported, and would only outlast the recovery.
                    self.dropped = 0
                self.streak = None
            elif not streak.is_reported and self._is_serious(streak):
                streak.is_reported = True
                self._log(streak)
            self._start_period()

    def _is_serious(self, streak: Streak) -> bool:
        has_lasted = self._latest_at - streak.started_at >= PERIOD_S
        is_general = len(streak.messages) >= STREAK_MESSAGES_MIN
        return (has_lasted and is_general) or streak.discarded >= BURST_MIN

    def _log(self, streak: Streak) -> None:
        queue, context = self._queue, self._queue.context
        if queue.vhost is not None and context.ledger.failing_queues.try_spend(context.now):
            context.log(
                log.WARNING,
                f"most messages of queue '{queue.name}' in vhost '{queue.vhost.name}' fail, and "
                f"{fate_of(queue, streak)}. Check the logs of its consumers",
                queue=queue.name,
            )


def fate_of(queue: Queue, streak: Streak) -> str:
    """Say what becomes of the messages that fail."""
    if streak.discarded == 0:
        return "they are requeued"
    verb = "dropped" if queue.rules.dead_letter_exchange is None else "dead-lettered"
    return f"{streak.discarded} {'has' if streak.discarded == 1 else 'have'} been {verb}"
