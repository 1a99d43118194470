"""Finds the queues that need an operator's attention, and ranks the findings by severity.

The node's watch lists (queues/statistics/watch_lists.py) remember the verdict on each queue. A
report judges again only the pending queues: those that have changed, or whose verdict depends on
the time. `Findings` inspects one queue per call, so that the caller can yield to clients between
batches.
"""

from collections import Counter
from collections.abc import Callable, Collection
from heapq import nlargest, nsmallest
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.management.findings import kinds
from amqbroker.management.findings.kinds import COLUMNS, LISTED_QUEUES_MAX, NO_DETAILS
from amqbroker.management.findings.queue_problems import Problem, depends_on_time, problems_of
from amqbroker.management.findings.queue_purposes import drops_on_purpose
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics.drops import DropSeries, is_limit
from amqbroker.queues.statistics.watch_lists import WatchList, count_of

QUEUE_KINDS: Final = (
    *(kinds.IDLE, kinds.GROWING, kinds.UNCONSUMED, kinds.RECENT_DEAD_LETTERS),
    *(kinds.UNREPLICATED, kinds.BLOCKED, kinds.HELD_DEAD_LETTERS),
    *(kinds.NAME_BEYOND_END, kinds.SLOW, kinds.THROTTLED, kinds.UNACKNOWLEDGED),
    *(kinds.IGNORED_POLICY, kinds.FAILING, kinds.POISON, kinds.TOO_FEW_REPLICAS, kinds.ERODED),
    kinds.DROPPING,
)

type Row = list[object]


@final
class Findings:
    """The problems of the queues that this node leads."""

    def __init__(
        self, broker: Broker, lacks_replicas: Callable[[Queue], bool] | None = None
    ) -> None:
        """`lacks_replicas` selects the queues that are reported as UNREPLICATED."""
        self._broker = broker
        self._lacks_replicas = lacks_replicas
        self._watched = broker.context.census.watch_lists

    def pending_queues(self) -> list[Queue]:
        """Return the queues to `inspect` before a report. Recount the census first."""
        return list(self._watched.pending)

    def inspect(self, queue: Queue) -> None:
        """Judge one queue, and file it under its problems."""
        watched = self._watched
        if queue.deleted or not queue.is_served() or queue.vhost is None:
            watched.forget(queue)
            return
        problems, vhost = self._problems_of(queue), queue.vhost.name
        watched.forget(queue)
        for each in problems:
            variant = kinds.variant_of(each.kind, each.reason)
            watched.file(queue, vhost, each.kind, variant, each.messages)
        if placement := queue.placement:
            for node in placement.replicas:
                if node not in placement.in_sync:
                    watched.file(queue, vhost, kinds.BEHIND, node, 0)
        if depends_on_time(queue, problems):
            watched.pending.put(queue, None)

    def _problems_of(self, queue: Queue) -> list[Problem]:
        problems = problems_of(self._broker, queue)
        if self._lacks_replicas is not None and self._lacks_replicas(queue):
            problems.append(Problem(kinds.UNREPLICATED, int(queue.ready_count())))
        return problems

    def rows(
        self, vhosts: Collection[str] = (), wanted: Collection[str] = QUEUE_KINDS
    ) -> list[Row]:
        """Return the findings of the wanted kinds, and those about lagging nodes, as COLUMNS.

        Empty `vhosts` select all virtual hosts.
        """
        found: list[Row] = []
        for kind in wanted:
            variants = self.variants(kind, LISTED_QUEUES_MAX, vhosts).values()
            rows = [row for listed, _ in variants for row in listed]
            found += nsmallest(LISTED_QUEUES_MAX, rows, key=_rank_of)
            found.append([kind, "", "", sum(total for _, total in variants), *NO_DETAILS])
        lagging: Counter[str] = Counter()
        for each in self._lists(kinds.BEHIND, vhosts):
            lagging[each.variant] += each.size
        if cluster := self._broker.cluster:
            for node, count in lagging.items():
                reason = kinds.DEMOTED_REASON if cluster.is_demoted(node) else ""
                reason = kinds.SLOW_DISK_REASON if cluster.has_slow_disk(node) else reason
                reason = reason if cluster.is_up(node) else kinds.DOWN_REASON
                name = cluster.name_of(node)
                found.append([kinds.BEHIND, "", name, count, 0.0, 0.0, reason, "", ""])
        return found

    def rows_of(self, queue: Queue, wanted: Collection[str]) -> list[Row]:
        """Return one queue's findings of the wanted kinds, with their summary rows."""
        if not queue.is_served() or queue.vhost is None:
            return []
        found: list[Row] = []
        for each in self._problems_of(queue):
            if each.kind in wanted:
                found.append([each.kind, queue.vhost.name, queue.name, *each[1:]])
                found.append([each.kind, "", "", 1, *NO_DETAILS])
        return found

    def variants(
        self, kind: str, limit: int, vhosts: Collection[str] = ()
    ) -> dict[str, tuple[list[Row], int]]:
        """Return the rows of the `limit` largest queues, and the number of queues, by variant."""
        by_variant: dict[str, list[WatchList]] = {}
        for each in self._lists(kind, vhosts):
            by_variant.setdefault(each.variant, []).append(each)
        found = {}
        for variant, lists in by_variant.items():
            members = [member for each in lists for member in each.largest(limit)]
            # The lists hold no ages, so the listed queues are judged once more.
            rows: list[Row] = [
                [kind, queue.vhost.name, queue.name, *problem[1:]]
                for queue, _ in nlargest(limit, members, key=count_of)
                for problem in self._problems_of(queue)
                if queue.vhost is not None
                and kinds.variant_of(problem.kind, problem.reason) == variant
            ]
            found[variant] = (rows, sum(each.size for each in lists))
        return found

    def lagging_queues(self, limit: int) -> list[Queue]:
        """Return up to `limit` of the queues that have a mirror which is not in sync."""
        lists = self._lists(kinds.BEHIND, ())
        found = {queue: None for each in lists for queue, _ in each.largest(limit)}
        return list(found)[:limit]

    def _lists(self, kind: str, vhosts: Collection[str]) -> list[WatchList]:
        lists = self._watched.lists.values()
        return [
            each for each in lists if each.kind == kind and (not vhosts or each.vhost in vhosts)
        ]


