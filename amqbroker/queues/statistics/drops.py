"""Recent drops that may be unintended, for the log, the findings and the alerts.

Such drops can happen thousands of times a second, and in some applications forever. The first one
of each queue or exchange is logged at once. Later ones are summarised at growing intervals.

Disk damage has its own log lines and findings (queues/paging/damage.py).
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.reasons import Reason
from amqbroker.runtime import log

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue

# A series of drops ends when this long has passed without one.
SERIES_END_S: Final = 3600.0
# The maximum number of series that a node remembers. A new series displaces the oldest.
SERIES_MAX: Final = 1000
# The interval between two lines about one series grows by this factor, within these bounds.
INTERVAL_FACTOR: Final = 4
INTERVAL_MIN_S: Final = 5.0
INTERVAL_MAX_S: Final = 1800.0
LINES_PER_MINUTE_MAX: Final = 10

# The number of queues that are remembered. Another one displaces the queue with the oldest loss.
QUEUES_MAX: Final = 100


def is_limit(reason: Reason) -> bool:
    """Return whether a TTL or a length limit has caused a drop. Such drops are not logged."""
    return reason is reasons.EXPIRED or reason is reasons.OVERFLOW


@final
class Losses:
    """The number of lost messages and the time of the latest loss, by virtual host and queue."""

    def __init__(self) -> None:
        self.by_queue: dict[tuple[str, str], tuple[int, float]] = {}

    def add(self, queue: Queue, count: int) -> None:
        """Record that a queue has just lost messages."""
        if queue.vhost is None or count == 0:
            return
        key = (queue.vhost.name, queue.name)
        earlier_count, _ = self.by_queue.pop(key, (0, 0.0))
        self.by_queue[key] = (earlier_count + count, queue.context.now)
        if len(self.by_queue) > QUEUES_MAX:
            del self.by_queue[next(iter(self.by_queue))]


@final
class DropSeries:
    """The drops of one queue or exchange for one reason.

    `detail` is the routing key of the latest unroutable message, the queue's dead-letter
    exchange, or the cause of its deletion.
    """

    def __init__(self, reason: Reason, vhost: str, name: str) -> None:
        self.reason = reason
        self.vhost = vhost
        self.name = name
        self.detail = ""
        self.count: i64 = 0
        self.latest_at = 0.0
        self.logged_count: i64 = 0
        self.next_line_at = 0.0
        self.interval_s = INTERVAL_MIN_S

    def describe(self) -> str:
        """Return the log line for the drops that have not been logged yet."""
        count = self.count - self.logged_count
        place = f"'{self.name}' in vhost '{self.vhost}'"
        more = "more " if self.logged_count > 0 else ""
        plural = "" if count == 1 else "s"
        if self.reason is reasons.UNROUTABLE:
            # The default exchange has neither bindings nor an alternate exchange.
            remedy = "Bind a queue to it, or to an alternate exchange"
            return (
                f"exchange {place} dropped {count} {more}unroutable message{plural} (latest "
                f"routing key: '{self.detail}'). "
                f"{remedy if self.name else 'There is no queue with that name'}"
            )
        if self.reason is reasons.NODE_LOST:
            return (
                f"dropped {count} {more}message{plural} for queue {place}, because its node is "
                "gone. Replicate the queue"
            )
        dropped = f"queue {place} dropped {count} {more}dead letter{plural}"
        if self.reason is reasons.CYCLE:
            return (
                f"{dropped} in a cycle through exchange '{self.detail}', with no rejection by a "
                "consumer. Change the dead-letter exchange of a queue in the cycle"
            )
        return (
            f"{dropped}, because exchange '{self.detail}' is missing or routes to no queue. Bind a "
            "queue. To keep such dead letters, set the policy key dead-letter-strategy to "
            "at-least-once"
        )


@final
class LineBudget:
    """A limit of LINES_PER_MINUTE_MAX log lines."""

    def __init__(self) -> None:
        self._minute_ends_at = 0.0
        self._lines_left = 0

    def try_spend(self, now: float) -> bool:
        """Return whether another line may be logged, and if so count it."""
        if now >= self._minute_ends_at:
            self._minute_ends_at = now + 60
            self._lines_left = LINES_PER_MINUTE_MAX
        if self._lines_left == 0:
            return False
        self._lines_left -= 1
        return True


@final
class Drops:
    """The series of drops on one node."""

    def __init__(self, is_logged: bool = False) -> None:
        self._is_logged = is_logged
        self._series: dict[tuple[str, str, str], DropSeries] = {}
        self._budget = LineBudget()

    def add(
        self, context: QueueContext, reason: Reason, vhost: str, name: str, detail: str, count: i64
    ) -> None:
        """Record that the queue or exchange `name` has dropped messages."""
        key = (reason.name, vhost, name)
        series = self._series.get(key)
        if series is None:
            if len(self._series) >= SERIES_MAX:
                # Of the two oldest, keep the larger, so that many small losses do not hide it.
                keys = iter(self._series)
                first, second = next(keys), next(keys)
                is_larger = self._series[first].count > self._series[second].count
                del self._series[second if is_larger else first]
            series = DropSeries(reason, vhost, name)
            self._series[key] = series
        series.detail = detail
        series.count += count
        series.latest_at = context.now
        if series.logged_count == 0:
            self._log(context, series)

    def review(self, context: QueueContext) -> None:
        """Log the summaries that are due, and forget the series that have ended."""
        for key, series in list(self._series.items()):
            if context.now >= series.latest_at + SERIES_END_S:
                del self._series[key]
            elif series.count > series.logged_count and context.now >= series.next_line_at:
                self._log(context, series)

    def current(self) -> list[DropSeries]:
        """Return the series that have not ended."""
        return list(self._series.values())

    def _log(self, context: QueueContext, series: DropSeries) -> None:
        if (
            not self._is_logged
            or is_limit(series.reason)
            or not self._budget.try_spend(context.now)
        ):
            return
        context.log(log.WARNING, series.describe(), vhost=series.vhost, reason=series.reason.name)
        series.logged_count = series.count
        series.next_line_at = context.now + series.interval_s
        series.interval_s = min(series.interval_s * INTERVAL_FACTOR, INTERVAL_MAX_S)
