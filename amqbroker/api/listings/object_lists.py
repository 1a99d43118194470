"""Answers the requests for objects that a list command provides, such as connections.

A page is found in two steps: the first reads the few columns that filter, sort and identify each
object, and the second looks up the objects of the page. Both steps work across a cluster.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any

from amqbroker.api.api import Api, batches_of
from amqbroker.api.http import Item, Raw, Request
from amqbroker.api.listings.columns import requested_fields
from amqbroker.api.listings.documents import Kind, Objects
from amqbroker.api.listings.lists import ListQuery, is_paged, joined
from amqbroker.commands.registry import Rows
from amqbroker.management.listings.listing import Where

type Identity = tuple[Any, ...]


async def find_items(api: Api, kind: Kind, where: Where, vhost: str = "") -> list[Item]:
    """Return the objects that pass a filter, with all their fields. The caller checks access."""
    listing = await api.listing(kind.command, columns=kind.all_columns, where=where, vhost=vhost)
    parts = await api.pacer.collect(each.items() for each in _objects(kind, [listing]))
    return list(chain.from_iterable(parts))


async def render_objects(
    api: Api, request: Request, kind: Kind, where: Where | None = None, *, by_vhost: bool = True
) -> object:
    """Return the list or the page that a request asks for, of the objects that pass a filter.

    With `by_vhost`, the user sees only the virtual hosts that it may view.
    """
    if is_paged(request):
        page = await find_page(api, request, kind, where, by_vhost=by_vhost)
        return await fill_page(api, request, kind, page)
    selection = requested_fields(request)
    query: ListQuery[bytes] = ListQuery(api.pacer, request)
    columns = [*kind.columns_for(selection), *kind.columns_for(query.needed_fields())]
    batches = await _visible_objects(api, request, kind, columns or ["vhost"], where, by_vhost)
    return await joined(api.pacer, await query.run(batches, lambda each: each.encoded(selection)))


async def fill_page(api: Api, request: Request, kind: Kind, page: Item) -> Item:
    """Return a page whose identities are replaced by the selected fields of their objects."""
    selection = requested_fields(request)
    encoded: dict[Identity, bytes] = {}
    batches = await _look_up(api, kind, page["items"], kind.columns_for(selection))
    await api.pacer.collect(
        encoded.update(zip(each.identities(), each.encoded(selection), strict=True))
        for each in batches
    )
    # An object may have gone between the two steps.
    items = [Raw(encoded[each]) for each in page["items"] if each in encoded]
    return {**page, "items": items, "item_count": len(items)}


async def find_page(
    api: Api, request: Request, kind: Kind, where: Where | None, *, by_vhost: bool = True
) -> Item:
    """Return the requested page with its pagination counts. Its items are identities."""
    query: ListQuery[Identity] = ListQuery(api.pacer, request)
    columns = [*kind.identity, *kind.columns_for(query.needed_fields())]
    batches = await _visible_objects(api, request, kind, columns, where, by_vhost)
    return query.page_of(await query.run(batches, Objects.identities))


async def _look_up(
    api: Api, kind: Kind, identities: list[Identity], columns: list[str]
) -> Iterator[Objects]:
    """Return the objects with these identities. Others that combine their parts may come too."""
    columns = list(dict.fromkeys([*kind.identity, *columns]))
    # One virtual host at a time, because a name would otherwise be sought in each.
    groups: dict[str, list[Identity]] = {}
    for each in identities:
        groups.setdefault(each[0] if kind.identity[0] == "vhost" else "", []).append(each)
    listings = []
    for vhost, group in groups.items():
        parts = zip(kind.identity, zip(*group, strict=True), strict=True)
        where = {name: list(dict.fromkeys(values)) for name, values in parts if name != "vhost"}
        if not vhost or vhost in api.broker.vhosts:
            listings.append(
                await api.listing(kind.command, columns=columns, where=where, vhost=vhost)
            )
    return _objects(kind, listings)


async def _visible_objects(
    api: Api, request: Request, kind: Kind, columns: list[str], where: Where | None, by_vhost: bool
) -> Iterator[Objects]:
    arguments = {"columns": list(dict.fromkeys(columns)), "where": where or {}}
    if by_vhost:
        return _objects(kind, await api.visible_listings(kind.command, request, arguments))
    vhost = request.path_param("vhost")
    return _objects(kind, [await api.listing(kind.command, vhost=vhost, **arguments)])


def _objects(kind: Kind, listings: list[Rows]) -> Iterator[Objects]:
    for listing in listings:
        for batch in batches_of(listing):
            yield Objects(kind, dict(zip(listing.columns, batch, strict=True)))
