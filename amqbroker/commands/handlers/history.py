"""The commands that read the event log and the stored charts of a whole cluster.

`list_events` and `list_history` merge what the `list_stored_*` commands return from each node.
"""

import struct
from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any, Final, final

from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.history.blocks import INFO, TEXT_BYTES_MAX, Block, BlockInfo, source_of
from amqbroker.history.copies import connected_nodes
from amqbroker.history.event_search import EVENT_COLUMNS, EventSearch, newest, parse_filter
from amqbroker.history.rows import key_of
from amqbroker.history.series import (
    GAP,
    POINT_COLUMNS,
    Bucket,
    Buckets,
    Grid,
    SeriesReader,
    merge_copies,
    queue_points,
    total_points,
)
from amqbroker.history.service import INTERVAL_S, HistoryService
from amqbroker.history.store import DAY_S, LOGS, QUEUES, TOTALS
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.server.loop.time_slices import collect

EVENTS_MAX: Final = 1000
POINTS_MAX: Final = 1440
POINTS_DEFAULT: Final = 240
AGE_S_MAX: Final = 366 * DAY_S
TIME_S_MAX: Final = 2**32 - 1
BUCKET_FIELDS: Final = [field.name for field in fields(Bucket)]


@final
class HistoryCommands:
    """The commands that read the history, and the one by which nodes copy it."""

    def __init__(self, broker: Broker, commands: Commands, history: HistoryService) -> None:
        self._broker = broker
        self._commands = commands
        self._history = history
        commands.add(On.NAMED_NODE, self.list_events)
        commands.add(On.ALL_NODES, self.list_stored_events)
        commands.add(On.NAMED_NODE, self.list_history)
        commands.add(On.ALL_NODES, self.list_stored_history)
        commands.add(On.NAMED_NODE, self.copy_history)

    async def list_events(self, where: Mapping[str, object] = {}, count: int = 100) -> Rows:
        """Return the cluster's newest events that match a filter, newest first."""
        rows = await self._from_all_nodes("list_stored_events", where=dict(where), count=count)
        events = await collect(dict(zip(EVENT_COLUMNS, row, strict=True)) for row in rows.rows)
        return _event_rows(newest(events, count))

    async def list_stored_events(self, where: Mapping[str, object] = {}, count: int = 100) -> Rows:
        """Return the newest matching events that this node has, including its copies."""
        _check_range("count", count, 1, EVENTS_MAX)
        search = EventSearch(parse_filter(where), count)
        return _event_rows(await search.run(self._history.store, self._history.events))

    async def list_history(
        self,
        vhosts: Sequence[str] | None = None,
        name: str = "",
        age_s: int = 3600,
        step_s: int = 0,
        end_s: int = 0,
    ) -> Rows:
        """Return one row per step, oldest first, for a queue, some virtual hosts, or everything.

        A row's time is the end of its step. Its values are null if nothing was recorded.
        """
        now_s = self._history.now_s()
        grid = _grid(age_s, step_s, end_s, now_s)
        buckets = await self._collect_buckets(vhosts, name, grid)
        if vhosts and name:
            vhost = self._broker.vhosts.get(vhosts[0])
            queue = None if vhost is None else vhost.queues.get(name)
            points = queue_points(buckets, grid, None if queue is None else source_of(queue.leader))
            if queue is not None and queue.owner != 0:
                points = iter([GAP] * grid.size)
        else:
            points = total_points(buckets, grid)
        table: list[list[object]] = [
            [1000 * min(now_s, grid.start_s + index * grid.step_s), *point]
            for index, point in enumerate(await collect(points), 1)
        ]
        return Rows(list(POINT_COLUMNS), iter(table))

    async def _collect_buckets(
        self, vhosts: Sequence[str] | None, name: str, grid: Grid
    ) -> Buckets:
        """Ask each node for its own buckets, and for its copies of the nodes that do not answer."""
        scope = {"vhosts": vhosts, "name": name}
        steps = {"start_s": grid.start_s, "step_s": grid.step_s, "steps": grid.size}
        buckets: Buckets = {}
        cluster = self._broker.cluster
        expected = [] if cluster is None else [cluster.node_id, *connected_nodes(self._broker)]
        # A node that has just hung still counts as connected. A second round fetches its copies.
        for _ in range(2):
            given = {**scope, **steps, "skipped": expected}
            reports: Any = (await self._from_all_nodes("list_stored_history", **given)).rows
            await collect(merge_copies(((r[0], r[1], Bucket(*r[2:])) for r in reports), buckets))
            sources = {source for by_source in buckets.values() for source in by_source}
            answered = [node for node in expected if source_of(node) in sources]
            if answered == expected:
                break
            expected = answered
        return buckets

    async def list_stored_history(
        self,
        start_s: int,
        step_s: int,
        steps: int,
        vhosts: Sequence[str] | None = None,
        name: str = "",
        skipped: Sequence[str] = (),
    ) -> Rows:
        """Return this node's buckets, and its copies of those of all nodes but `skipped`."""
        _check_range("steps", steps, 1, POINTS_MAX + 1)
        _check_range("step_s", step_s, INTERVAL_S, AGE_S_MAX)
        if name and len(vhosts or ()) != 1:
            raise ManagementError(BAD_ARGUMENT, "a queue's name needs exactly one virtual host")
        names = [name] if name else []
        keys = [key_of()] if vhosts is None else [key_of(each, *names) for each in set(vhosts)]
        history = self._history
        others = set(map(source_of, skipped)) - {history.source}
        reader = SeriesReader(keys, Grid(start_s, step_s, steps), others)
        await reader.read(history.store, TOTALS if vhosts is None else QUEUES)
        if (unwritten := history.unwritten_rows(keys, is_total=vhosts is None)) is not None:
            reader.add(unwritten)
        rows: Any = (
            [index, source, *(getattr(bucket, field) for field in BUCKET_FIELDS)]
            for index, by_source in reader.buckets.items()
            for source, bucket in by_source.items()
        )
        return Rows(["step", "source", *BUCKET_FIELDS], rows)

    async def copy_history(self, log: str, info: object, text: str) -> Result:
        """Store a block that another node has recorded."""
        numbers: Any = info
        try:
            block = Block(BlockInfo._make(INFO.unpack(INFO.pack(*numbers))), text.encode("ascii"))
        except struct.error, TypeError, UnicodeError:
            raise ManagementError(BAD_ARGUMENT, "the block is malformed") from None
        if log not in LOGS:
            raise ManagementError(BAD_ARGUMENT, f"log must be one of {', '.join(LOGS)}")
        _check_range("the size of text", len(text), 0, TEXT_BYTES_MAX)
        if block.info.source != self._history.source:
            await self._history.store.append(log, [block])
        return {}

    async def _from_all_nodes(self, command: str, **arguments: object) -> Rows:
        rows = await self._commands.run(command, arguments)
        assert isinstance(rows, Rows), command
        return rows


