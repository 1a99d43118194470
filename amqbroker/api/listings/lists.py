"""Sorting, pagination and name filtering for list responses.

A list is filtered and sorted by the few fields that the query names. Only the objects of the
response are formatted.

Source: RabbitMQ's `rabbit_mgmt_util` (`reply_list_or_paginate`).
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import compress, islice, takewhile
from typing import Any, Final, NamedTuple, Protocol, Self, final

from amqbroker.api.http import Item, Raw, Request, bad_request, encode_json
from amqbroker.api.large_responses import claim_slot
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.listings.documents import ABSENT
from amqbroker.api.listings.ordering import SEPARATOR, rank, sort_steps, value_at
from amqbroker.api.pacing import SMALL_LIST_ITEMS_MAX, Pacer
from amqbroker.server.loop.time_slices import LARGE_CHUNK_SIZE, chunks_of, drained
from amqbroker.text.patterns import Pattern, PatternError

type Completion = Callable[[list[Item]], Awaitable[list[Item]]]

ALL_PAGES: Final = "all"
PAGE_SIZE: Final = 100
PAGE_SIZE_MAX: Final = 500
PAGE_MAX: Final = 1_000_000_000
# The number of dicts that are formatted together.
ITEMS_PER_BATCH: Final = 20
# A long list is sent in parts of about this size.
PART_BYTES: Final = 64 * 1024

# The fields that define the default sort order, most significant first. Fields that an object lacks
# sort as empty strings.
DEFAULT_SORT_FIELDS: Final = ("vhost", "name", "user", "source", "destination", "properties_key")
# The paths of the fields that the `name` filter searches.
SEARCHED_FIELDS: Final = (["name"], ["user_provided_name"], ["consumer_tag"], ["queue", "name"])


class Batch(Protocol):
    """Some objects of a list."""

    count: int

    def field(self, name: str) -> Sequence[Any] | None:
        """Return each object's value of a field, or None if all lack it."""

    def only(self, is_kept: Sequence[object]) -> Self:
        """Return the objects for which `is_kept` is true."""


@final
class ItemBatch:
    """A batch of objects that are dicts already."""

    def __init__(self, items: Iterable[Item | None]) -> None:
        self.items = [each for each in items if each is not None]
        self.count = len(self.items)

    def field(self, name: str) -> Sequence[Any] | None:
        values = [each.get(name, ABSENT) for each in self.items]
        return None if values.count(ABSENT) == self.count else values

    def only(self, is_kept: Sequence[object]) -> ItemBatch:
        return ItemBatch(compress(self.items, is_kept))


@final
class EncodedList:
    """A whole list as consecutive parts of its JSON text."""

    def __init__(self, chunks: list[bytes]) -> None:
        self.chunks = chunks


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


def page_document[T](page: Page, items: list[T], filtered_count: int, total_count: int) -> Item:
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


@final
class ListQuery[T]:
    """Filters, sorts and paginates one list as its request specifies.

    It keeps a sort key and one value for each object. Raises 400 for an invalid query.
    """

    def __init__(self, pace: Pacer, request: Request) -> None:
        self._pace = pace
        self._matches = name_predicate(request)
        self._sort = request.query["sort"].split(".") if request.query.get("sort") else []
        self._is_reversed = request.flag("sort_reverse")
        self.page = requested_page(request)
        self.is_paged = is_paged(request)
        self._keys: list[str] = []
        self._values: list[T] = []
        self._total_count = self._filtered_count = 0

    def needed_fields(self) -> list[str]:
        """Return the fields by which objects are filtered and sorted."""
        searched = [] if self._matches is None else [path[0] for path in SEARCHED_FIELDS]
        return [*DEFAULT_SORT_FIELDS, *self._sort[:1], *searched]

    async def run[B: Batch](
        self, batches: Iterator[B], values_of: Callable[[B], Iterable[T]]
    ) -> list[T]:
        """Return the values of the objects of the response, in their order."""
        totals = (self._add(batch, values_of) for batch in batches)
        first = takewhile(lambda total: total <= SMALL_LIST_ITEMS_MAX, totals)
        await self._pace.collect(first)
        if self._total_count > SMALL_LIST_ITEMS_MAX:
            await claim_slot()
            await self._pace.collect(totals)
        found: list[T] = []
        await self._pace.collect(self._select(found))
        return found

    def page_of(self, items: list[Any]) -> Item:
        """Return the page with these items, after `run`."""
        return page_document(self.page, items, self._filtered_count, self._total_count)

    def _add[B: Batch](self, batch: B, values_of: Callable[[B], Iterable[T]]) -> int:
        self._total_count += batch.count
        if self._matches is not None:
            batch = batch.only(_matching(batch, self._matches))
        self._filtered_count += batch.count
        self._keys += _sort_keys(batch, self._sort)
        self._values += values_of(batch)
        return self._total_count

    def _select(self, found: list[T]) -> Iterator[None]:
        start, stop = (self.page.start, self.page.stop) if self.is_paged else (0, len(self._keys))
        positions: list[int] = []
        yield from sort_steps(self._keys, stop, self._is_reversed, positions)
        for part in chunks_of(positions[start:], LARGE_CHUNK_SIZE):
            found += map(self._values.__getitem__, part)
            yield None
        # Freeing 100,000 objects at once would stall AMQP clients.
        while self._keys:
            del self._keys[-LARGE_CHUNK_SIZE:], self._values[-LARGE_CHUNK_SIZE:]
            yield None


