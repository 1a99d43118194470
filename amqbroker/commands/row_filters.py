"""The argument `where` of list commands, which names the values that some columns may have.

A listing normally applies it itself (management/listings/listing.py). `filter_afterwards` serves
the merged list of a cluster's queues, which cannot.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from amqbroker.commands.registry import Arguments, Result, Rows
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listings.listing import ListingSpec, Where
from amqbroker.server.loop.time_slices import collect, drained


def parse_where(
    kind: ListingSpec[Any], where: Mapping[str, object], names: list[str] | None = None
) -> Where:
    """Return a filter that also requires one of `names`, if given. Raises ManagementError."""
    found: dict[str, list[str]] = {}
    for column, values in where.items():
        if not isinstance(values, list) or not {*map(type, values)} <= {str}:
            raise ManagementError(BAD_ARGUMENT, f"where.{column} must be a list of strings")
        found[column] = values
    if names is not None:
        accepted = set(found.get(kind.name_column, names))
        found[kind.name_column] = [name for name in names if name in accepted]
    return found


async def filter_afterwards(
    kind: ListingSpec[Any],
    arguments: Arguments,
    run: Callable[[Arguments], Awaitable[Result | Rows]],
) -> Rows:
    """Run a list command without its `where`, and apply that to the rows."""
    where = parse_where(kind, arguments["where"])
    columns = kind.resolve_columns(list(arguments["columns"]))
    wider = {
        **arguments,
        "where": {},
        "columns": [*columns, *(x for x in where if x not in columns)],
    }
    if arguments["names"] is None and kind.name_column == "name":
        wider["names"] = where.get("name")
    kind.resolve_columns(list(where))
    response = await run(wider)
    assert isinstance(response, Rows), response
    # An older node omits the columns that it lacks, and none of its rows has a value for them.
    if not where.keys() <= set(response.columns):
        return Rows(columns, iter([]))
    tests = [(response.columns.index(name), set(values)) for name, values in where.items()]
    kept = [name for name in response.columns if name in columns]

    def accepted(row: list[object]) -> list[object] | None:
        return row[: len(kept)] if all(str(row[at]) in values for at, values in tests) else None

    return Rows(kept, drained(await collect(map(accepted, response.rows))))