def _event_rows(events: list[dict[str, Any]]) -> Rows:
    return Rows(list(EVENT_COLUMNS), ([each[name] for name in EVENT_COLUMNS] for each in events))


def _grid(age_s: int, step_s: int, end_s: int, now_s: int) -> Grid:
    """Return steps that are aligned to multiples of their length. Raises ManagementError."""
    _check_range("the range in seconds", age_s, 1, AGE_S_MAX)
    _check_range("the step in seconds", step_s, 0, AGE_S_MAX)
    _check_range("the end in Unix seconds", end_s, 0, TIME_S_MAX)
    step_s = step_s or INTERVAL_S * -(-age_s // (POINTS_DEFAULT * INTERVAL_S))
    if step_s % INTERVAL_S or age_s > step_s * POINTS_MAX:
        raise ManagementError(
            BAD_ARGUMENT,
            f"the step must be a multiple of {INTERVAL_S} seconds that divides the range into at"
            f" most {POINTS_MAX} parts, not {step_s}",
        )
    end_s = min(end_s or now_s, now_s)
    start_s = (end_s - age_s) // step_s * step_s
    return Grid(start_s, step_s, -(-(end_s - start_s) // step_s))


def _check_range(name: str, value: int, smallest: int, largest: int) -> None:
    if not smallest <= value <= largest:
        text = f"{name} must be a number from {smallest} to {largest}, not {value}"
        raise ManagementError(BAD_ARGUMENT, text)
