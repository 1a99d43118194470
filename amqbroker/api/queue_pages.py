"""Selects the queues on one page of a list, without reading a row of every queue.

Every node knows the names of all queues, and keeps them sorted (queues/sorted_names.py). Most
numeric columns are 0 for most queues, so only the other queues are fetched and sorted. The queues
with the value 0 precede them, in the order of their names:

    names    a  b  c  d  e        values   b: 7, d: 2        ascending order   a  c  e  d  b

Other sort orders, and the filter `state`, read a few columns of every queue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge
from itertools import chain, repeat
from operator import itemgetter
from typing import Final

import anyio.lowlevel

from amqbroker.admin.commands.queue_values import CANDIDATES_BY_COLUMN, SINCE
from amqbroker.api.api import Api
from amqbroker.api.http import Item, Request
from amqbroker.api.lists import (
    FILTERED_OUT_KEY,
    Entry,
    first_entries,
    name_predicate,
    page_document,
    rank,
    requested_page,
    sort_and_paginate,
)

# A queue's virtual host and name.
Key = tuple[str, str]
# Sorted queue names by virtual host, with the virtual hosts in sorted order too.
Names = dict[str, list[str]]

# The columns by which the query can filter the list of queues.
FILTERS: Final = ("type", "state")
# The number of names that are sorted or filtered in one step.
NAMES_PER_STEP: Final = 200


def query_filters(request: Request) -> dict[str, str]:
    """Return the `type` and `state` filters given in the query."""
    return {name: request.query[name] for name in FILTERS if request.query.get(name)}


def apply_filters(rows: Iterator[Item], request: Request) -> Iterator[Item | None]:
    """Iterate over the queues, yielding None for each one that fails the query's filters."""
    wanted = query_filters(request).items()
    if not wanted:
        return rows
    return (row if all(row[name] == value for name, value in wanted) else None for row in rows)


async def select_page(api: Api, request: Request, sort_column: str) -> Item:
    """Return the requested page with its pagination counts. Its items are keys."""
    cluster = api.broker.cluster
    has_values = sort_column in CANDIDATES_BY_COLUMN and not (
        cluster is not None and cluster.why_unsupported(SINCE)
    )
    if "state" in query_filters(request) or not (has_values or sort_column in ("vhost", "name")):
        return await _select_from_rows(api, request, sort_column)
    matches, page = name_predicate(request), requested_page(request)
    values = await _positive_values(api, request, sort_column) if has_values else {}
    names = await _sorted_names(api, request)
    if wanted_type := request.query.get("type"):
        names = await _filter(api, names, _type_predicate(api, wanted_type))
    total_count = sum(map(len, names.values()))
    if matches is not None:
        names = await _filter(api, names, lambda _vhost, name: matches(name))
    filtered_count = sum(map(len, names.values()))
    is_reversed = request.flag("sort_reverse")
    keys: Iterator[Key | None] = _keys(names, is_reversed, is_by_name=sort_column == "name")
    if values:
        zeros = (None if key in values else key for key in keys)
        positive = await _first_by_value(api, request, values, page.stop)
        keys = chain(positive, zeros) if is_reversed else chain(zeros, positive)
    found = await api.pacer.collect(_first(keys, page.stop))
    # A queue that is created or deleted meanwhile shifts the others, so a key may come twice.
    items = list(dict.fromkeys(found[page.start :]))
    return page_document(page, items, filtered_count, total_count)


async def _select_from_rows(api: Api, request: Request, sort_column: str) -> Item:
    matches = name_predicate(request)

    def entry(row: Item | None) -> Entry[Key] | None:
        if row is None:
            return None
        key = (str(row["vhost"]), str(row["name"]))
        if matches is not None and not matches(key[1]):
            return Entry(FILTERED_OUT_KEY, key)
        return Entry((rank(row[sort_column]), key), key)

    columns = list(dict.fromkeys(["vhost", "name", sort_column, *query_filters(request)]))
    rows = await api.iter_visible_rows("list_queues", request, columns=columns)
    page = await sort_and_paginate(api.pacer, map(entry, apply_filters(rows, request)), request)
    assert isinstance(page, dict), page
    return page


async def _sorted_names(api: Api, request: Request) -> Names:
    """Return the names of the visible queues. The lists change as queues come and go."""
    found: Names = {}
    for name in sorted(api.visible_vhosts(request)):
        vhost = api.broker.vhosts.get(name)
        if vhost is not None:
            names = api.broker.turn.census.names_in(vhost)
            while names.sort_some(NAMES_PER_STEP):
                await anyio.lowlevel.checkpoint()
            found[name] = names.names
    return found


def _type_predicate(api: Api, wanted: str) -> Callable[[str, str], bool]:
    vhosts = api.broker.vhosts

    def has_type(vhost: str, name: str) -> bool:
        queue = vhosts[vhost].queues.get(name) if vhost in vhosts else None
        return queue is not None and queue.type.name == wanted

    return has_type


async def _filter(api: Api, names: Names, accepts: Callable[[str, str], bool]) -> Names:
    found: Names = {}
    for vhost, current in names.items():
        copied = list(current)
        parts = await api.pacer.collect(
            [name for name in copied[start : start + NAMES_PER_STEP] if accepts(vhost, name)]
            for start in range(0, len(copied), NAMES_PER_STEP)
        )
        found[vhost] = list(chain.from_iterable(parts))
    return found


def _keys(names: Names, is_reversed: bool, *, is_by_name: bool) -> Iterator[Key]:
    """Iterate over the keys, sorted by virtual host and name, or by name and virtual host."""
    runs = [
        zip(repeat(vhost), reversed(each) if is_reversed else each) for vhost, each in names.items()
    ]
    if is_by_name:
        return iter(merge(*runs, key=itemgetter(1, 0), reverse=is_reversed))
    return chain.from_iterable(reversed(runs) if is_reversed else runs)


async def _positive_values(api: Api, request: Request, column: str) -> dict[Key, float]:
    found: dict[Key, float] = {}

    def add(row: Item) -> None:
        if row["value"]:
            found[row["vhost"], row["name"]] = row["value"]

    rows = await api.iter_visible_rows("list_queue_values", request, column=column)
    await api.pacer.collect(map(add, rows))
    return found


async def _first_by_value(
    api: Api, request: Request, values: dict[Key, float], count: int
) -> list[Key]:
    """Return the first `count` keys that pass the filters, in the order of their values."""
    matches, wanted_type = name_predicate(request), request.query.get("type", "")
    has_type = _type_predicate(api, wanted_type)
    entries = await api.pacer.collect(
        Entry((rank(value), key), key)
        if (matches is None or matches(key[1])) and (not wanted_type or has_type(*key))
        else None
        for key, value in values.items()
    )
    first = await first_entries(api.pacer, entries, count, request.flag("sort_reverse"))
    return [each.value for each in first]


def _first(keys: Iterator[Key | None], count: int) -> Iterator[Key | None]:
    """Yield items until `count` of them were keys."""
    for key in keys:
        yield key
        count -= key is not None
        if count == 0:
            return