def _values_at(batch: Batch, path: list[str]) -> Sequence[object] | None:
    values, inner = batch.field(path[0]), path[1:]
    return [value_at(each, inner) for each in values] if values and inner else values


def _matching(batch: Batch, matches: Callable[[str], bool]) -> list[bool]:
    found = [False] * batch.count
    for path in SEARCHED_FIELDS:
        for index, name in enumerate(_values_at(batch, path) or ()):
            if not found[index] and name is not None and name is not ABSENT:
                found[index] = matches(str(name))
    return found


def _sort_keys(batch: Batch, sort: list[str]) -> list[str]:
    parts = [batch.field(name) or [""] * batch.count for name in DEFAULT_SORT_FIELDS]
    if sort:
        parts.insert(0, list(map(rank, _values_at(batch, sort) or [None] * batch.count)))
    try:
        return list(map(SEPARATOR.join, zip(*parts, strict=True)))
    except TypeError:
        texts = [["" if each is ABSENT else str(each) for each in part] for part in parts]
        return list(map(SEPARATOR.join, zip(*texts, strict=True)))


def _item_batches(items: Iterable[Item | None]) -> Iterator[ItemBatch]:
    """Divide items into batches. None items are skipped."""
    remaining = iter(items)
    while chunk := list(islice(remaining, ITEMS_PER_BATCH)):
        yield ItemBatch(chunk)


async def render_list(pace: Pacer, items: Iterable[Item | None], request: Request) -> object:
    """Filter, sort and paginate dicts as the request specifies. None items are skipped."""
    if is_paged(request):
        return await _render_page(pace, items, request, None)
    # Each item is encoded as soon as it is produced, so that few dicts exist at a time.
    query: ListQuery[bytes] = ListQuery(pace, request)
    texts = await query.run(
        _item_batches(items), lambda batch: [_encode(each, request) for each in batch.items]
    )
    return await joined(pace, texts)


async def render_completed_list(
    pace: Pacer, items: list[Item], request: Request, complete: Completion
) -> object:
    """Like `render_list`, for items that lack their expensive fields until `complete` adds them.

    If the order does not depend on those fields, only the requested page is completed.
    """
    sort = request.query.get("sort", "").partition(".")[0]
    if is_paged(request) and items and sort in ("", *items[0]):
        return await _render_page(pace, items, request, complete)
    return await render_list(pace, drained(await complete(items)), request)


async def _render_page(
    pace: Pacer, items: Iterable[Item | None], request: Request, complete: Completion | None
) -> Item:
    query: ListQuery[Item] = ListQuery(pace, request)
    found = await query.run(_item_batches(items), lambda batch: batch.items)
    found = found if complete is None else await complete(found)
    return query.page_of(await pace.collect(Raw(_encode(each, request)) for each in found))


def _encode(item: Item, request: Request) -> bytes:
    return encode_json(select_columns(item, request))


async def joined(pace: Pacer, items: list[bytes]) -> EncodedList:
    """Return the JSON list of these encoded items, and free them in time slices."""
    if not items:
        return EncodedList([b"[]"])
    size = max(1, PART_BYTES // len(items[0]))

    def parts() -> Iterator[bytes]:
        while items:
            part, opening = items[-size:], b"," if len(items) > size else b"["
            del items[-size:]
            part[0] = opening + part[0]
            yield b",".join(part)

    return EncodedList([*reversed(await pace.collect(parts())), b"]"])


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
