"""Conversion of YAML to a settings tree (tree.py) that records the line of each value.

This is a separate module so that a broker without a configuration file can skip importing the YAML
parser, and start faster.
"""

from typing import Any, override

import yaml
from yaml.reader import Reader, ReaderError
from yaml.resolver import Resolver

from amqbroker.config.tree import ConfigError, Leaf, Problem, Sequence, Table, Tree
from amqbroker.text.decoding import finish
from amqbroker.text.yaml_reader import Path, YamlError, YamlReader, line_of


def yaml_text(data: bytes) -> str:
    """Return the text of a YAML file in UTF-8 or UTF-16. Raises ValueError."""
    try:
        text: str = Reader(data).prefix(len(data))
    except ReaderError as error:
        expected = "YAML" if error.encoding == "unicode" else error.encoding.upper()
        raise ValueError(
            f"position {error.position + 1} is not {expected} text ({error.reason}): "
            "save the file as UTF-8"
        ) from None
    return text.removeprefix("\ufeff").removesuffix("\0")


def from_yaml(text: str, source: str, problems: list[Problem]) -> Tree | None:
    """Parse YAML into a settings tree, appending any errors to `problems`.

    Return None if the text is empty or is not valid YAML.
    """
    try:
        return finish(_TreeReader(text, source, problems).read())
    except YamlError as error:
        problems.append(Problem(f"{source}:{error.line}", error.reason))
        return None


def read_values(text: str, source: str) -> object:
    """Parse YAML into dicts, lists and scalars as they are spelled. Raises ConfigError."""
    problems: list[Problem] = []
    tree = from_yaml(text, source, problems)
    if problems:
        raise ConfigError(problems)
    return tree and _value(tree)


def _value(tree: Tree) -> object:
    if isinstance(tree, Table):
        return {name: _value(item) for name, item in tree.items.items()}
    return list(map(_value, tree.items)) if isinstance(tree, Sequence) else tree.text


class _TreeReader(YamlReader[Tree]):
    """Makes a tree with `source:line` as the location of each value."""

    def __init__(self, text: str, source: str, problems: list[Problem]) -> None:
        super().__init__(text, yaml.SafeLoader)
        self._source = source
        self._problems = problems
        self._resolver: Any = Resolver()

    @override
    def scalar(self, event: Any, path: Path) -> Tree:
        where, text = self._location(event), event.value
        tag = event.tag or self._resolver.resolve(yaml.ScalarNode, text, event.implicit)
        if tag.endswith(":null"):
            return Leaf(where, None, None)
        flags = yaml.SafeLoader.bool_values if tag.endswith(":bool") else {}
        return Leaf(where, flags.get(text.lower(), text), text)

    @override
    def sequence(self, start: Any, items: list[Tree]) -> Tree:
        return Sequence(self._location(start), items)

    @override
    def mapping(self, start: Any, items: dict[str, Tree], keys: dict[str, Any]) -> Tree:
        table = Table(self._location(start))
        for key, value in items.items():
            table.put(key, self._location(keys[key]), value)
        return table

    @override
    def duplicate(self, name: str, event: Any, first: Any) -> None:
        text = f"{name!r} appears twice; first at {self._location(first)}"
        self._problems.append(Problem(self._location(event), text))

    def _location(self, event: Any) -> str:
        return f"{self._source}:{line_of(event)}" if self._source else ""
