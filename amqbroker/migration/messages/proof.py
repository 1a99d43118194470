"""Accounts for the messages of one queue, and judges the drops at its destination.

Two checks make the proof:

1. Every message that was seen at the source has arrived or is still there. A shovel acknowledges
   only confirmed messages, so only an interruption can make the source lose others. A shortfall
   after an interruption is a loss, unless consumers or limits at the source can explain it. Any
   other shortfall is reported as unverified.
2. The destination has dropped nothing that the source would have kept. The local broker's ledger
   gives the reason for every drop. RabbitMQ has no ledger, so its queue length has to do.

A message that expires at the destination has outlived its TTL, so the source would have dropped it
too, unless a consumer there could have taken it. Such a queue is called *contested*.
"""

from collections import Counter
from typing import Final, final

from amqbroker.migration.objects.queues import Item, QueueState
from amqbroker.queues.statistics.reasons import ALL as REASONS
from amqbroker.text.formats import format_count

# RabbitMQ reports a consumer up to this late, so an excused drop is judged again for as long.
CONSUMER_DELAY_S: Final = 10.0
# A drop is attributed to the migration if it has moved a message to the queue this recently.
MOVING_S: Final = 2.0
_LENGTHS: Final = ("max-length", "max-length-bytes")
_LIMITS: Final = (*_LENGTHS, "message-ttl")
# The removals that consumers and operators cause, and those after which the message still exists.
_INTENDED: Final = ("acknowledged", "moved", "rejected", "delivery_limit", "purged", "refused")
_MEANINGS: Final = {reason.name: reason.meaning for reason in REASONS}
_DEAD_LETTERED: Final = "dead-lettered here that a consumer at the source might have got"
_GONE: Final = "fewer since the last run and a restart: consumed, or lost if not persistent"
_GAP: Final = "its shovel stopped after the last run, so messages may have expired at the source"
_TRIMMED: Final = "removed by the stream's retention here, which the source may still have"
_UNREAD: Final = "dropped here that a reader at the source might have got"
_UNROUTED: Final = "dead-lettered here without a route, which the source may have had"


