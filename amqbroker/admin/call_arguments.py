"""Splits the arguments of a forwarded command so that nodes of older releases accept it.

A node rejects an unknown argument or column, but ignores extra data at the end of a request. The
packet therefore has one JSON object per release, and the receiver merges the objects that it reads.
For `list_queues` with the columns name (0.2), deduplicated (0.3) and messages_blocked (0.4):

    0.2   {"columns": ["name"], "vhost": "", "name": null}
    0.3   {"names": null, "columns": ["name", "deduplicated"]}
    0.4   {"columns": ["name", "deduplicated", "messages_blocked"]}
"""

from __future__ import annotations

from typing import Final

from amqbroker.admin.registry import Arguments, ArgumentSpec, Command

# The minor releases after 0.2 that each added an object to the packet.
RELEASES: Final = (3, 4)
COLUMNS: Final = "columns"


def essential_in_use(command: Command, arguments: Arguments) -> list[ArgumentSpec]:
    """Return the parameters whose values an older node must not ignore."""
    return [
        spec
        for spec in command.parameters.values()
        if spec.since.essential and arguments[spec.name] != spec.default
    ]


def split_by_release(command: Command, arguments: Arguments) -> list[Arguments]:
    """Return the arguments for release 0.2, followed by the additions of each of RELEASES."""
    oldest = dict(arguments)
    additions = {release: _take_added(command, oldest, release) for release in RELEASES[::-1]}
    first = RELEASES[0]
    if any(spec.since.release == first for spec in essential_in_use(command, arguments)):
        # A 0.2 node would ignore these values. Hide a required argument from it, so that it fails.
        *_, required = (name for name, spec in command.parameters.items() if spec.is_required)
        additions[first][required] = oldest.pop(required)
    return [oldest, *(additions[release] for release in RELEASES)]


def _take_added(command: Command, arguments: Arguments, release: int) -> Arguments:
    """Remove the arguments and columns that this release introduced, and return them."""
    added = {
        name: arguments.pop(name)
        for name, spec in command.parameters.items()
        if spec.since.release == release
    }
    columns = {} if command.listing is None else command.listing.columns
    new_columns = {name for name, column in columns.items() if column.since == release}
    if new_columns:
        added[COLUMNS] = wanted = arguments[COLUMNS]
        # An empty list would select the default columns.
        known = [name for name in wanted if name not in new_columns]
        arguments[COLUMNS] = known or (wanted and ["name"])
    return added
