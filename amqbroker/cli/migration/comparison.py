"""Finds the definitions that only the destination has, since an import deletes nothing."""

from __future__ import annotations

from amqbroker.cli.migration.definitions import without_inexact_bindings
from amqbroker.cli.migration.queues import Item
from amqbroker.cli.migration.routes import routes_of
from amqbroker.cli.migration.settings import setting_of
from amqbroker.cli.migration.shovels import ROLLBACK_PREFIX


def surplus_warnings(source: Item, destination: Item) -> list[str]:
    """Name each user, permission, policy, parameter and binding that the source lacks."""
    destination = without_inexact_bindings(destination)
    routes = routes_of(destination.get("bindings", [])) - routes_of(source.get("bindings", []))
    names = sorted(_access(destination) - _access(source))
    names += sorted(_settings(destination) - _settings(source))
    names += [
        str(route)
        for route in sorted(routes)
        if not route.exchange.name.startswith(ROLLBACK_PREFIX)
    ]
    return [f"only the destination has {name}: delete it there if it is obsolete" for name in names]


def _access(definitions: Item) -> set[str]:
    names = {f"user '{item.get('name')}'" for item in definitions["users"]}
    for item in (*definitions["permissions"], *definitions.get("topic_permissions", [])):
        exchange = f" for exchange '{item['exchange']}'" if "exchange" in item else ""
        place = f"{exchange} in vhost '{item.get('vhost')}'"
        names.add(f"a permission of user '{item.get('user')}'{place}")
    return names


def _settings(definitions: Item) -> set[str]:
    items = (*definitions.get("policies", []), *definitions["parameters"])
    return {str(setting_of(item)) for item in items}
