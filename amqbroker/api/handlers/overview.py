"""The handler for the overview, which has the totals of the whole cluster.

Source: RabbitMQ's `rabbit_mgmt_wm_overview`.
"""

import sys
from typing import Final

from amqbroker import __version__
from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.handlers.nodes import (
    EXCHANGE_TYPE_ITEMS,
    http_contexts,
    listeners_of,
    stats_by_node,
    with_rates,
)
from amqbroker.api.http import (
    Item,
    Request,
    Response,
)
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.listings.samples import (
    add_message_totals,
    queue_length_stats,
    requested_intervals,
    requested_minutes,
    stats,
    sum_series,
    sum_series_with_defaults,
    total_deliveries,
    use_minute_samples,
    vhost_totals,
)
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.management.listings.statistics import CHANNEL_COUNTERS
from amqbroker.runtime.traffic import CHURN_COUNTERS

PER_NODE_COUNTS: Final = ("connections", "channels", "consumers")
# Counts that are the same on all nodes and must not be summed.
CLUSTER_WIDE_COUNTS: Final = ("exchanges", "queues")


def _sum_over_nodes(nodes: dict[str, Item], name: str) -> int:
    return sum(facts[name] for facts in nodes.values())


async def _count_visible_rows(api: Api, command: str, request: Request) -> int:
    """Count the rows that a listing command returns for the virtual hosts the user may view."""
    if command == "list_queues":
        return sum(len(api.broker.vhosts[name].queues) for name in api.visible_vhosts(request))
    rows = await api.iter_visible_rows(command, request, columns=["vhost"])
    return len(await api.pacer.collect(True for _ in rows))


async def overview(api: Api, request: Request) -> Response:
    """Return an overview of the broker with cluster-wide totals.

    For a user without the monitoring tag, the totals cover only that user's virtual hosts.
    """
    sees_all = access.has_tag(request.user, access.MONITORING)
    own = (
        []
        if sees_all
        else [name for name in api.broker.vhosts if request.user.may_access_vhost(name)]
    )
    minutes = requested_minutes(request) if sees_all else 0
    nodes = await stats_by_node(api, requested_intervals(request), own, minutes)
    properties = api.broker.config.server_properties
    found: Item = {
        "management_version": properties.version,
        "rates_mode": "basic",
        "rabbitmq_version": properties.version,
        "product_name": "amqbroker",
        "product_version": __version__,
        "python_version": sys.version.partition(" ")[0],
        "cluster_name": cluster_name(api.broker),
        "node": api.broker.name,
        "disable_stats": False,
        "enable_queue_totals": False,
        "statistics_db_event_queue": 0,
        "sample_retention_policies": {"global": [3600], "basic": [600], "detailed": [600]},
        "exchange_types": EXCHANGE_TYPE_ITEMS,
    }
    series = sum_series([facts["series"] for facts in nodes.values()])
    if sees_all:
        found["object_totals"] = {
            **{name: _sum_over_nodes(nodes, name) for name in PER_NODE_COUNTS},
            **{name: nodes[api.broker.name][name] for name in CLUSTER_WIDE_COUNTS},
        }
        found["listeners"] = listeners_of(nodes)
        found["contexts"] = http_contexts(found["listeners"])
        found["zookeeper"] = nodes[api.broker.name]["zookeeper"]
        found["churn_rates"] = with_rates(
            {name: sum(each["churn"][name] for each in nodes.values()) for name in CHURN_COUNTERS},
            series,
        )
    else:
        found["object_totals"] = {
            name: await _count_visible_rows(api, f"list_{name}", request)
            for name in (*PER_NODE_COUNTS, *CLUSTER_WIDE_COUNTS)
        }
        known = [
            facts["vhosts"][name]
            for facts in nodes.values()
            for name in own
            if name in facts["vhosts"]
        ]
        series = sum_series_with_defaults(series, known)
    found["message_stats"] = stats(series, CHANNEL_COUNTERS, request)
    sizes = queue_length_stats(series, request)
    if sees_all:
        for name in ("messages_ready", "messages_unacknowledged"):
            sizes[name] = _sum_over_nodes(nodes, name)
        sizes["messages"] = sizes["messages_ready"] + sizes["messages_unacknowledged"]
    totals = list(nodes.values()) if sees_all else vhost_totals(nodes.values(), own)
    found["queue_totals"] = add_message_totals(sizes, totals)
    if minutes:
        _use_minute_samples(request, nodes, found)
    return Response(select_columns(found, request))


def _use_minute_samples(request: Request, nodes: dict[str, Item], found: Item) -> None:
    """Replace the overview's samples with per-minute samples, for a time range over an hour."""
    series = sum_series([facts["minutes"] for facts in nodes.values()])
    series["deliver_get"] = total_deliveries(series)
    use_minute_samples(request, series, found["message_stats"], "msg_rates")
    use_minute_samples(request, series, found["queue_totals"], "lengths")
