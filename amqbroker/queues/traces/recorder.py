"""Follows traced messages through their queues, and buffers the stages that have ended.

A traced message has one open stage at a time, which its `TracedLine` finds by the message's index.
Entries carry no mark, so a message is still followed after it has been paged out.

    wait --> deliver --> retry --> deliver --> dead_letter
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.config.model import Tracing
from amqbroker.message import IN_STREAM, ON_REMOTE_NODE, Message
from amqbroker.queues import discard
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.reasons import Reason
from amqbroker.queues.traces import records
from amqbroker.queues.traces.context import RateLimit, sampled_traceparent, trace_id_of
from amqbroker.queues.traces.records import Stage, Subject

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.unacked import Holder

# The limit on the ended stages that wait for the exporter.
BUFFERED_STAGES_MAX: Final = 4096
# The limit on the messages that a node follows at a time. A new one displaces the oldest.
FOLLOWED_MESSAGES_MAX: Final = 10_000
# The limit on the deliveries of one message that are traced without regard to the rate limit.
FREE_DELIVERIES_MAX: Final = 10
CLIENT_NAME_LENGTH_MAX: Final = 255
LISTED_TARGETS_MAX: Final = 10
NO_INDEX: Final = 1 << 62


@final
class TraceRecorder:
    """The traced messages of a node. `QueueContext.traces` is None while tracing is off."""

    def __init__(self, messages_per_second_max: int) -> None:
        self.rate_limit = RateLimit(messages_per_second_max)
        self.buffered_max = BUFFERED_STAGES_MAX
        self.followed_max = FOLLOWED_MESSAGES_MAX
        # The number of stages that were discarded because the buffer was full.
        self.discarded_count = 0
        self._ended: list[Stage] = []
        # The line and index of each followed message, oldest first.
        self._followed: dict[Subject, tuple[TracedLine, int]] = {}

    def take(self, count: int) -> list[Stage]:
        """Remove and return up to `count` of the oldest ended stages."""
        taken = self._ended[:count]
        del self._ended[:count]
        return taken

    def admit(self, message: Message, now: float) -> bytes:
        """Return the message's `traceparent` if it is to be traced, and b"" otherwise."""
        if len(self._ended) >= self.buffered_max or self.rate_limit.is_exhausted(now):
            return b""
        traceparent = sampled_traceparent(message.header)
        if traceparent and self.rate_limit.try_spend(trace_id_of(traceparent)):
            return traceparent
        return b""

    def refused(self, queue: Queue, message: Message, reason: Reason) -> None:
        """Record that a queue has not accepted a message."""
        now = queue.context.now
        if traceparent := self.admit(message, now):
            self.end(Stage(_subject(traceparent, message, queue), records.DROP, now), reason.name)

    def unroutable(self, vhost: str, message: Message, reason: Reason, now: float) -> None:
        """Record that a message has reached no queue."""
        if traceparent := self.admit(message, now):
            subject = Subject(traceparent, message, vhost, "", False)
            self.end(Stage(subject, records.DROP, now), reason.name)

    def end(self, stage: Stage, outcome: str) -> None:
        """Buffer a stage for the exporter, unless the buffer is full."""
        stage.outcome = outcome
        if len(self._ended) < self.buffered_max:
            self._ended.append(stage)
        else:
            self.discarded_count += 1

    def follow(self, subject: Subject, line: TracedLine, index: int, now: float) -> None:
        """Count a message as followed, and displace the oldest one if there are too many."""
        if len(self._followed) >= self.followed_max:
            oldest_line, oldest_index = self._followed[next(iter(self._followed))]
            oldest_line.displace(oldest_index, now)
        self._followed[subject] = (line, index)

    def unfollow(self, subject: Subject) -> None:
        """Stop counting a message as followed."""
        del self._followed[subject]


