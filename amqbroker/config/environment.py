"""Settings from environment variables.

A key in a section is set by `AMQBROKER_<SECTION>_<KEY>`, and a top-level key by `AMQBROKER_<KEY>`.
`AMQBROKER_DEFAULT_<SECTION>_<KEY>` changes only the default, so the file overrides it.

The `RABBITMQ_DEFAULT_` variables of RabbitMQ's container image, which set the initial user and
virtual host, are supported too.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from msgspec import inspect

from amqbroker.config.addresses import parse_listener
from amqbroker.config.model import Amount, Config, Listener, struct_type_info
from amqbroker.config.tree import Leaf, Problem, Sequence, Table, Tree, merge_trees

PREFIX: Final = "AMQBROKER_"
DEFAULT_PREFIX: Final = "AMQBROKER_DEFAULT_"
RABBITMQ_PREFIX: Final = "RABBITMQ_DEFAULT_"
RABBITMQ_USER: Final = "RABBITMQ_DEFAULT_USER"
RABBITMQ_VARIABLES: Final[dict[str, tuple[str, ...]]] = {
    RABBITMQ_USER: ("first_start", "user"),
    "RABBITMQ_DEFAULT_PASS": ("first_start", "password"),
    "RABBITMQ_DEFAULT_VHOST": ("first_start", "vhost"),
}
# Minimum difflib similarity for suggesting a known name in place of a misspelled one.
_SIMILARITY_MIN: Final = 0.8
# Variables that Kubernetes injects for services whose names begin with `amqbroker`.
_KUBERNETES_VARIABLE: Final = re.compile(
    r".*_SERVICE_(HOST|PORT(_\w+)?)|.*_PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?"
)
# Variables that setup.py reads at build time.
_BUILD_VARIABLES: Final = (
    "AMQBROKER_BUILD_JOBS",
    "AMQBROKER_OPT_LEVEL",
    "AMQBROKER_PURE",
    "AMQBROKER_RELEASE_BUILD",
    "AMQBROKER_REQUIRE_COMPILED",
)


def environment_variables() -> dict[str, tuple[str, ...]]:
    """Map each `AMQBROKER_` variable name to the path of the setting that it controls."""
    return {name: path for name, (path, _) in _settings_by_variable().items()}


def from_environment(
    environ: Mapping[str, str], problems: list[Problem], prefix: str = PREFIX, where: str = ""
) -> Tree:
    """Build a settings tree from the environment variables that start with `prefix`.

    Empty variables are treated as unset. Unknown variables are ignored, because they may belong to
    another program.
    """
    known = _settings_by_variable(prefix)
    tree: Tree = Table(where)
    for name, value in environ.items():
        if not name.startswith(prefix) or not value:
            continue
        if name not in known:
            continue
        path, kind = known[name]
        found = _parse_value(name, value, kind, problems)
        if found is not None:
            tree = merge_trees(tree, _nest_under(path, name, found))
    return tree


def from_rabbitmq(environ: Mapping[str, str], where: str) -> Tree:
    """Build a settings tree from the variables of RabbitMQ's container image.

    As in that image, setting RABBITMQ_DEFAULT_USER to `guest` allows `guest` to connect remotely.
    """
    tree: Tree = Table(where)
    for name, path in RABBITMQ_VARIABLES.items():
        if value := environ.get(name):
            tree = merge_trees(tree, _nest_under(path, name, Leaf(name, value, value)))
    if environ.get(RABBITMQ_USER) in Config().loopback_users:
        tree = merge_trees(
            tree, _nest_under(("loopback_users",), RABBITMQ_USER, Sequence(RABBITMQ_USER, []))
        )
    return tree


def unknown_variables(environ: Mapping[str, str]) -> list[Problem]:
    """Return a warning for each variable that looks like a setting but has no effect.

    These are not errors, because the variable may belong to another program.
    """
    known = [*_settings_by_variable(), *_settings_by_variable(DEFAULT_PREFIX)]
    return [
        Problem(name, f"unknown variable: it has no effect{_suggestion(name, known)}")
        for name, value in environ.items()
        if value
        and name.startswith((PREFIX, RABBITMQ_PREFIX))
        and name not in (*known, *RABBITMQ_VARIABLES, *_BUILD_VARIABLES, "AMQBROKER_REMOTE")
        and not _KUBERNETES_VARIABLE.fullmatch(name)
    ]


def _settings_by_variable(prefix: str = PREFIX) -> dict[str, tuple[tuple[str, ...], inspect.Type]]:
    """Map each variable name to the path and type of its setting."""
    return {
        prefix + "_".join(path).upper(): (path, kind)
        for path, kind in _leaf_settings(struct_type_info(Config), ())
    }


def _leaf_settings(
    kind: inspect.Type, path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], inspect.Type]]:
    """Yield the path and type of every setting below `kind`, descending into sections."""
    if not isinstance(kind, inspect.StructType) or issubclass(kind.cls, Listener | Amount):
        yield path, kind
        return
    for field in kind.fields:
        yield from _leaf_settings(field.type, (*path, field.name))


def _suggestion(name: str, known: list[str]) -> str:
    """Return a hint about the variable that was probably intended, or an empty string."""
    words = {key.removeprefix(PREFIX): key for key in known}
    close = get_close_matches(name.removeprefix(PREFIX), words, 1, _SIMILARITY_MIN)
    if close and name.startswith(PREFIX):
        return f"; did you mean {words[close[0]]}?"
    keys = [key for key in known if key.startswith(f"{name}_")]
    return f"; use one variable per key: {', '.join(keys)}" if keys else ""


def _nest_under(path: tuple[str, ...], name: str, tree: Tree) -> Tree:
    for key in reversed(path):
        table = Table(name)
        table.put(key, name, tree)
        tree = table
    return tree


def _parse_value(name: str, value: str, kind: inspect.Type, problems: list[Problem]) -> Tree | None:
    if isinstance(kind, inspect.VarTupleType) and not _is_yaml(value, kind.item_type):
        words = [word.strip() for word in value.split(",")]
        return Sequence(name, [Leaf(name, word, word) for word in words if word])
    if isinstance(kind, inspect.VarTupleType | inspect.DictType):
        # Imported lazily, so that a broker without YAML settings starts faster.
        from amqbroker.config.yaml_tree import from_yaml

        return from_yaml(value, name, problems)
    return Leaf(name, value, value)


def _is_yaml(value: str, kind: inspect.Type) -> bool:
    """Return whether a list value is in YAML syntax, `[a, "b"]`, rather than comma-separated."""
    if not isinstance(kind, inspect.StructType):
        return value.strip().startswith("[")
    if not issubclass(kind.cls, Listener):
        return True
    # A leading bracket may also begin an IPv6 address, such as `[::1]`.
    first = value.partition(",")[0].strip()
    return first.startswith("[") and parse_listener(first) is None
