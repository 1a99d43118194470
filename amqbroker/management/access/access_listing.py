"""Listings of users, permissions, policies and parameters, with rabbitmqctl's column names."""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management import feature_flags, parameters, policies
from amqbroker.management.access import users, vhosts
from amqbroker.management.columns import Column
from amqbroker.management.listings.listing import ListingSpec, Lookup
from amqbroker.management.values import to_json
from amqbroker.releases import PROTECTION_FIELD

type Item = dict[str, object]


def _make_listing(
    name: str,
    columns: tuple[str, ...],
    items: Callable[[Broker, list[VirtualHost]], Iterator[Item]],
    defaults: tuple[str, ...] = (),
    find_by_name: Lookup[Item] | None = None,
    name_column: str = "name",
) -> ListingSpec[Item]:
    return ListingSpec(
        name,
        defaults or columns,
        [Column(each, _column_getter(each)) for each in columns],
        items,
        None if find_by_name is None else {name_column: find_by_name},
        name_column=name_column,
    )


def _column_getter(column: str) -> Callable[[Item], object]:
    return lambda item: to_json(item[column])


def _per_vhost(
    list_items: Callable[[Broker, str], Iterable[Item]],
) -> Callable[..., Iterator[Item]]:
    """Extend a per-vhost listing function to several virtual hosts, adding a `vhost` column."""

    def items(broker: Broker, found: list[VirtualHost]) -> Iterator[Item]:
        for vhost in found:
            # It may have been deleted since the listing began.
            for item in list_items(broker, vhost.name) if vhost.name in broker.vhosts else ():
                yield {**item, "vhost": vhost.name}

    return items


def _node_wide(list_items: Callable[[Broker], list[Item]]) -> Callable[..., Iterator[Item]]:
    return lambda broker, _vhosts: iter(list_items(broker))


def _user_named(broker: Broker, _found: list[VirtualHost], name: str) -> Iterator[Item]:
    if (user := broker.users.get(name)) is not None:
        yield users.user_row(user)


def _vhosts(_broker: Broker, found: list[VirtualHost]) -> Iterator[Item]:
    return map(vhosts.vhost_row, sorted(found, key=attrgetter("name")))


def _global_parameter_named(broker: Broker, _found: list[VirtualHost], name: str) -> Iterator[Item]:
    return iter(parameters.list_global_parameters(broker, name))


def _vhost_limits(broker: Broker, found: list[VirtualHost]) -> Iterator[Item]:
    names = sorted(vhost.name for vhost in found)
    items = [item for name in names for item in vhosts.list_vhost_limits(broker, name)]
    return (item for item in items if item["limits"])


def _parameters_named(broker: Broker, found: list[VirtualHost], name: str) -> Iterator[Item]:
    for vhost in found:
        yield from parameters.list_parameters(broker, vhost.name, name)


PERMISSION_COLUMNS: Final = ("configure", "write", "read")
POLICY_COLUMNS: Final = ("vhost", "name", "pattern", "apply-to", "definition", "priority")

ACCESS_LISTINGS: Final = (
    _make_listing(
        "users",
        ("user", "tags"),
        _node_wide(users.list_users),
        find_by_name=_user_named,
        name_column="user",
    ),
    _make_listing(
        "vhosts",
        ("name", "description", "tags", "default_queue_type", "tracing", PROTECTION_FIELD),
        _vhosts,
        ("name",),
    ),
    _make_listing(
        "permissions",
        ("user", *PERMISSION_COLUMNS, "vhost"),
        lambda broker, found: users.list_permissions(broker, *[each.name for each in found]),
        ("user", *PERMISSION_COLUMNS),
    ),
    _make_listing(
        "topic_permissions",
        ("user", "exchange", "write", "read", "vhost"),
        lambda broker, found: users.list_topic_permissions(broker, *[each.name for each in found]),
        ("user", "exchange", "write", "read"),
    ),
    _make_listing("vhost_limits", ("vhost", "limits"), _vhost_limits),
    _make_listing("policies", POLICY_COLUMNS, _per_vhost(policies.list_policies)),
    _make_listing("operator_policies", POLICY_COLUMNS, _per_vhost(policies.list_operator_policies)),
    _make_listing(
        "parameters",
        ("component", "name", "value", "vhost"),
        _per_vhost(parameters.list_parameters),
        ("component", "name", "value"),
        _parameters_named,
    ),
    _make_listing(
        "global_parameters",
        ("name", "value"),
        _node_wide(parameters.list_global_parameters),
        find_by_name=_global_parameter_named,
    ),
    _make_listing(
        "feature_flags",
        ("name", "state", "stability", "provided_by", "desc", "doc_url"),
        _node_wide(feature_flags.list_feature_flags),
        ("name", "state"),
    ),
)