@final
class Account:
    """The books of one queue during one run."""

    def __init__(
        self, losses: dict[str, int], judged_ledger: Item | None, holding: Item | None = None
    ) -> None:
        """Continue with the losses of earlier runs, the last ledger that a killed run saw, and
        the `holding` with which the previous run ended.
        """
        self._earlier_holding = holding
        self.losses = Counter(losses)
        self.ledger = judged_ledger
        # Whether the shovels' counters have missed nothing, as they do in a crash.
        self.is_count_exact = True
        # Whether a shovel has failed or a broker was unreachable.
        self.was_interrupted = False
        # Whether the standing shovel of the previous run was found not running.
        self.was_unread = False
        self._was_left_running = judged_ledger is not None
        self._seen = self._moved = self._entered = 0
        # The drops that may or may not be losses, by their description in the report.
        self._doubtful: Counter[str] = Counter()
        self._moved_at = -MOVING_S
        self._first: QueueState | None = None
        self._last: QueueState | None = None
        self._is_contested = self._source_had_consumers = self._destination_had_consumers = False
        # Whether both brokers have had consumers at the same time.
        self._was_shared = False
        self._excused: list[tuple[float, str, int]] = []
        # Recent drops that were observed while `_moved` was 0. The shovel's counter lags behind
        # the ledger, because it counts only confirmed messages.
        self._unjudged: list[tuple[float, str, int]] = []

    @property
    def holding(self) -> Item | None:
        """The facts with which the next run can notice that a restart has removed messages."""
        ledger = self.ledger
        if ledger is None or not (self._moved and ledger["held"]):
            return None
        return {"since": ledger["since"], "held": ledger["held"]}

    @property
    def may_have_duplicates(self) -> bool:
        return self._moved > 0 and (self.was_interrupted or not self.is_count_exact)

    def see(self, count: int) -> None:
        """Note that the source has had at least `count` messages during this run."""
        self._seen = max(self._seen, count)

    def update(
        self, moved: int, source: QueueState, destination: QueueState | None, now: float
    ) -> bool:
        """Judge the changes since the last call. Return whether the destination has restarted."""
        if moved > self._moved or self._was_left_running:
            self._moved_at = now
        self._moved = moved
        self._source_had_consumers |= source.consumers > 0
        last, self._last = self._last, destination
        if destination is None:
            if last is not None and moved and last.messages and not last.consumers:
                self.losses["deleted with their queue"] += min(last.messages, moved)
            self.is_count_exact &= last is None
            return False
        self._first = self._first or destination
        self._destination_had_consumers |= destination.may_have_consumers
        self._was_shared |= source.consumers > 0 and destination.consumers > 0
        self._is_contested |= source.consumers > 0 and not destination.consumers
        has_restarted = self._read_ledger(source, destination, now)
        if self._is_contested:
            for time, reason, count in self._excused:
                if now - time <= CONSUMER_DELAY_S:
                    self._lose(reason, count)
            self._excused = []
        if destination.consumers or (destination.messages == 0 and not source.consumers):
            self._is_contested = False
        return has_restarted

    def close(self, source: QueueState) -> list[str]:
        """Balance the books, add to `losses`, and return what could not be verified."""
        has_ledger = self.ledger is not None
        arrived = self._entered if has_ledger and not self.is_count_exact else self._moved
        doubts = [_GAP] if self.was_unread else []
        missing = 0 if source.messages is None else self._seen - arrived - source.messages
        if missing > 0 and not source.delayed_exchange:
            if explanation := self._explain_shortfall(source):
                count = format_count(missing, "message")
                doubts.append(f"{count} left the source without being counted here; {explanation}")
            else:
                cause = "in neither broker after an interruption: expired, or transient in a crash"
                self.losses[cause] += missing
        if has_ledger and self.is_count_exact and not self.losses and self._entered < self._moved:
            self.losses["confirmed, but not added to the queue"] += self._moved - self._entered
        # RabbitMQ's sample of a stream's length can be late, but it had all that were copied.
        if self._last is not None and (self._last.stream_length or 0) < self._moved:
            trimmed = self._doubtful.pop(_TRIMMED, 0)
            if trimmed:
                self._lose("retention", trimmed)
        if not has_ledger and self._moved:
            doubts += self._compare_lengths(source)
        return doubts + [
            f"{format_count(count, 'message')} {text}" for text, count in self._doubtful.items()
        ]

    def _explain_shortfall(self, source: QueueState) -> str:
        if self._source_had_consumers:
            return "it had consumers there"
        if source.has_any(*_LIMITS):
            return "it has a TTL or a length limit"
        if self.is_count_exact and not self.was_interrupted:
            return "nothing was interrupted, so they expired, or were fetched or purged there"
        is_recounted = self.ledger is not None and not self._destination_had_consumers
        return "" if self.is_count_exact or is_recounted else "a restart interrupted the count"

    def _compare_lengths(self, source: QueueState) -> list[str]:
        first, last = self._first, self._last
        if first is None or last is None or last.messages is None:
            return ["RabbitMQ confirmed every message, but does not report how many it has kept"]
        missing = (first.messages or 0) + self._moved - last.messages
        if missing <= 0:
            return []
        # Earlier expiries are the only sign that messages have their own `expiration`.
        has_expiries = source.ledger is not None and source.ledger["removed"].get("expired")
        expires = has_expiries or last.has_any("message-ttl")
        is_stricter = last.is_stricter_than(source, "message-ttl", *last.reachable_limits)
        if self._destination_had_consumers or (expires and not is_stricter):
            return ["RabbitMQ confirmed every message, but does not report if it dropped any later"]
        if not (first.has_exact_counts and last.has_exact_counts):
            return ["RabbitMQ confirmed every message, but its sample of the length is lower"]
        self.losses["confirmed by RabbitMQ, but no longer in its queue"] += missing
        return []

    def _read_ledger(self, source: QueueState, destination: QueueState, now: float) -> bool:
        before, ledger = self.ledger, destination.ledger
        if ledger is None:
            return False
        self.ledger = ledger
        if before is None:
            earlier = self._earlier_holding
            if earlier and earlier["since"] != ledger["since"]:
                self._doubtful += Counter({_GONE: earlier["held"] - ledger["at_start"]})
            return False
        has_restarted: bool = ledger["since"] != before["since"]
        if has_restarted:
            self.is_count_exact = False
            self._entered += ledger["at_start"] - before["held"]
            before = {"entered": 0, "removed": {}, "refused": {}}
        self._entered += ledger["entered"] - before["entered"]
        for part in ("removed", "refused"):
            for reason, total in ledger[part].items():
                count = total - before[part].get(reason, 0)
                if count > 0 and reason not in _INTENDED:
                    self._unjudged.append((now, reason, count))
        # Links and switched publishers can fill a queue whose consumers are still at the source.
        is_bypassed = source.may_be_read and not (destination.consumers or source.is_stream)
        if self._moved or self._was_left_running or (self._entered > 0 and is_bypassed):
            for _, reason, count in self._unjudged:
                self._judge(reason, count, source, destination, now)
            self._unjudged = []
        else:
            self._unjudged = [each for each in self._unjudged if now - each[0] <= MOVING_S]
        if self._was_left_running:
            self._was_left_running, self.is_count_exact, self._entered = False, True, 0
        return has_restarted

    def _judge(
        self, reason: str, count: int, source: QueueState, destination: QueueState, now: float
    ) -> None:
        is_moving = now - self._moved_at < MOVING_S
        if reason == "dead_lettered":
            if self._is_contested:
                self._doubtful[_DEAD_LETTERED] += count
            return
        if reason == "retention":
            # RabbitMQ trims only whole segments, so the same limit can keep far more there.
            has_less = (destination.stream_length or 0) < (source.stream_length or 0)
            if has_less or (is_moving and destination.is_stricter_than(source, *_LENGTHS)):
                self._lose(reason, count)
            else:
                self._doubtful[_TRIMMED] += count
            return
        if reason == "duplicate":
            if is_moving:
                self._lose(reason, count)
            return
        assert self._first is not None
        # Two backlogs together, or a burst ahead of consumers, exceed a limit that neither did.
        is_crowded = bool(self._first.messages) or self._destination_had_consumers
        # A shovel can divert more messages than the new consumers can process.
        is_diverted = self._moved and source.consumers and destination.consumers
        lengths = destination.reachable_limits if reason == "expired" else _LENGTHS
        if (
            reason == "damage"
            or destination.is_stricter_than(source, "message-ttl", *lengths)
            or (reason == "overflow" and is_moving and is_crowded)
            or (reason in ("expired", "overflow") and is_diverted)
        ):
            self._lose(reason, count)
        else:
            self._excused = [each for each in self._excused if now - each[0] <= CONSUMER_DELAY_S]
            self._excused.append((now, reason, count))
            if reason == "no_dead_letter_target":
                self._doubtful[_UNROUTED] += count
            elif source.gets or self._was_shared or not source.are_consumers_known:
                self._doubtful[_UNREAD] += count

    def _lose(self, reason: str, count: int) -> None:
        self.losses[f"removed at the destination: {_MEANINGS.get(reason, reason)}"] += count
