"""Constructors for JSON schemas. Keyword arguments are JSON Schema keywords, such as `default`."""

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

type Schema = dict[str, Any]
# The schemas of an object's fields, or of query parameters, by name.
type Fields = dict[str, Schema]

# The schemas that `named` has declared.
NAMED: Final[Fields] = {}


def typed(kind: str | list[str], description: str = "", **keywords: object) -> Schema:
    """Return the schema of a JSON type, or of any of several types."""
    return described({"type": kind, **keywords}, description)


def described(schema: Schema, description: str) -> Schema:
    return {**schema, "description": description} if description else schema


text: Final = partial(typed, "string")
integer: Final = partial(typed, "integer")
number: Final = partial(typed, "number")
flag: Final = partial(typed, "boolean")
# An object with arbitrary keys.
table: Final = partial(typed, "object")
counts: Final = partial(table, additionalProperties=integer())
texts: Final = partial(typed, "array", items=text())


def choice(values: Iterable[str], description: str = "", **keywords: object) -> Schema:
    return text(description, enum=list(values), **keywords)


def list_of(item: Schema, description: str = "") -> Schema:
    return typed("array", description, items=item)


def nullable(schema: Schema) -> Schema:
    return {**schema, "type": [schema["type"], "null"]}


def record(*required: str, **fields: Schema) -> Schema:
    """Return the schema of an object with these fields."""
    return table(properties=fields) | ({"required": list(required)} if required else {})


def closed(schema: Schema) -> Schema:
    """Return the schema of a record in which an unknown field is an error."""
    return {**schema, "additionalProperties": False}


def named(name: str, description: str, /, **fields: Schema) -> Schema:
    """Declare a record that has its own entry in the document, and return a reference to it."""
    assert name not in NAMED, name
    NAMED[name] = described(record(**fields), description)
    return reference(name)


def reference(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def alike(names: str, schema: Schema) -> Fields:
    """Return fields that share a schema. Spaces separate the names."""
    return dict.fromkeys(names.split(), schema)
