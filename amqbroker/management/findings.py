"""Find the queues that need an operator's attention, and rank the findings by severity.

`Findings` inspects one queue per call, so that the caller can yield to clients between batches.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import nlargest, nsmallest
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.management.idle import PAUSED, idle_reason
from amqbroker.management.listing import client_provided_name, oldest_ready_s
from amqbroker.management.statistics import COUNTER_INDEXES, DELIVERY_COUNTERS, READY_COUNT_INDEX
from amqbroker.queues import state_names, states
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.dead_letters import has_dead_letter_marker
from amqbroker.queues.drops import DropSeries
from amqbroker.queues.placement import REMOTE_LEADER
from amqbroker.queues.queue import Queue
from amqbroker.queues.streams.stream import Stream
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.traffic import SAMPLE_INTERVAL_S

# The kinds of findings. UNCONSUMED, IDLE, BLOCKED and GROWING apply only to non-empty queues.
UNCONSUMED: Final = "unconsumed"  # The queue has no consumers.
IDLE: Final = "idle"  # The queue is paused, or delivered and settled nothing in the last minute.
BLOCKED: Final = "blocked"  # A message has been blocked by its group for a minute or more.
GROWING: Final = "growing"  # Messages arrive faster than they are consumed.
RECENT_DEAD_LETTERS: Final = "dying"  # Messages were dead-lettered in the last hour.
NAME_BEYOND_END: Final = "name_beyond_end"  # A stream's consumer name skips `count` new messages.
HELD_DEAD_LETTERS: Final = "held_dead_letters"  # Dead letters wait for a route or for room.
UNREPLICATED: Final = "unreplicated"  # A durable queue in a cluster has no mirrors.
BEHIND: Final = "behind"  # A node has mirrors that are not in sync.
LINK_FAILED: Final = "link_failed"  # A shovel or federation link cannot connect or start.
LINK_BLOCKED: Final = "link_blocked"  # The destination of a link does not accept messages.
# Findings about disks (see disk_health.py). For the first two, `reason` is the node's name.
DAMAGED_QUEUE: Final = "damaged_queue"  # `count` segments are damaged, and have no other replica.
AWAITING_REPAIR: Final = "awaiting_repair"  # A replica lacks data that another replica has.
DISK_DAMAGE: Final = "disk_damage"  # A node has found `count` damaged files since its start.
MESSAGES_LOST: Final = "messages_lost"  # A node has skipped `count` unreadable messages.
RECORDS_LOST: Final = "records_lost"  # A node with unreplicated data started on a damaged journal.
SET_ASIDE: Final = "set_aside"  # A node's directory `reason` holds data that its cluster lacks.
PLAINTEXT: Final = "plaintext"  # A node is not encrypted, although `reason` suggests it should be.
CRITICAL_KINDS: Final = (LINK_FAILED, DAMAGED_QUEUE, MESSAGES_LOST, RECORDS_LOST, SET_ASIDE)
# The minor release that added BLOCKED findings. An older node's web UI fails on unknown kinds.
BLOCKED_FINDING_RELEASE: Final = 4

# The `reason` of an UNCONSUMED finding if the queue is a dead-letter queue, for which having no
# consumers is normal.
HOLDS_DEAD_LETTERS_REASON: Final = "the queue holds dead letters"
# The `reason` of a BEHIND finding if the mirrors have left because of the node's disk.
SLOW_DISK_REASON: Final = "the node's disk is slow"
# The `reason` of a PLAINTEXT finding.
EMPTY_KEY_SOURCE_REASON: Final = "its key source is empty"
MIXED_CLUSTER_REASON: Final = "other nodes are encrypted"

CRITICAL: Final = "critical"
WARNING: Final = "warning"
INFO: Final = "info"
SEVERITIES: Final = (CRITICAL, WARNING, INFO)

# The columns of `list_findings`. `count` is a number of messages, except that for BEHIND it is a
# number of queues. `growth` is in messages per second. Each kind of queue finding also gets a
# summary row with an empty name, whose `count` is the number of affected queues.
COLUMNS: Final = (
    *("kind", "vhost", "name", "count", "growth", "oldest_message_s", "reason", "connection"),
    "client",
)
# The maximum number of queues that are listed for each kind of finding.
LISTED_QUEUES_MAX: Final = 10
# The period over which a queue's growth, idleness and blocking are measured.
WINDOW_S: Final = 60
WINDOW_SAMPLES: Final = WINDOW_S // SAMPLE_INTERVAL_S
# The slowest growth that is reported, in messages per second.
GROWTH_MIN: Final = 1.0
SAMPLES_IN_ONE_HOUR: Final = 3600 // SAMPLE_INTERVAL_S
# The index of the dead-letter counter in a queue's sample history.
DEAD_LETTER_COUNTER_INDEX: Final = COUNTER_INDEXES["dead_letter"]
# The indexes of the delivery and acknowledgement counters in a queue's sample history.
CONSUMPTION_COUNTER_INDEXES: Final = tuple(
    COUNTER_INDEXES[name] for name in (*DELIVERY_COUNTERS, "ack")
)

Row = list[object]
# Placeholders for the columns after `count`, for findings that have no such details.
NO_DETAILS: Final = (0.0, 0.0, "", "", "")


def severity(kind: str, reason: str) -> str:
    """Return the severity of a finding: one of SEVERITIES."""
    if kind in (RECENT_DEAD_LETTERS, UNREPLICATED) or reason == HOLDS_DEAD_LETTERS_REASON:
        return INFO
    return CRITICAL if kind in CRITICAL_KINDS or (kind == IDLE and reason != PAUSED) else WARNING


def rank(kind: str, reason: str, count: int) -> tuple[int, int]:
    """Return a sort key that orders findings by severity, then by descending `count`."""
    return SEVERITIES.index(severity(kind, reason)), -count


@final
class Findings:
    """Collects the problems found in the queues that this node leads."""

    def __init__(
        self, broker: Broker, lacks_replicas: Callable[[Queue], bool] | None = None
    ) -> None:
        """`lacks_replicas` selects the queues that are reported as UNREPLICATED."""
        self._broker = broker
        self._lacks_replicas = lacks_replicas
        self._sample_number = int(broker.turn.sample_number)
        cluster = broker.cluster
        self._reports_blocked = cluster is None or not cluster.why_unsupported(
            BLOCKED_FINDING_RELEASE
        )
        self._rows: dict[str, list[Row]] = {
            kind: []
            for kind in (
                IDLE,
                GROWING,
                UNCONSUMED,
                RECENT_DEAD_LETTERS,
                UNREPLICATED,
                BLOCKED,
                HELD_DEAD_LETTERS,
                NAME_BEYOND_END,
            )
        }
        self._lagging_mirror_counts: dict[str, int] = {}

    def inspect(self, queue: Queue) -> None:
        """Inspect one queue and record its findings."""
        if queue.deleted or queue.role == REMOTE_LEADER:
            return
        placement = queue.placement
        if placement is not None and len(placement.in_sync) < len(placement.replicas):
            for node in placement.replicas:
                if node not in placement.in_sync:
                    self._lagging_mirror_counts[node] = self._lagging_mirror_counts.get(node, 0) + 1
        ready = int(queue.ready_count())
        if self._lacks_replicas is not None and self._lacks_replicas(queue):
            self._rows[UNREPLICATED].append(_finding_row(UNREPLICATED, queue, ready))
        # A stream keeps its messages on purpose, so they are no backlog.
        if ready > 0 and not queue.type.retains_messages:
            self._inspect_backlog(queue, ready)
        if queue.stream is not None:
            self._inspect_names(queue, queue.stream)
        if queue.dead_letters is not None and self._reports_blocked:
            self._inspect_dead_letters(queue)
        if queue.traffic.dead_lettered > 0:
            dead_lettered = int(queue.traffic.dead_lettered) - int(
                queue.traffic.history.value_at(
                    self._sample_number - SAMPLES_IN_ONE_HOUR, DEAD_LETTER_COUNTER_INDEX
                )
            )
            if dead_lettered > 0:
                self._rows[RECENT_DEAD_LETTERS].append(
                    _finding_row(RECENT_DEAD_LETTERS, queue, dead_lettered)
                )

    def _inspect_names(self, queue: Queue, stream: Stream) -> None:
        found = stream.name_beyond_end()
        if found is not None:
            (name, offset), end = found, int(stream.end_offset())
            reason = f"the name '{name}' is at offset {offset}, but the stream ends at offset {end}"
            self._rows[NAME_BEYOND_END].append(
                _finding_row(NAME_BEYOND_END, queue, offset - end, 0.0, 0.0, reason, "", "")
            )

    def _inspect_dead_letters(self, queue: Queue) -> None:
        exchange, key = queue.rules.dead_letter_exchange, queue.rules.dead_letter_key
        if self._broker.dead_letters.unroutable.count_of(queue) == 0:
            if not queue.rules.keeps_dead_letters or queue.blocked_dead_letters() == 0:
                return
            reason = "their target is full or cannot be reached"
        elif exchange is None:
            reason = "the queue no longer has a dead-letter exchange"
        else:
            subject = "them" if key is None else f"the key '{key}'"
            reason = f"exchange '{exchange}' routes {subject} to no queue, or only into a cycle"
        count = states.count_in(queue, state_names.DEAD_LETTERING)
        age = states.oldest_age_s(queue, state_names.DEAD_LETTERING)
        row = _finding_row(HELD_DEAD_LETTERS, queue, count, 0.0, age, reason, "", "")
        self._rows[HELD_DEAD_LETTERS].append(row)

    def _inspect_backlog(self, queue: Queue, ready: int) -> None:
        history, now = queue.traffic.history, self._sample_number
        before = int(history.value_at(now - WINDOW_SAMPLES, READY_COUNT_INDEX))
        growth = (int(history.value_at(now, READY_COUNT_INDEX)) - before) / WINDOW_S
        reason = connection = client = ""
        if queue.consumers.is_paused:
            kind, reason = IDLE if queue.consumers.all else UNCONSUMED, PAUSED
        elif not queue.consumers.all:
            kind, reason = (
                UNCONSUMED,
                HOLDS_DEAD_LETTERS_REASON if _starts_with_dead_letter(queue) else "",
            )
        elif before > 0 and not any(
            history.value_at(now, index) > history.value_at(now - WINDOW_SAMPLES, index)
            for index in CONSUMPTION_COUNTER_INDEXES
        ):
            kind = IDLE
            reason, connection, client = _first_idle_reason(queue.consumers.all)
        elif self._reports_blocked and states.oldest_age_s(queue, state_names.BLOCKED) >= WINDOW_S:
            count = states.count_in(queue, state_names.BLOCKED)
            age = states.oldest_age_s(queue, state_names.BLOCKED)
            self._rows[BLOCKED].append(_finding_row(BLOCKED, queue, count, growth, age, "", "", ""))
            return
        elif growth >= GROWTH_MIN:
            kind = GROWING
        else:
            return
        row = _finding_row(
            kind, queue, ready, growth, oldest_ready_s(queue), reason, connection, client
        )
        self._rows[kind].append(row)

    def rows(self) -> list[Row]:
        """Return the findings as rows of COLUMNS."""
        found: list[Row] = []
        for kind, rows in self._rows.items():
            found += nsmallest(LISTED_QUEUES_MAX, rows, key=_rank_of)
            found.append([kind, "", "", len(rows), *NO_DETAILS])
        cluster = self._broker.cluster
        if cluster is not None:
            for node, count in self._lagging_mirror_counts.items():
                reason = SLOW_DISK_REASON if cluster.has_slow_disk(node) else ""
                found.append([BEHIND, "", cluster.name_of(node), count, 0.0, 0.0, reason, "", ""])
        return found


def drop_findings(broker: Broker, vhost: str) -> list[Row]:
    """Return the findings about recent drops that nobody configured.

    A finding's kind is the name of the ledger's reason, its age is that of the latest drop, and its
    `reason` is `DropSeries.detail`. An empty `vhost` selects all virtual hosts.
    """
    by_kind: dict[str, list[DropSeries]] = {}
    for series in broker.turn.ledger.drops.current():
        if vhost in ("", series.vhost):
            by_kind.setdefault(series.reason.name, []).append(series)
    rows: list[Row] = []
    for kind, found in by_kind.items():
        for each in nlargest(LISTED_QUEUES_MAX, found, key=lambda series: series.count):
            age_s = round(broker.turn.now - each.latest_at, 1)
            rows.append(
                [kind, each.vhost, each.name, int(each.count), 0.0, age_s, each.detail, "", ""]
            )
        rows.append([kind, "", "", len(found), *NO_DETAILS])
    return rows


def _rank_of(row: Row) -> tuple[int, int]:
    kind, count, reason = (row[COLUMNS.index(name)] for name in ("kind", "count", "reason"))
    assert isinstance(count, int), count
    return rank(str(kind), str(reason), count)


def _starts_with_dead_letter(queue: Queue) -> bool:
    """Return whether the first ready message in memory was dead-lettered by another queue."""
    for line in queue.lines():
        for entry in line.ready.first(1):
            return not entry.message.is_evicted() and has_dead_letter_marker(entry.message.header)
    return False


def _finding_row(kind: str, queue: Queue, count: int, *details: object) -> Row:
    vhost = "" if queue.vhost is None else queue.vhost.name
    return [kind, vhost, queue.name, count, *(details or NO_DETAILS)]


def _first_idle_reason(consumers: list[Consumer]) -> tuple[str, str, str]:
    """Return (idle reason, connection name, client name) for the first consumer that is idle."""
    for consumer in consumers:
        reason = idle_reason(consumer)
        if reason:
            if isinstance(consumer, ChannelConsumer):
                client = consumer.channel.client
                return reason, client.name, client_provided_name(client)
            return reason, "", ""
    return "", "", ""
