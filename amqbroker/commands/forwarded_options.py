"""Checks the queue options in a command before it is forwarded to a controller of an older release.

The controller normally refuses an option that some node lacks (core/older_nodes.py). An option that
the controller itself lacks is unknown to it, so it would ignore the option or call it misspelled.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from amqbroker.commands.registry import Arguments
from amqbroker.exchanges.consistent_hash import PARTITION_ARGUMENTS
from amqbroker.releases import release_for_argument

# For each command, the paths from its arguments to tables of queue arguments or policy keys.
OPTION_PATHS: Final[dict[str, tuple[tuple[str, ...], ...]]] = {
    "change_queue": (("arguments",),),
    "declare_exchange": (("arguments", PARTITION_ARGUMENTS),),
    "declare_queue": (("arguments",),),
    "import_definitions": (
        ("definitions", "queues", "arguments"),
        ("definitions", "exchanges", "arguments", PARTITION_ARGUMENTS),
        ("definitions", "policies", "definition"),
        ("definitions", "operator_policies", "definition"),
    ),
    "set_operator_policy": (("definition",),),
    "set_policy": (("definition",),),
}


def first_unknown_option(command_name: str, arguments: Arguments, release: int) -> str:
    """Return the first queue option in a command that `release` does not support, or ""."""
    for path in OPTION_PATHS.get(command_name, ()):
        for table in _tables_at(arguments, path):
            for name, value in table.items():
                # Null removes an argument.
                if value is not None and release_for_argument(name, value) > release:
                    return name
    return ""


def _tables_at(value: object, path: tuple[str, ...]) -> Iterator[Mapping[str, object]]:
    """Yield the tables at a path, for each item of a list. The controller reports wrong types."""
    for item in value if isinstance(value, list) else [value]:
        if isinstance(item, Mapping):
            yield from _tables_at(item.get(path[0]), path[1:]) if path else [item]
