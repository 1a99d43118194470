"""Accepts events, limits floods of them, and holds them until they are written.

An event is stored as one line of JSON. Its id starts with its time, so ids sort chronologically.
"""

import json
import logging
import os
from collections import Counter, deque
from collections.abc import Iterator
from itertools import count
from typing import Final, NamedTuple, final

import anyio

from amqbroker.core.broker import Broker
from amqbroker.core.events.audit import DELETE_QUEUE, LEADER_CHANGED, PURGE_QUEUE, Event, node_event
from amqbroker.history.blocks import Block, BlockInfo
from amqbroker.history.store import EVENTS, ROUTINE
from amqbroker.runtime.log import LogLine
from amqbroker.runtime.throttles import LogThrottle, TokenBucket
from amqbroker.text.redaction import text_without_secrets

# Each user may repeat an action this often at once, and then once a minute. Further repetitions
# count as routine events.
IMPORTANT_BURST: Final = 100
IMPORTANT_PER_S: Final = 1 / 60
# Beyond this many combinations of user and action, the rest share one allowance per action.
ALLOWANCES_MAX: Final = 1000
# The rate above which routine events are only counted.
ROUTINE_BURST: Final = 2000
ROUTINE_PER_S: Final = 20.0
# The number of events that wait for each log while it cannot be written.
PENDING_MAX: Final = 2000
EVENTS_PER_BLOCK: Final = 64
# The shortest interval between two reports of dropped events.
DROP_REPORT_S: Final = 60
EVENT_FIELD: Final = "event"

_to_json: Final = json.JSONEncoder(separators=(",", ":")).encode

logger = logging.getLogger("amqbroker")


class Line(NamedTuple):
    """An encoded event."""

    at_s: int
    text: bytes


def blocks_of(source: int, lines: list[Line]) -> Iterator[Block]:
    """Group encoded events into blocks."""
    for first in range(0, len(lines), EVENTS_PER_BLOCK):
        times, texts = zip(*lines[first : first + EVENTS_PER_BLOCK], strict=True)
        yield Block(BlockInfo(source, min(times), max(times)), b"".join(texts))


@final
class EventLog:
    """The events of one node that have not been written yet."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.pending: dict[str, deque[Line]] = {EVENTS: deque(), ROUTINE: deque()}
        self.has_news = anyio.Event()
        self._run_id = os.urandom(4).hex()
        self._numbers = count()
        self._allowances: dict[tuple[str, str], TokenBucket] = {}
        self._routine_allowance = TokenBucket(ROUTINE_BURST, ROUTINE_PER_S)
        self._dropped: Counter[str] = Counter()
        self._drop_reports = LogThrottle(DROP_REPORT_S)
        # The number of queues that this node has taken over, by their previous leader.
        self._takeovers: Counter[str] = Counter()

    def add(self, event: Event) -> None:
        """Accept an event that has just happened."""
        if event.action == LEADER_CHANGED:
            self._takeovers[str(event.details["from"])] += 1
            self.has_news.set()
        log = self._log_for(event)
        if log is None or len(self.pending[log]) >= PENDING_MAX:
            if not self._dropped:
                self.has_news.set()
            self._dropped[event.action] += 1
            return
        self.has_news.set()
        _write_log_line(event)
        if self._broker.config.history.event_bytes_max:
            self.pending[log].append(self._encode(event, log))

    def add_log_line(self, line: LogLine) -> None:
        """Accept a log line of the core, if a field marks it as an event."""
        if EVENT_FIELD in line.fields:
            details: dict[str, object] = {"text": text_without_secrets(line.text)}
            self.add(node_event(str(line.fields[EVENT_FIELD]), details))

    def summarize(self, *, is_final: bool = False) -> None:
        """Add the events that stand for many others."""
        takeovers, self._takeovers = self._takeovers, Counter()
        for node, queues in takeovers.items():
            self.add(node_event("failover", {"from": node, "queues": queues}))
        can_report = bool(self._dropped) and len(self.pending[EVENTS]) < PENDING_MAX
        if can_report and self._drop_reports.admit(self._broker.now, is_forced=is_final):
            dropped, self._dropped = self._dropped, Counter()
            self.add(node_event("events_dropped", dict(dropped)))

    def _log_for(self, event: Event) -> str | None:
        """Return the log that takes an event, or None if the event must be dropped."""
        now = self._broker.now
        if not event.is_routine:
            key = (event.action, event.actor.user)
            if key not in self._allowances and len(self._allowances) >= ALLOWANCES_MAX:
                key = (event.action, "")
            allowance = self._allowances.setdefault(
                key, TokenBucket(IMPORTANT_BURST, IMPORTANT_PER_S)
            )
            if allowance.take(now):
                return EVENTS
        return ROUTINE if self._routine_allowance.take(now) else None

    def _encode(self, event: Event, log: str) -> Line:
        at_ms = int(self._broker.wall_ms())
        fields = {
            "id": f"{at_ms:013}-{self._run_id}-{next(self._numbers):08x}",
            "timestamp": at_ms,
            "node": self._broker.name,
            "action": event.action,
            "vhost": event.vhost,
            "name": event.name,
            "queues": event.queues,
            "user": event.actor.user,
            "via": event.actor.via,
            "address": event.actor.address,
            "details": event.details,
            "routine": log == ROUTINE,
            "tag": event.tag,
        }
        return Line(at_ms // 1000, b"\n" + _to_json(fields).encode())


def _write_log_line(event: Event) -> None:
    """Log the deletion or purge of a queue, unless the HTTP API has logged the request."""
    actor, details = event.actor, event.details
    if event.action not in (DELETE_QUEUE, PURGE_QUEUE) or actor.via in ("http", "ui"):
        return
    if "error" not in details:
        verb = "deleted" if event.action == DELETE_QUEUE else "purged"
        cause = details.get("reason") or f"{actor.via}, user '{actor.user}' at {actor.address}"
        logger.info(
            "%s queue '%s' in vhost '%s' (%s), messages discarded: %s",
            *(verb, event.name, event.vhost, cause, details.get("messages", 0)),
        )