def drop_findings(
    broker: Broker, vhosts: Collection[str], limit: int = LISTED_QUEUES_MAX, name: str | None = None
) -> list[Row]:
    """Return the findings about recent drops that seem unintended.

    A finding's kind is the name of the ledger's reason, its age is that of the latest drop, and its
    `reason` is `DropSeries.detail`. Empty `vhosts` select all virtual hosts.
    """
    by_kind: dict[str, list[DropSeries]] = {}
    for series in broker.context.ledger.drops.current():
        is_selected = (not vhosts or series.vhost in vhosts) and name in (None, series.name)
        if is_selected and not is_normal(broker, series):
            by_kind.setdefault(series.reason.name, []).append(series)
    rows: list[Row] = []
    for kind, found in by_kind.items():
        for each in nlargest(limit, found, key=lambda series: series.count):
            age_s = round(broker.context.now - each.latest_at, 1)
            rows.append(
                [kind, each.vhost, each.name, int(each.count), 0.0, age_s, each.detail, "", ""]
            )
        rows.append([kind, "", "", len(found), *NO_DETAILS])
    return rows


def is_normal(broker: Broker, series: DropSeries) -> bool:
    """Return whether a queue seems to drop messages on purpose, or no longer exists."""
    if not is_limit(series.reason):
        return False
    vhost = broker.vhosts.get(series.vhost)
    queue = None if vhost is None else vhost.queues.get(series.name)
    return queue is None or drops_on_purpose(queue)


def _rank_of(row: Row) -> tuple[int, int, int]:
    kind, count, reason = (row[COLUMNS.index(name)] for name in ("kind", "count", "reason"))
    assert isinstance(count, int), count
    return kinds.rank(str(kind), str(reason), count)
