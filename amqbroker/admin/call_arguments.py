"""Splits the arguments of a forwarded command so that nodes of older releases accept it.

A node rejects an unknown argument or column. The packet therefore has one JSON object per release,
and the receiver merges the objects that it reads. Releases 0.2 and 0.3 ignore the objects of later
releases. From 0.4 on, a node reads every object, so the sender omits those of later releases.
For `list_queues` with the columns name (0.2), deduplicated (0.3) and messages_blocked (0.4):

    0.2   {"columns": ["name"], "vhost": "", "name": null}
    0.3   {"names": null, "columns": ["name", "deduplicated"]}
    0.4   {"columns": ["name", "deduplicated", "messages_blocked"]}
"""

from __future__ import annotations

from typing import Final

from amqbroker.admin.registry import Arguments, ArgumentSpec, Command
from amqbroker.releases import ALL_ARGUMENTS_RELEASE, ARGUMENT_RELEASES

COLUMNS: Final = "columns"


def essential_parameters_in_use(command: Command, arguments: Arguments) -> list[ArgumentSpec]:
    """Return the parameters that are marked `essential` and were given a non-default value.

    An older node that ignored such a value would produce a wrong result.
    """
    return [
        spec
        for spec in command.parameters.values()
        if spec.since.essential and arguments[spec.name] != spec.default
    ]


def split_by_release(command: Command, arguments: Arguments, receiver: int) -> list[Arguments]:
    """Return the arguments that release 0.2 knows, then one dict of additions per later release.

    `receiver` is the release of the node that will run the command, or 0 if it is unknown.
    """
    oldest = dict(arguments)
    additions = {
        release: _pop_added_in_release(command, oldest, release)
        for release in ARGUMENT_RELEASES[::-1]
    }
    first = ARGUMENT_RELEASES[0]
    essential = [spec.since.release for spec in essential_parameters_in_use(command, arguments)]
    if first in essential:
        # A 0.2 node would silently ignore the essential arguments. Hide a required argument from
        # 0.2 nodes, so that they reject the command instead.
        *_, required = (name for name, spec in command.parameters.items() if spec.is_required)
        additions[first][required] = oldest.pop(required)
    # An essential argument is always sent: a node that does not know it must reject the command.
    last = max(ALL_ARGUMENTS_RELEASE, receiver, *essential)
    return [oldest, *(additions[release] for release in ARGUMENT_RELEASES if release <= last)]


def _pop_added_in_release(command: Command, arguments: Arguments, release: int) -> Arguments:
    """Remove from `arguments` everything that `release` introduced, and return the removed
    items.
    """
    added = {
        name: arguments.pop(name)
        for name, spec in command.parameters.items()
        if spec.since.release == release
    }
    columns = {} if command.listing is None else command.listing.columns
    new_columns = {name for name, column in columns.items() if column.since == release}
    if new_columns:
        added[COLUMNS] = wanted = arguments[COLUMNS]
        # If only new columns were requested, send ["name"]: an empty list means the default
        # columns.
        known = [name for name in wanted if name not in new_columns]
        arguments[COLUMNS] = known or (wanted and ["name"])
    return added
