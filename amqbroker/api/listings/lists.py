"""Sorting, pagination and name filtering for list responses.

Source: RabbitMQ's `rabbit_mgmt_util` (`reply_list_or_paginate`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import merge
from operator import attrgetter
from typing import Final, Generic, NamedTuple, TypeVar, final

from amqbroker.api.http import Item, Raw, Request, bad_request, encode_json
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.pacing import Pacer
from amqbroker.server.loop.time_slices import chunks_of, drained
from amqbroker.text.patterns import Pattern, PatternError

T = TypeVar("T")

ALL_PAGES: Final = "all"
PAGE_SIZE: Final = 100
PAGE_SIZE_MAX: Final = 500
PAGE_MAX: Final = 1_000_000_000
# Lists are sorted in chunks of this size, as sorting 10,000 items at once would stall AMQP clients.
SORT_CHUNK_SIZE: Final = 500

# If the requested page lies within the first 1/N of a list, only that part is sorted.
PARTIAL_SORT_DIVISOR: Final = 4
# That part is sorted again for each chunk, so it must not be longer than this.
PARTIAL_SORT_COUNT_MAX: Final = 5_000

# The fields that define the default sort order, most significant first. Fields that an object lacks
# sort as empty strings.
DEFAULT_SORT_FIELDS: Final = ("vhost", "name", "user", "source", "destination", "properties_key")
# The paths of the fields that the `name` filter searches.
SEARCHED_FIELDS: Final = (["name"], ["user_provided_name"], ["consumer_tag"], ["queue", "name"])
# A sort key that makes numbers and strings comparable: (0 for a number or 1 for a string, the
# number, the string).
Rank = tuple[int, float, str]
NUMBER_TYPES: Final = (int, float)
NO_RANK: Final[Rank] = (0, 0.0, "")
SortKey = tuple[Rank, tuple[str, ...]]
_sort_key: Final = attrgetter("sort_key")
# The sort key that marks an item as excluded by the name filter.
FILTERED_OUT_KEY: Final[SortKey] = (NO_RANK, ())


@final
class Entry(Generic[T]):
    """A list item and its sort key."""

    __slots__ = ("sort_key", "value")

    def __init__(self, sort_key: SortKey, value: T) -> None:
        self.sort_key = sort_key
        self.value = value


def value_at(item: object, names: list[str]) -> object:
    """Return the value at a path such as `message_stats.publish`, or None."""
    for name in names:
        item = item.get(name) if isinstance(item, dict) else None
    return item


def rank(value: object) -> Rank:
    """Return a value's sort key. Numbers sort before strings, and None sorts as the number 0."""
    if value is None:
        return NO_RANK
    if isinstance(value, NUMBER_TYPES):
        return 0, float(value), ""
    return 1, 0.0, str(value)


class Page(NamedTuple):
    """A page of a list. The first page has the number 1."""

    number: int
    size: int

    @property
    def start(self) -> int:
        return (self.number - 1) * self.size

    @property
    def stop(self) -> int:
        return self.number * self.size


def requested_page(request: Request) -> Page:
    """Return the page that the query selects. Raises 400."""
    number = request.number("page", 1, PAGE_MAX) if is_paged(request) else 1
    return Page(number, request.number("page_size", PAGE_SIZE, PAGE_SIZE_MAX))


