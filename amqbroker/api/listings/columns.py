"""Field selection by the `columns` query parameter, as in `columns=name,arguments.x-max-length`."""

from functools import lru_cache
from typing import Final

from amqbroker.api.http import Item, Request

# A tree of selected field names. A name that maps to None selects that field's whole value.
type FieldTree = dict[str, FieldTree | None]

CACHE_SIZE: Final = 100


@lru_cache(CACHE_SIZE)
def _parse_columns(text: str) -> FieldTree:
    found: FieldTree = {}
    for path in text.split(","):
        inner = found
        *outer, last = path.split(".")
        for name in outer:
            known = inner.setdefault(name, {})
            if known is None:
                break
            inner = known
        else:
            inner[last] = None
    return found


def select_fields(value: object, parts: FieldTree) -> object:
    """Reduce a dict to the fields selected by `parts`. For a list, reduce each item.

    Selected fields that the dict lacks are omitted.
    """
    if isinstance(value, list):
        return [select_fields(each, parts) for each in value]
    if not isinstance(value, dict):
        return value
    found: Item = {}
    for name, inner in parts.items():
        if name not in value:
            continue
        selected = value[name] if inner is None else select_fields(value[name], inner)
        if inner is None or selected != {}:
            found[name] = selected
    return found


def requested_fields(request: Request) -> FieldTree | None:
    """Return the fields that a request selects, or None if it wants all."""
    text = request.query.get("columns", "")
    return _parse_columns(text) if text else None


def wants_field(request: Request, name: str) -> bool:
    """Return whether the response includes a field, or a part of it."""
    selection = requested_fields(request)
    return selection is None or name in selection


def select_columns(item: Item, request: Request) -> Item:
    """Return the item reduced to the requested columns, or unchanged if none were requested."""
    selection = requested_fields(request)
    if selection is None:
        return item
    selected = select_fields(item, selection)
    assert isinstance(selected, dict), selected
    return selected
