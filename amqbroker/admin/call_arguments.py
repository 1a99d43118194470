"""Adapts a forwarded command to the previous release, which rejects what it does not know."""

from __future__ import annotations

from typing import Final

from amqbroker.admin.registry import Arguments, ArgumentSpec, Command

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


def arguments_for_release(command: Command, arguments: Arguments, release: int) -> Arguments:
    """Return the arguments without the parameters and columns that `release` lacks.

    An essential argument stays, so that a node that does not know it rejects the command.
    """
    essential = essential_parameters_in_use(command, arguments)
    known = {
        name: arguments[name]
        for name, spec in command.parameters.items()
        if spec.since.release <= release or spec in essential
    }
    if command.listing is not None and known[COLUMNS]:
        newer = {name for name, each in command.listing.columns.items() if each.since > release}
        # An empty list would select the default columns.
        known[COLUMNS] = [name for name in known[COLUMNS] if name not in newer] or ["name"]
    return known
