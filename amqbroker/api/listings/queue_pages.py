"""Selects the queues on one page of a list, without reading a row of every queue.

Every node knows all queues, and keeps their names sorted by category
(queues/statistics/name_index.py). The filters `type` and `state` select categories, and most sort
columns have one value per category. A page is cut from the merged names of the categories.

Most numeric columns are 0 for most queues, so only the values of the other queues are fetched:

    names    a  b  c  d  e        values   b: 7, d: 2        ascending order   a  c  e  d  b
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import chain, repeat
from typing import Any, Final

from amqbroker.api.api import Api
from amqbroker.api.http import Item, Request
from amqbroker.api.listings.documents import Kind
from amqbroker.api.listings.lists import name_predicate, page_document, requested_page
from amqbroker.api.listings.object_lists import find_page
from amqbroker.api.listings.ordering import sort_steps
from amqbroker.commands.handlers.queue_values import CANDIDATES_BY_COLUMN
from amqbroker.commands.recount import current_census
from amqbroker.core.broker import Broker
from amqbroker.management.listings.down_queues import DOWN
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS
from amqbroker.queues.statistics.name_index import THIS_NODE, Category
from amqbroker.server.loop.time_slices import LARGE_CHUNK_SIZE, chunks_of

# A queue's virtual host and name.
type Key = tuple[str, str]
# The sorted names of the queues in each category.
type Names = dict[Category, list[str]]
# A queue's sort value, virtual host and name, and whether the value is only that of its category.
type Position = tuple[Any, str, str, bool]

# Each node ranks its own queues if a page ends within this many.
RANKED_COUNT_MAX: Final = 5_000
# The columns by which the query can filter the list of queues.
FILTERS: Final = ("type", "state")
# Maps values of `?sort=` to the column to sort by.
SORT_COLUMNS: Final = {
    "": "vhost",
    **{each.sort_key: each.name for each in QUEUE_COLUMNS if each.sort_key},
}


def _state_of(broker: Broker, category: Category) -> str:
    cluster = broker.cluster
    if cluster is not None and category.leader != THIS_NODE and not cluster.is_up(category.leader):
        return DOWN
    return "paused" if category.is_paused else "running"


def _leader_of(broker: Broker, category: Category) -> str:
    if broker.cluster is None or category.leader == THIS_NODE:
        return broker.name
    return broker.cluster.name_of(category.leader)


# The value that a column has for a category's queues. For a numeric column it is the value of the
# queues that `list_queue_values` omits.
VALUE_BY_COLUMN: Final[dict[str, Callable[[Broker, Category], object]]] = {
    **dict.fromkeys(CANDIDATES_BY_COLUMN, lambda _broker, _category: 0),
    "memory": lambda _, category: category.line_bytes,
    "vhost": lambda _, category: category.vhost.name,
    "type": lambda _, category: category.type_name,
    "durable": lambda _, category: category.is_durable,
    "auto_delete": lambda _, category: category.is_auto_delete,
    "exclusive": lambda _, category: category.is_exclusive,
    "policy": lambda _, category: category.policy,
    "state": _state_of,
    "leader": _leader_of,
}


def query_filters(request: Request) -> dict[str, list[str]]:
    """Return the `type` and `state` filters given in the query, as the `where` of a listing."""
    return {name: [request.query[name]] for name in FILTERS if request.query.get(name)}


async def select_page(api: Api, request: Request, kind: Kind) -> Item:
    """Return the requested page with its pagination counts. Its items are keys."""
    sort_column = SORT_COLUMNS.get(request.query.get("sort", ""), "")
    if await _needs_rows(api, request, sort_column):
        return await find_page(api, request, kind, query_filters(request))
    matches, page = name_predicate(request), requested_page(request)
    is_reversed = request.flag("sort_reverse")
    values = await _own_values(api, request, sort_column)
    names = await sorted_names(api, request)
    total_count = sum(map(len, names.values()))
    if matches is not None:
        names = await _filter(api, names, matches)
    filtered_count = sum(map(len, names.values()))
    runs: list[Iterable[Position]] = [await _first_by_value(api, request, values, names)]
    for category, each in names.items():
        in_order = reversed(each) if is_reversed else iter(each)
        runs.append(_positions(api.broker, category, in_order, sort_column))
    keys = (
        None if is_default and (vhost, name) in values else (vhost, name)
        for _, vhost, name, is_default in merge(*runs, reverse=is_reversed)
    )
    found = await api.pacer.collect(_first(keys, page.stop))
    # A queue that is created or deleted meanwhile shifts the others, so a key may come twice.
    items = list(dict.fromkeys(found[page.start :]))
    return page_document(page, items, filtered_count, total_count)


async def _needs_rows(api: Api, request: Request, sort_column: str) -> bool:
    """Return whether only the rows of all queues show the order or the states."""
    broker = api.broker
    if sort_column != "name" and sort_column not in VALUE_BY_COLUMN:
        return True
    if broker.cluster is None:
        return False
    if "state" not in (sort_column, *query_filters(request)):
        return False
    # A queue is also down while its leader is up but does not serve it, as during a handover.
    served = sum(row["facts"]["queues_led"] for row in await api.rows("list_nodes"))
    categories = (await current_census(broker)).categories.by_key.values()
    up = sum(each.names.count() for each in categories if _state_of(broker, each) != DOWN)
    return bool(served != up)


async def sorted_names(api: Api, request: Request) -> Names:
    """Return the names of the visible queues that pass the filters `type` and `state`.

    The lists may change as queues come and go.
    """
    broker = api.broker
    categories = (await current_census(broker)).categories.by_key
    vhosts = {broker.vhosts.get(name) for name in api.visible_vhosts(request)}
    filters = query_filters(request).items()

    def sort() -> Iterator[Category | None]:
        for category in list(categories.values()):
            if category.vhost in vhosts and all(
                VALUE_BY_COLUMN[name](broker, category) in values for name, values in filters
            ):
                while category.names.sort_some(LARGE_CHUNK_SIZE):
                    yield None
                yield category

    return {category: category.names.names for category in await api.pacer.collect(sort())}


async def _filter(api: Api, names: Names, accepts: Callable[[str], bool]) -> Names:
    found: Names = {}
    for category, current in names.items():
        parts = await api.pacer.collect(
            list(filter(accepts, chunk)) for chunk in chunks_of(list(current))
        )
        found[category] = list(chain.from_iterable(parts))
    return found


def _positions(
    broker: Broker, category: Category, names: Iterator[str], column: str
) -> Iterator[Position]:
    vhost = category.vhost.name
    if column == "name":
        return ((name, vhost, name, True) for name in names)
    value = VALUE_BY_COLUMN[column](broker, category)
    return zip(repeat(value), repeat(vhost), names, repeat(True))


async def _own_values(api: Api, request: Request, column: str) -> dict[Key, float]:
    """Return the values that differ from those of the queues' categories, as far as needed."""
    found: dict[Key, float] = {}
    if column not in CANDIDATES_BY_COLUMN:
        return found

    def add(row: Item) -> None:
        if row["value"]:
            found[row["vhost"], row["name"]] = row["value"]

    stop = requested_page(request).stop
    is_filtered = bool(query_filters(request) or request.query.get("name"))
    needs_largest = request.flag("sort_reverse") and not is_filtered
    count = stop if needs_largest and stop <= RANKED_COUNT_MAX else 0
    rows = await api.iter_visible_rows("list_queue_values", request, column=column, count=count)
    await api.pacer.collect(map(add, rows))
    return found


async def _first_by_value(
    api: Api, request: Request, values: dict[Key, float], names: Names
) -> list[Position]:
    """Return those of the queues in `values` that pass the filters and may be on the page."""
    matches, broker = name_predicate(request), api.broker

    def entry(key: Key) -> Position | None:
        vhost = broker.vhosts.get(key[0])
        queue = None if vhost is None else vhost.queues.get(key[1])
        if queue is None or broker.context.census.category_of(queue) not in names:
            return None
        if matches is not None and not matches(key[1]):
            return None
        return (values[key], *key, False)

    entries = await api.pacer.collect(map(entry, values))
    count, is_reversed = requested_page(request).stop, request.flag("sort_reverse")
    first: list[int] = []
    await api.pacer.collect(sort_steps(entries, count, is_reversed, first))
    return [entries[index] for index in first]


def _first(keys: Iterator[Key | None], count: int) -> Iterator[Key | None]:
    """Yield items until `count` of them were keys."""
    for key in keys:
        yield key
        count -= key is not None
        if count == 0:
            return
