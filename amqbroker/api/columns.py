"""The columns that a request wants to see: `columns=name,arguments.x-max-length`."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from amqbroker.api.http import Item, Request

# The parts that are wanted of a value; None for all of it.
Parts = dict[str, "Parts | None"]

REMEMBERED: Final = 100


@lru_cache(REMEMBERED)
def _parts(text: str) -> Parts:
    found: Parts = {}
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


def _shown(value: object, parts: Parts) -> object:
    """The wanted parts of a value, or of each value in a list. What it lacks is left out."""
    if isinstance(value, list):
        return [_shown(each, parts) for each in value]
    if not isinstance(value, dict):
        return value
    found: Item = {}
    for name, inner in parts.items():
        if name not in value:
            continue
        shown = value[name] if inner is None else _shown(value[name], inner)
        if inner is None or shown != {}:
            found[name] = shown
    return found


def with_columns(item: Item, request: Request) -> Item:
    """Only the columns that were asked for, if any were."""
    text = request.query.get("columns", "")
    if not text:
        return item
    shown = _shown(item, _parts(text))
    assert isinstance(shown, dict), shown
    return shown
