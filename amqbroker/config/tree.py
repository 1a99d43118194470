"""Unvalidated settings, as a tree in which every value records its source location.

The YAML file (yaml_tree.py), environment variables and options given as Python values are each
converted to such a tree, and `merge_trees` overlays one tree on another. A leaf keeps its original
spelling, so that `version: 3.13` and `name: no` can be read as strings, not as a float and a
boolean.
"""

from collections.abc import Mapping
from typing import override


class Problem:
    """A configuration error or warning, with its source location."""

    def __init__(self, where: str, text: str) -> None:
        self.where = where
        self.text = text

    @override
    def __str__(self) -> str:
        return f"{self.where}: {self.text}" if self.where else self.text


class ConfigError(Exception):
    """The configuration is invalid. `problems` lists all errors, in file order."""

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__("\n".join(map(str, problems)))
        self.problems = problems


class Leaf:
    """A scalar value in a settings tree.

    `text` is the value as originally written. It is None for a null, and for an option that was
    passed as a Python value other than a string.
    """

    def __init__(self, where: str, value: object, text: str | None) -> None:
        self.where = where
        self.value = value
        self.text = text


class Sequence:
    """A list of subtrees."""

    def __init__(self, where: str, items: list[Tree]) -> None:
        self.where = where
        self.items = items


class Table:
    """A mapping from keys to subtrees. `key_locations` holds the source location of each key."""

    def __init__(self, where: str) -> None:
        self.where = where
        self.items: dict[str, Tree] = {}
        self.key_locations: dict[str, str] = {}

    def put(self, key: str, where: str, value: Tree) -> None:
        """Set the value and the source location of `key`."""
        self.items[key] = value
        self.key_locations[key] = where


type Tree = Leaf | Sequence | Table


def from_options(value: object, where: str) -> Tree:
    """Build a tree from plain Python values: mappings, lists, strings and numbers."""
    if isinstance(value, Mapping):
        table = Table(where)
        for key, item in value.items():
            table.put(str(key), where, from_options(item, where))
        return table
    if isinstance(value, list | tuple):
        return Sequence(where, [from_options(item, where) for item in value])
    return Leaf(where, value, value if isinstance(value, str) else None)


def merge_trees(under: Tree, over: Tree) -> Tree:
    """Overlay `over` on `under`. Tables are merged key by key, and other values are replaced.

    If `over` is a table and `under` is a list or a non-null scalar, `under` is kept so that
    validation reports it.
    """
    if not isinstance(over, Table) or (isinstance(under, Leaf) and under.value is None):
        return over
    if not isinstance(under, Table):
        return under
    table = Table(under.where)
    for source in (under, over):
        for key, value in source.items.items():
            existing = table.items.get(key)
            table.put(
                key, source.key_locations[key], merge_trees(existing, value) if existing else value
            )
    return table
