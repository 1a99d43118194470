"""The order, the pages and the filter of a list, as a request asks for them.

Source: RabbitMQ's `rabbit_mgmt_util` (`reply_list_or_paginate`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import merge
from typing import Final, Generic, TypeVar, final

from amqbroker.api.columns import with_columns
from amqbroker.api.http import Item, Raw, Request, bad_request, encoded
from amqbroker.api.pacing import Pace
from amqbroker.patterns import Pattern, PatternError

T = TypeVar("T")

ALL_PAGES: Final = "all"
PAGE_SIZE: Final = 100
PAGE_SIZE_MAX: Final = 500
PAGE_MAX: Final = 1_000_000_000
# To sort ten thousand items takes too long for clients of the broker.
SORTED_AT_ONCE: Final = 500

# The first pages of a long list are found without an order of all the others.
SHARE_SORTED: Final = 4

# Things have this order unless somebody wants another one; each has some of these names.
ORDER: Final = ("vhost", "name", "user", "source", "destination", "properties_key")
# A search looks here: at names, at those that clients gave themselves, and at what consumers have.
NAMES: Final = (["name"], ["user_provided_name"], ["consumer_tag"], ["queue", "name"])
# By what a thing is sorted before all else: a number, or a text.
Rank = tuple[int, float, str]
NUMBER: Final = (int, float)
NO_RANK: Final[Rank] = (0, 0.0, "")
Place = tuple[Rank, tuple[str, ...]]
# Of an item that has not the part of a name that is asked for.
NOWHERE: Final[Place] = (NO_RANK, ())


@final
class Entry(Generic[T]):
    """A thing with its place in the order."""

    __slots__ = ("place", "thing")

    def __init__(self, place: Place, thing: T) -> None:
        self.place = place
        self.thing = thing


def value_at(item: object, names: list[str]) -> object:
    """Find the value at a path such as `message_stats.publish`, or None."""
    for name in names:
        item = item.get(name) if isinstance(item, dict) else None
    return item


def rank(value: object) -> Rank:
    """Numbers come before texts; what is not there counts as 0."""
    if value is None:
        return NO_RANK
    if isinstance(value, NUMBER):
        return 0, float(value), ""
    return 1, 0.0, str(value)


async def listed(pace: Pace, items: Iterable[Item | None], request: Request) -> object:
    """The list as it was asked for: whole, or a page of what has a part of a name.

    Items may come from a generator, and None is left out. Each is encoded at once, so that there
    are never many of them: to let go of ten thousand takes too long for clients of the broker.
    """
    is_meant = name_test(request)
    sort = request.query.get("sort", "").split(".")

    def entry(item: Item | None) -> Entry[Raw] | None:
        if item is None:
            return None
        names = [value_at(item, path) for path in NAMES] if is_meant else []
        if is_meant and not any(is_meant(str(name)) for name in names if name is not None):
            return Entry(NOWHERE, Raw())
        order = tuple([str(item.get(name, "")) for name in ORDER])
        place = (rank(value_at(item, sort)), order)
        return Entry(place, Raw(encoded(with_columns(item, request))))

    return await arranged(pace, map(entry, items), request)


async def arranged(
    pace: Pace, entries: Iterable[Entry[T] | None], request: Request
) -> list[T] | Item:
    """Things in their order, or a page of them with its numbers."""
    page = request.number("page", 1, PAGE_MAX) if is_paged(request) else 1
    size = request.number("page_size", PAGE_SIZE, PAGE_SIZE_MAX)
    known = await pace.all(entries)
    found = [each for each in known if each.place is not NOWHERE]
    backwards = request.flag("sort_reverse")
    if is_paged(request) and page * size < len(found) // SHARE_SORTED:
        ordered = await _first(pace, found, page * size, backwards)
    else:
        ordered = await _sorted(pace, found, backwards)
    if not is_paged(request):
        return [each.thing for each in ordered]
    shown = [each.thing for each in ordered[(page - 1) * size : page * size]]
    return {
        "filtered_count": len(found),
        "item_count": len(shown),
        "items": shown,
        "page": page,
        "page_count": -(-len(found) // size),
        "page_size": size,
        "total_count": len(known),
    }


def is_paged(request: Request) -> bool:
    """Whether one page is asked for. `page=all` is the whole list, searched as a page is."""
    return request.query.get("page", ALL_PAGES) != ALL_PAGES


def name_test(request: Request) -> Callable[[str], bool] | None:
    """Whether a name has the part that is asked for, if a page is; None for all names. Raises
    400."""
    text = request.query.get("name", "") if "page" in request.query else ""
    if not text:
        return None
    if not request.flag("use_regex"):
        low = text.lower()
        return lambda name: low in name.lower()
    try:
        return Pattern(f"(?i){text}").is_in
    except PatternError as error:
        raise bad_request(f"name is no regular expression: {error}") from None


def _place_of(entry: Entry[T]) -> Place:
    return entry.place


async def _first(
    pace: Pace, entries: list[Entry[T]], count: int, backwards: bool
) -> list[Entry[T]]:
    """Find the first entries of an order, and sort them."""
    best: list[Entry[T]] = []

    def look(start: int) -> None:
        some = entries[start : start + SORTED_AT_ONCE]
        if len(best) == count:
            # Most entries are no better than the worst of the best.
            worst = best[-1].place
            some = [each for each in some if (each.place < worst) is not backwards]
        best.extend(some)
        best.sort(key=_place_of, reverse=backwards)
        del best[count:]

    await pace.all(map(look, range(0, len(entries), SORTED_AT_ONCE)))
    return best


async def _sorted(pace: Pace, entries: list[Entry[T]], backwards: bool) -> list[Entry[T]]:
    """Sort entries by their places."""
    parts = await pace.all(
        sorted(entries[start : start + SORTED_AT_ONCE], key=_place_of, reverse=backwards)
        for start in range(0, len(entries), SORTED_AT_ONCE)
    )
    return await pace.all(merge(*parts, key=_place_of, reverse=backwards))
