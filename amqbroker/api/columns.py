"""Field selection by the `columns` query parameter, as in `columns=name,arguments.x-max-length`."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from amqbroker.api.http import Item, Request

# A tree of selected fields. None selects the whole value.
FieldTree = dict[str, "FieldTree | None"]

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


def _select(value: object, parts: FieldTree) -> object:
    """Return the selected fields of a value or of each list item, omitting missing fields."""
    if isinstance(value, list):
        return [_select(each, parts) for each in value]
    if not isinstance(value, dict):
        return value
    found: Item = {}
    for name, inner in parts.items():
        if name not in value:
            continue
        selected = value[name] if inner is None else _select(value[name], inner)
        if inner is None or selected != {}:
            found[name] = selected
    return found


def select_columns(item: Item, request: Request) -> Item:
    """Return the item reduced to the requested columns, or unchanged if none were requested."""
    text = request.query.get("columns", "")
    if not text:
        return item
    selected = _select(item, _parse_columns(text))
    assert isinstance(selected, dict), selected
    return selected
