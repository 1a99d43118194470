"""Describes the input, output and permissions of a request."""

from dataclasses import dataclass, field

from amqbroker.api.http import Item
from amqbroker.api.openapi import inputs, objects
from amqbroker.management.schema import Fields, list_of


@dataclass(frozen=True)
class Operation:
    """`responses` has the schema of the body for each status, or None if there is no body.

    `needs` names the rights that the handler checks, in addition to the tag of its route.
    """

    responses: dict[int, Item | None]
    body: Item | None = None
    needs: str = ""
    query: Fields = field(default_factory=dict)
    headers: Fields = field(default_factory=dict)


def listing_of(item: Item, query: Fields | None = None, needs: str = "") -> Operation:
    """Describe a handler that calls `render_list`."""
    page = {"allOf": [objects.PAGE, {"properties": {"items": list_of(item)}}]}
    either = {"oneOf": [list_of(item), page]}
    return Operation({200: either}, needs=needs, query=inputs.LISTING | (query or {}))


def object_of(item: Item, query: Fields | None = None) -> Operation:
    """Describe a handler that calls `select_columns`."""
    return Operation({200: item}, query=inputs.COLUMNS | (query or {}))