@final
class TracedLine:
    """The open stages of one line's traced messages, by index."""

    __slots__ = ("_first_seen_index", "_recorder", "_stages")

    def __init__(self, recorder: TraceRecorder) -> None:
        self._recorder = recorder
        self._stages: dict[int, Stage] = {}
        # Messages below this index arrived before a restart or a failover, or have been displaced.
        # They get another chance to be traced when they leave the ready list.
        self._first_seen_index: i64 = NO_INDEX

    def arrived(self, line: Line, message: Message) -> bool:
        """Begin the wait of the line's next message. Return whether the message is traced."""
        self._first_seen_index = min(self._first_seen_index, line.next_index)
        return self._try_follow(line, message, line.next_index) is not None

    def delivered(self, entry: QueueEntry, holder: Holder, consumer_tag: str) -> None:
        """End a message's wait, and begin its delivery."""
        stage = self._find_or_adopt(entry)
        if stage is None:
            return
        now, limit = entry.line.queue.context.now, self._recorder.rate_limit
        if entry.deliveries >= FREE_DELIVERIES_MAX and (
            limit.is_exhausted(now) or not limit.try_spend(b"")
        ):
            # A message that is requeued in a tight loop must not evade the rate limit.
            self._finish(entry.index, records.DELIVERED, now)
            return
        details = self._advance(entry, stage, records.DELIVERED, records.DELIVER).details
        details["amqbroker.delivery.attempt"] = int(entry.deliveries) + 1
        details["amqbroker.delivery.redelivered"] = entry.redelivered
        details["amqbroker.consumer.tag"] = consumer_tag
        host, user, client = holder.client_identity()
        details["client.address"] = host
        details["user.name"] = user
        details["messaging.client.id"] = client[:CLIENT_NAME_LENGTH_MAX]

    def requeued(self, entry: QueueEntry, failed: bool) -> None:
        """End a delivery that was requeued, and begin the wait for the next one."""
        stage = self._stages.get(entry.index)
        if stage is not None and stage.name == records.DELIVER:
            outcome = records.FAILED if failed else records.REQUEUED
            self._advance(entry, stage, outcome, records.RETRY)

    def backed_off(self, entry: QueueEntry, delay_ms: int) -> None:
        """Note the delay that a requeued message must wait."""
        stage = self._stages.get(entry.index)
        if stage is not None:
            stage.details["amqbroker.retry.delay_ms"] = delay_ms

    def dead_lettering(self, entry: QueueEntry, reason: int) -> None:
        """End the current stage for one of the reasons in queues/discard.py, and begin
        dead-lettering.
        """
        stage = None if entry.is_refused() else self._find_or_adopt(entry)
        if stage is None:
            return
        self._recorder.rate_limit.remember(trace_id_of(stage.subject.traceparent))
        queue = entry.line.queue
        if queue.is_delay_queue:
            self._finish(entry.index, records.DUE, queue.context.now)
            return
        cause = discard.DROP_REASONS[reason]
        if stage.name == records.RETRY and cause is reasons.DELIVERY_LIMIT:
            # The requeue itself has exceeded the limit, so there was no retry.
            stage = Stage(stage.subject, records.DEAD_LETTER, queue.context.now)
            self._stages[entry.index] = stage
        else:
            stage = self._advance(entry, stage, cause.name, records.DEAD_LETTER)
        details = stage.details
        details["amqbroker.dead_letter.reason"] = discard.REASONS[reason]
        details["amqbroker.dead_letter.exchange"] = queue.rules.dead_letter_exchange or ""

    def dead_letter_stored(self, entry: QueueEntry, targets: list[Queue]) -> None:
        """Note the queues that have accepted a dead letter."""
        stage = self._stages.get(entry.index)
        if stage is not None and stage.name == records.DEAD_LETTER:
            names = [queue.name for queue in targets[:LISTED_TARGETS_MAX]]
            stage.details["amqbroker.dead_letter.queues"] = names

    def settled(self, entry: QueueEntry, reason: Reason) -> None:
        """End the last stage of a message."""
        if entry.is_refused():
            return
        if reason is reasons.EXPIRED or reason is reasons.OVERFLOW:
            self._find_or_adopt(entry)
        if entry.index in self._stages:
            self._finish(entry.index, reason.name, entry.line.queue.context.now)

    def dropped_ready(self, first: i64, last: i64, reason: Reason, now: float) -> None:
        """End the waits of the messages in an index range, which were dropped all at once."""
        for index, stage in list(self._stages.items()):
            if first <= index <= last and stage.is_waiting():
                self._finish(index, reason.name, now)

    def abandon(self, now: float) -> None:
        """Stop following all messages, because this node no longer serves the queue."""
        for index in list(self._stages):
            self._finish(index, records.UNKNOWN, now)
        self._first_seen_index = NO_INDEX

    def displace(self, index: i64, now: float) -> None:
        """Stop following a message. If it is waiting, it can be adopted again later."""
        stage = self._stages[index]
        self._first_seen_index = max(self._first_seen_index, index + 1)
        if stage.is_waiting():
            self._recorder.unfollow(self._stages.pop(index).subject)
        else:
            self._finish(index, records.UNKNOWN, now)

    def _try_follow(self, line: Line, message: Message, index: i64) -> Stage | None:
        queue = line.queue
        now = queue.context.now
        traceparent = b"" if queue.stream is not None else self._recorder.admit(message, now)
        if not traceparent or index in self._stages:
            return None
        name = records.DELAY if queue.is_delay_queue else records.WAIT
        stage = Stage(_subject(traceparent, message, queue), name, now)
        self._recorder.follow(stage.subject, self, index, now)
        self._stages[index] = stage
        return stage

    def _find_or_adopt(self, entry: QueueEntry) -> Stage | None:
        """Return an entry's open stage. If its arrival was not seen, estimate the arrival time."""
        if entry.file == IN_STREAM or entry.file == ON_REMOTE_NODE:
            return None
        stage = self._stages.get(entry.index)
        if stage is None and entry.index < self._first_seen_index:
            stage = self._try_follow(entry.line, entry.message, entry.index)
            if stage is not None:
                stage.started_at -= entry.line.arrivals.age(stage.started_at, entry.index)
                stage.details["amqbroker.wait.estimated"] = True
        return stage

    def _advance(self, entry: QueueEntry, stage: Stage, outcome: str, name: str) -> Stage:
        stage.ended_at = entry.line.queue.context.now
        self._recorder.end(stage, outcome)
        following = Stage(stage.subject, name, stage.ended_at)
        self._stages[entry.index] = following
        return following

    def _finish(self, index: int, outcome: str, now: float) -> None:
        stage = self._stages.pop(index)
        stage.ended_at = now
        self._recorder.unfollow(stage.subject)
        self._recorder.end(stage, outcome)


def recorder_for(settings: Tracing) -> TraceRecorder | None:
    """Return a node's recorder, or None if tracing is off."""
    return TraceRecorder(settings.messages_per_second_max) if settings.endpoint else None


def _subject(traceparent: bytes, message: Message, queue: Queue) -> Subject:
    vhost = "" if queue.vhost is None else queue.vhost.name
    name = "" if queue.is_delay_queue else queue.name
    return Subject(traceparent, message, vhost, name, queue.owner != 0 or queue.auto_delete)
