"""Listings of users, permissions, policies and parameters, with rabbitmqctl's column names."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management import feature_flags, parameters, policies, users, vhosts
from amqbroker.management.columns import Column
from amqbroker.management.listing import Kind
from amqbroker.management.values import to_json

Item = dict[str, object]


def _kind(
    name: str,
    columns: tuple[str, ...],
    items: Callable[[Broker, list[VirtualHost]], Iterator[Item]],
    defaults: tuple[str, ...] = (),
) -> Kind[Item]:
    return Kind(
        name, defaults or columns, [Column(column, _getter(column)) for column in columns], items
    )


def _getter(column: str) -> Callable[[Item], object]:
    return lambda item: to_json(item[column])


def _per_vhost(list_items: Callable[[Broker, str], list[Item]]) -> Callable[..., Iterator[Item]]:
    """Extend a per-vhost listing function to several virtual hosts, adding a `vhost` column."""

    def items(broker: Broker, found: list[VirtualHost]) -> Iterator[Item]:
        for vhost in found:
            for item in list_items(broker, vhost.name):
                yield {**item, "vhost": vhost.name}

    return items


def _node_wide(list_items: Callable[[Broker], list[Item]]) -> Callable[..., Iterator[Item]]:
    return lambda broker, _vhosts: iter(list_items(broker))


def _vhost_limits(broker: Broker, found: list[VirtualHost]) -> Iterator[Item]:
    names = [vhost.name for vhost in found]
    return (item for item in vhosts.list_vhost_limits(broker) if item["vhost"] in names)


PERMISSIONS: Final = ("configure", "write", "read")
POLICY: Final = ("vhost", "name", "pattern", "apply-to", "definition", "priority")

ACCESS_KINDS: Final = (
    _kind("users", ("user", "tags"), _node_wide(users.list_users)),
    _kind(
        "vhosts",
        ("name", "description", "tags", "default_queue_type", "tracing"),
        _node_wide(vhosts.list_vhosts),
        ("name",),
    ),
    _kind(
        "permissions",
        ("user", *PERMISSIONS, "vhost"),
        _per_vhost(users.list_permissions),
        ("user", *PERMISSIONS),
    ),
    _kind(
        "topic_permissions",
        ("user", "exchange", "write", "read", "vhost"),
        _per_vhost(users.list_topic_permissions),
        ("user", "exchange", "write", "read"),
    ),
    _kind("vhost_limits", ("vhost", "limits"), _vhost_limits),
    _kind("policies", POLICY, _per_vhost(policies.list_policies)),
    _kind("operator_policies", POLICY, _per_vhost(policies.list_operator_policies)),
    _kind(
        "parameters",
        ("component", "name", "value", "vhost"),
        _per_vhost(parameters.list_parameters),
        ("component", "name", "value"),
    ),
    _kind("global_parameters", ("name", "value"), _node_wide(parameters.list_global_parameters)),
    _kind(
        "feature_flags",
        ("name", "state", "stability", "provided_by", "desc", "doc_url"),
        _node_wide(feature_flags.list_feature_flags),
        ("name", "state"),
    ),
)
