"""Adds up the counters of exchanges, which each node keeps for the publishes that it routes."""

from collections.abc import Iterator
from typing import Any, Final

from amqbroker.commands.registry import Rows
from amqbroker.server.loop.time_slices import paced

COUNTERS: Final = ("message_stats", "messages_delayed")
KEY_COLUMNS: Final = ("vhost", "name")


async def with_total_counters(own: Rows, counters: Rows) -> Rows:
    """Return this node's exchanges with the sums of all nodes' `counters`.

    The rows of both listings begin with KEY_COLUMNS, which the result omits.
    """
    columns, counted = (each.columns[len(KEY_COLUMNS) :] for each in (own, counters))
    totals: dict[tuple[object, object], dict[str, object]] = {}
    async for vhost, name, *counts in paced(counters.rows):
        if any(counts):
            part = dict(zip(counted, counts, strict=True))
            totals[vhost, name] = _add(totals.get((vhost, name)), part)

    def rows() -> Iterator[list[object]]:
        for vhost, name, *row in own.rows:
            yield list(map(totals.get((vhost, name), {}).get, columns, row, strict=False))

    return Rows(columns, rows())


def _add(total: Any, part: Any) -> Any:
    if total is None:
        return part
    if isinstance(part, dict):
        return total | {key: _add(total.get(key), value) for key, value in part.items()}
    return total + part
