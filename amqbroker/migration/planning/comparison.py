"""Finds the definitions that only the destination has, since an import deletes nothing."""

from collections.abc import Iterator

from amqbroker.migration.messages.shovels import ROLLBACK_PREFIX
from amqbroker.migration.objects.definitions import without_inexact_bindings
from amqbroker.migration.objects.link_values import links_in
from amqbroker.migration.objects.policies import PolicyTable
from amqbroker.migration.objects.queues import Item, QueueKey, key_of
from amqbroker.migration.objects.routes import routes_of
from amqbroker.migration.settings import setting_of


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
    links = {str(setting_of(link)) for link in links_in(destination)}
    return [
        f"only the destination has {name}: delete it there if it is obsolete"
        + (", but not if a run has moved it" if name in links else "")
        for name in names
    ]


def diverted(source: Item, destination: Item) -> Iterator[tuple[str, QueueKey, str]]:
    """Yield each "queue" and "exchange" that would lose a target after an import, and the
    option.
    """
    policies = source.get("policies", [])
    before = PolicyTable(policies, [])
    after = PolicyTable([*destination.get("policies", []), *policies], [])
    for kind in ("queue", "exchange"):
        existing = {key_of(item): item for item in destination.get(f"{kind}s", [])}
        for item in source.get(f"{kind}s", []):
            kept = _targets(kind, existing.get(key_of(item), item), after)
            for option, target in _targets(kind, item, before).items():
                if target not in (None, kept[option]):
                    yield kind, key_of(item), option


def _targets(kind: str, item: Item, policies: PolicyTable) -> Item:
    if kind == "queue":
        prefix, policy = "x-", policies.definition_for(item)
        options = ["dead-letter-exchange", "dead-letter-routing-key"]
    else:
        prefix, policy = "", policies.exchange_definition(key_of(item))
        options = ["alternate-exchange"]
    arguments = item.get("arguments") or {}
    return {option: arguments.get(prefix + option, policy.get(option)) for option in options}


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
