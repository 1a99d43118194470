"""Settings from environment variables: what each is called, and the tree that it stands for.

`AMQBROKER_<SECTION>_<KEY>` for keys in a section, `AMQBROKER_<KEY>` for the others. The variables
by which RabbitMQ's container image names the first user and virtual host are read, too.

`AMQBROKER_DEFAULT_<SECTION>_<KEY>` changes only the default, so the file overrides it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from msgspec import inspect

from amqbroker.config.addresses import parse_listener
from amqbroker.config.model import Amount, Config, Listener, shape_of
from amqbroker.config.tree import Leaf, Problem, Sequence, Table, Tree, merged

PREFIX: Final = "AMQBROKER_"
DEFAULT_PREFIX: Final = "AMQBROKER_DEFAULT_"
RABBITMQ_PREFIX: Final = "RABBITMQ_DEFAULT_"
RABBITMQ_USER: Final = "RABBITMQ_DEFAULT_USER"
RABBITMQ_VARIABLES: Final[dict[str, tuple[str, ...]]] = {
    RABBITMQ_USER: ("first_start", "user"),
    "RABBITMQ_DEFAULT_PASS": ("first_start", "password"),
    "RABBITMQ_DEFAULT_VHOST": ("first_start", "vhost"),
}
# How close a variable is to a known name that was probably meant.
_LIKENESS: Final = 0.8
# Kubernetes sets these for services whose names begin with `amqbroker`.
_OF_KUBERNETES: Final = re.compile(
    r".*_SERVICE_(HOST|PORT(_\w+)?)|.*_PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?"
)
# These are for setup.py.
_OF_THE_BUILD: Final = ("AMQBROKER_OPT_LEVEL", "AMQBROKER_PURE", "AMQBROKER_REQUIRE_COMPILED")


def environment_variables() -> dict[str, tuple[str, ...]]:
    """The name of every environment variable that is read, and the path of its key."""
    return {name: path for name, (path, _) in _known().items()}


def from_environment(
    environ: Mapping[str, str], problems: list[Problem], prefix: str = PREFIX, where: str = ""
) -> Tree:
    """The tree of all variables that are settings. Empty ones count as if they were not there, and
    unknown ones may be another program's."""
    known = _known(prefix)
    tree: Tree = Table(where)
    for name, value in environ.items():
        if not name.startswith(prefix) or not value:
            continue
        if name not in known:
            continue
        path, kind = known[name]
        found = _value(name, value, kind, problems)
        if found is not None:
            tree = merged(tree, _at(path, name, found))
    return tree


def from_rabbitmq(environ: Mapping[str, str], where: str) -> Tree:
    """The settings that the variables of RabbitMQ's container image stand for. A `guest` that is
    named there may come from anywhere, as in that image."""
    tree: Tree = Table(where)
    for name, path in RABBITMQ_VARIABLES.items():
        if value := environ.get(name):
            tree = merged(tree, _at(path, name, Leaf(name, value, value)))
    if environ.get(RABBITMQ_USER) in Config().loopback_users:
        tree = merged(tree, _at(("loopback_users",), RABBITMQ_USER, Sequence(RABBITMQ_USER, [])))
    return tree


def unknown_variables(environ: Mapping[str, str]) -> list[Problem]:
    """Variables that look like settings and have no effect. They may be another program's."""
    known = [*_known(), *_known(DEFAULT_PREFIX)]
    return [
        Problem(name, f"unknown variable: it has no effect{_mistake_in(name, known)}")
        for name, value in environ.items()
        if value
        and name.startswith((PREFIX, RABBITMQ_PREFIX))
        and name not in (*known, *RABBITMQ_VARIABLES, *_OF_THE_BUILD)
        and not _OF_KUBERNETES.fullmatch(name)
    ]


def _known(prefix: str = PREFIX) -> dict[str, tuple[tuple[str, ...], inspect.Type]]:
    """The path and the type of each setting, by the name of its variable."""
    return {
        prefix + "_".join(path).upper(): (path, kind) for path, kind in _keys(shape_of(Config), ())
    }


def _keys(
    kind: inspect.Type, path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], inspect.Type]]:
    """Every key that has a value and no keys of its own."""
    if not isinstance(kind, inspect.StructType) or issubclass(kind.cls, Listener | Amount):
        yield path, kind
        return
    for field in kind.fields:
        yield from _keys(field.type, (*path, field.name))


def _mistake_in(name: str, known: list[str]) -> str:
    """The name that was probably meant by an unknown one."""
    words = {key.removeprefix(PREFIX): key for key in known}
    close = get_close_matches(name.removeprefix(PREFIX), words, 1, _LIKENESS)
    if close and name.startswith(PREFIX):
        return f"; did you mean {words[close[0]]}?"
    keys = [key for key in known if key.startswith(f"{name}_")]
    return f"; each key has its own: {', '.join(keys)}" if keys else ""


def _at(path: tuple[str, ...], name: str, tree: Tree) -> Tree:
    for key in reversed(path):
        table = Table(name)
        table.put(key, name, tree)
        tree = table
    return tree


def _value(name: str, value: str, kind: inspect.Type, problems: list[Problem]) -> Tree | None:
    if isinstance(kind, inspect.VarTupleType) and not _is_yaml(value, kind.item_type):
        words = [word.strip() for word in value.split(",")]
        return Sequence(name, [Leaf(name, word, word) for word in words if word])
    if isinstance(kind, inspect.VarTupleType | inspect.DictType):
        # Most brokers need no YAML parser.
        from amqbroker.config.yaml_tree import from_yaml

        return from_yaml(value, name, problems)
    return Leaf(name, value, value)


def _is_yaml(value: str, kind: inspect.Type) -> bool:
    """Whether a list is written as in the file, `[a, "b"]`, and not as words between commas."""
    if not isinstance(kind, inspect.StructType):
        return value.strip().startswith("[")
    if not issubclass(kind.cls, Listener):
        return True
    # `[::1]` is an address.
    first = value.partition(",")[0].strip()
    return first.startswith("[") and parse_listener(first) is None