def page_document(page: Page, items: list[T], filtered_count: int, total_count: int) -> Item:
    """Return a page's items with the pagination counts."""
    return {
        "filtered_count": filtered_count,
        "item_count": len(items),
        "items": items,
        "page": page.number,
        "page_count": -(-filtered_count // page.size),
        "page_size": page.size,
        "total_count": total_count,
    }


def _default_order(item: Item) -> tuple[str, ...]:
    return tuple([str(item.get(name, "")) for name in DEFAULT_SORT_FIELDS])


async def render_list(
    pace: Pacer,
    items: Iterable[Item | None],
    request: Request,
    order: Callable[[Item], tuple[str, ...]] = _default_order,
) -> object:
    """Filter, sort and paginate items as the request specifies. None items are skipped.

    `order` gives the order of items that are equal in the requested sort field.

    Each item is encoded as soon as it is produced, so that few dicts exist at a time. Freeing
    10,000 dicts at once would stall AMQP clients.
    """
    matches = name_predicate(request)
    sort = request.query["sort"].split(".") if request.query.get("sort") else None
    has_columns = bool(request.query.get("columns"))

    def entry(item: Item | None) -> Entry[Raw] | None:
        if item is None:
            return None
        if matches is not None:
            names = [value_at(item, path) for path in SEARCHED_FIELDS]
            if not any(matches(str(name)) for name in names if name is not None):
                return Entry(FILTERED_OUT_KEY, Raw())
        sort_key = (NO_RANK if sort is None else rank(value_at(item, sort)), order(item))
        selected = select_columns(item, request) if has_columns else item
        return Entry(sort_key, Raw(encode_json(selected)))

    return await sort_and_paginate(pace, map(entry, items), request)


async def sort_and_paginate(
    pace: Pacer, entries: Iterable[Entry[T] | None], request: Request
) -> list[T] | Item:
    """Return the sorted items, or the requested page of them with the pagination counts."""
    page = requested_page(request)
    all_entries = await pace.collect_response(entries)
    total_count = len(all_entries)
    found = await pace.collect(
        None if each.sort_key is FILTERED_OUT_KEY else each for each in drained(all_entries)
    )
    found_count = len(found)
    reverse = request.flag("sort_reverse")
    if is_paged(request):
        ordered = (await first_entries(pace, found, page.stop, reverse))[page.start :]
    else:
        ordered = await _sort_in_chunks(pace, found, reverse)
    await pace.collect(None for _ in drained(found))
    items = await pace.collect(each.value for each in drained(ordered))
    return page_document(page, items, found_count, total_count) if is_paged(request) else items


async def free_items(pace: Pacer, document: object) -> None:
    """Free a long list of encoded items in time slices. This empties the list."""
    if isinstance(document, list) and len(document) > PAGE_SIZE_MAX and type(document[0]) is Raw:
        await pace.collect(None for _ in drained(document))


def is_paged(request: Request) -> bool:
    """Return whether a single page is requested, rather than the whole list (`page=all`)."""
    return request.query.get("page", ALL_PAGES) != ALL_PAGES


def name_predicate(request: Request) -> Callable[[str], bool] | None:
    """Return a predicate for the `name` query parameter, or None if there is no filter.

    The filter applies only if the query also has `page`. Raises 400 for an invalid pattern.
    """
    text = request.query.get("name", "") if "page" in request.query else ""
    if not text:
        return None
    if not request.flag("use_regex"):
        low = text.lower()
        return lambda name: low in name.lower()
    try:
        return Pattern(f"(?i){text}").matches
    except PatternError as error:
        raise bad_request(f"name is not a valid regular expression: {error}") from None


async def first_entries(
    pace: Pacer, entries: list[Entry[T]], count: int, reverse: bool
) -> list[Entry[T]]:
    """Return the first `count` entries in sort order."""
    if count >= min(len(entries) // PARTIAL_SORT_DIVISOR, PARTIAL_SORT_COUNT_MAX):
        return (await _sort_in_chunks(pace, entries, reverse))[:count]
    best: list[Entry[T]] = []

    def add_chunk(chunk: list[Entry[T]]) -> None:
        if len(best) == count:
            # Skip entries that sort after the last entry in `best`. This eliminates most entries.
            worst = best[-1].sort_key
            chunk = [each for each in chunk if (each.sort_key < worst) is not reverse]
        best.extend(chunk)
        best.sort(key=_sort_key, reverse=reverse)
        del best[count:]

    await pace.collect(map(add_chunk, chunks_of(entries, SORT_CHUNK_SIZE)))
    return best


async def _sort_in_chunks(pace: Pacer, entries: list[Entry[T]], reverse: bool) -> list[Entry[T]]:
    """Sort the entries in chunks and merge the chunks, regularly yielding to the event loop."""
    parts = await pace.collect(
        sorted(chunk, key=_sort_key, reverse=reverse)
        for chunk in chunks_of(entries, SORT_CHUNK_SIZE)
    )
    return await pace.collect(merge(*parts, key=_sort_key, reverse=reverse))
