"""Commands that list objects with selectable columns, such as `list_queues` and `list_users`."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from amqbroker.commands.registry import Commands, On, Rows
from amqbroker.commands.row_filters import parse_where
from amqbroker.management.access.users import list_permissions
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.server.loop.runner import Runner

BROKER_WIDE_LISTS: Final = ("global_parameters", "feature_flags")


def add_list_command(commands: Commands, runner: Runner, on: On, kind: ListingSpec[Any]) -> None:
    """Register the command that lists one kind of object."""

    async def list_objects(
        columns: Sequence[str] = (),
        vhost: str = "",
        name: str | None = None,
        names: Sequence[str] | None = None,
        where: Mapping[str, object] = {},
    ) -> Rows:
        if vhost and kind.name in BROKER_WIDE_LISTS:
            raise ManagementError(BAD_ARGUMENT, f"{kind.name} do not belong to a virtual host")
        chosen = kind.resolve_columns(list(columns))
        broker, wanted = runner.node.broker, name_filter(name, names)
        if vhost and kind.name == "users":
            admitted = {str(row["user"]) for row in list_permissions(broker, vhost)}
            wanted = sorted(admitted if wanted is None else admitted.intersection(wanted))
        selected = kind.select(broker, chosen, vhost, parse_where(kind, where, wanted))
        return Rows(chosen, selected.rows(), selected.batches())

    commands.add(on, list_objects, name=f"list_{kind.name}", listing=kind)


def name_filter(name: str | None, names: Sequence[str] | None) -> list[str] | None:
    """Return the names to filter a list by, or None for no filter."""
    if name is not None:
        return [name]
    return None if names is None else list(names)
