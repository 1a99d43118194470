"""Handlers for the overview, nodes, health checks and definitions.

Sources: RabbitMQ's `rabbit_mgmt_wm_overview`, `_nodes`, `_health_check_*` and `_definitions`, and
the management plugin's API reference.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from amqbroker import __version__
from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.forms import extract_file
from amqbroker.api.http import (
    ApiError,
    Item,
    Raw,
    Request,
    Response,
    bad_request,
    encode_json,
    no_content,
    not_authorised,
    not_found,
)
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.listings.lists import render_list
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
from amqbroker.auth.sasl import MECHANISMS
from amqbroker.core.definitions.cluster_name import CLUSTER_NAME_PARAMETER, cluster_name
from amqbroker.core.names import queue_resource
from amqbroker.exchanges.registry import PUBLIC_TYPES
from amqbroker.management.listings.statistics import CHANNEL_COUNTERS
from amqbroker.management.plugins import PLUGINS
from amqbroker.queue_options import CLASSIC, QUORUM_TYPES
from amqbroker.runtime.traffic import CHURN_COUNTERS, SAMPLE_INTERVAL_S
from amqbroker.server.tls.expiry import format_time

PER_NODE_COUNTS: Final = ("connections", "channels", "consumers")
# Counts that are the same on all nodes and must not be summed.
CLUSTER_WIDE_COUNTS: Final = ("exchanges", "queues")
EXCHANGE_TYPE_ITEMS: Final = [
    {"name": name, "description": f"AMQP {name} exchange", "enabled": True} for name in PUBLIC_TYPES
]
# RabbitMQ's limit on Erlang processes. Monitoring tools compare `proc_used` against it.
PROCESSES_MAX: Final = 1_048_576
HEALTHY_BODY: Final[Item] = {"status": "ok"}
LIVENESS_PROBE: Final = "live"
READINESS_PROBE: Final = "ready"
# Lowercase aliases for the protocol names of listeners.
PROTOCOL_ALIASES: Final = {
    **dict.fromkeys(("amqp091", "amqp0.9.1", "amqp0-9-1", "amqp0_9_1"), "amqp"),
    **dict.fromkeys(("amqp10", "amqp1.0", "amqp1-0", "amqp1_0"), "amqp"),
    "amqps": "amqp/ssl",
    **dict.fromkeys(("http1", "http1.1", "http_api", "management", "management_ui", "ui"), "http"),
    **dict.fromkeys(("cli", "distribution"), "clustering"),
}
DAYS_PER_UNIT: Final = {"days": 1, "weeks": 7, "months": 30, "years": 365}
# The queue used by the aliveness test.
# nginx accepts only 4 KiB of response headers by default.
WARNINGS_BYTES_MAX: Final = 3000
ALIVENESS_QUEUE: Final = "aliveness-test"


async def _stats_by_node(
    api: Api, samples: int = 0, vhosts: Sequence[str] = (), minutes: int = 0
) -> dict[str, Item]:
    """Return the statistics of each reachable node, by node name."""
    rows = await api.rows("list_nodes", samples=samples, vhosts=list(vhosts), minutes=minutes)
    return {str(row["name"]): dict(row["facts"]) for row in rows}


def _sum_over_nodes(nodes: dict[str, Item], name: str) -> int:
    return sum(facts[name] for facts in nodes.values())


def _listeners(nodes: dict[str, Item]) -> list[Item]:
    return [
        {
            "node": name,
            "protocol": each["protocol"],
            "ip_address": each["host"],
            "port": each["port"],
            "socket_opts": {},
        }
        for name, facts in nodes.items()
        for each in facts["listeners"]
    ]


def _http_contexts(listeners: list[Item]) -> list[Item]:
    """Return the HTTP listeners in the format of RabbitMQ's `contexts` field."""
    return [
        {
            "node": each["node"],
            "description": "HTTP API" if each["protocol"] != "http/prometheus" else "Metrics",
            "path": "/",
            "ip": each["ip_address"],
            "port": str(each["port"]),
        }
        for each in listeners
        if each["protocol"].startswith("http")
    ]


def _with_rates(counts: Item, series: Item) -> Item:
    """Return `counts` with an added `<name>_details` entry that gives each count's current rate."""
    found: Item = {}
    for name, count in counts.items():
        now, before = series[name][:2]
        found[name] = count
        found[f"{name}_details"] = {"rate": (now - before) / SAMPLE_INTERVAL_S}
    return found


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
    nodes = await _stats_by_node(api, requested_intervals(request), own, minutes)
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
        found["listeners"] = _listeners(nodes)
        found["contexts"] = _http_contexts(found["listeners"])
        found["zookeeper"] = nodes[api.broker.name]["zookeeper"]
        found["churn_rates"] = _with_rates(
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


async def get_cluster_name(api: Api, _request: Request) -> Response:
    """Return the cluster name."""
    return Response({"name": cluster_name(api.broker)})


async def put_cluster_name(api: Api, request: Request) -> Response:
    """Set the cluster name."""
    fields = request.document()
    fields.require("name")
    await api.run("set_global_parameter", name=CLUSTER_NAME_PARAMETER, value=fields.text("name"))
    return no_content()


def _format_node(name: str, facts: Item) -> Item:
    return {
        "name": name,
        "type": "disc",
        "running": True,
        "being_drained": facts["under_maintenance"],
        "os_pid": facts["os_pid"],
        "uptime": int(facts["uptime_s"] * 1000),
        "processors": facts["processors"],
        "ledger": facts["ledger"],
        "mem_used": facts["memory_bytes"],
        "mem_limit": facts["memory_limit_bytes"],
        "mem_alarm": facts["memory_alarm"],
        "mem_calculation_strategy": "rss",
        "disk_free": facts["disk_free_bytes"],
        "disk_free_limit": facts["disk_free_limit_bytes"],
        "disk_free_alarm": facts["disk_alarm"],
        "fd_used": facts["files_open"],
        "fd_total": facts["files_max"],
        "sockets_used": facts["connections"],
        "sockets_total": facts["files_max"],
        "proc_used": 1,
        "proc_total": PROCESSES_MAX,
        "run_queue": 0,
        "net_ticktime": 60,
        "rates_mode": "basic",
        "db_dir": facts["data_dir"],
        "partitions": [],
        "cluster_links": [],
        "log_files": ["<stderr>"],
        "config_files": [],
        "enabled_plugins": list(PLUGINS),
        "exchange_types": EXCHANGE_TYPE_ITEMS,
        "auth_mechanisms": [
            {"name": name, "description": f"SASL {name}", "enabled": True} for name in MECHANISMS
        ],
        "contexts": [
            {key: each[key] for key in each if key != "node"}
            for each in _http_contexts(_listeners({name: facts}))
        ],
        "applications": [
            {"name": "amqbroker", "description": "AMQP 0-9-1 broker", "version": facts["version"]}
        ],
        **_with_rates(facts["churn"], facts["series"]),
    }


async def _member_names(api: Api) -> list[str]:
    return [member["name"] for member in (await api.run("cluster_status"))["members"]]


async def _all_nodes(api: Api) -> list[Item]:
    found = [_format_node(name, facts) for name, facts in (await _stats_by_node(api)).items()]
    names = {each["name"] for each in found}
    found += [
        {"name": name, "type": "disc", "running": False}
        for name in await _member_names(api)
        if name not in names
    ]
    return sorted(found, key=lambda each: str(each["name"]))


async def nodes(api: Api, request: Request) -> Response:
    """List all nodes of the cluster, including those that are down."""
    return Response(await render_list(api.pacer, await _all_nodes(api), request))


async def node(api: Api, request: Request) -> Response:
    """Return one node."""
    for each in await _all_nodes(api):
        if each["name"] == request.path_param("name"):
            return Response(select_columns(each, request))
    raise not_found()


async def node_memory(api: Api, request: Request) -> Response:
    """Return a breakdown of a node's memory use."""
    facts = (await _stats_by_node(api)).get(request.path_param("name"))
    if facts is None:
        raise not_found()
    total = {"rss": facts["memory_bytes"], "allocated": facts["memory_bytes"]}
    parts = dict(facts["memory_parts"])
    return Response({"memory": {**parts, "strategy": "rss", "total": total}})


async def extensions(_api: Api, _request: Request) -> Response:
    """List the UI extensions that RabbitMQ plugins would add. There are none."""
    return Response([])


async def feature_flags(api: Api, request: Request) -> Response:
    """List the RabbitMQ feature flags for the features that this broker implements."""
    columns = ["name", "state", "stability", "provided_by", "desc", "doc_url"]
    return Response(
        await render_list(api.pacer, await api.rows("list_feature_flags", columns=columns), request)
    )


async def enable_feature_flag(api: Api, request: Request) -> Response:
    """Check that the feature flag exists. All flags are always enabled."""
    await api.run("enable_feature_flag", name=request.path_param("name"))
    return no_content()


async def deprecated_features(_api: Api, _request: Request) -> Response:
    """List the deprecated features. There are none."""
    return Response([])


async def auth(api: Api, _request: Request) -> Response:
    """Report whether the web UI offers single sign-on."""
    return Response({"oauth_enabled": bool(api.broker.config.auth.oauth.client_id)})


# Health checks. Each responds with 503 if it fails.


def health_check_error(reason: str, **more: object) -> ApiError:
    """Return the 503 error for a failed health check."""
    error = ApiError(503, "failed", reason)
    error.document = {"status": "failed", "reason": reason, **more}
    return error


def _alarms(nodes: dict[str, Item]) -> list[Item]:
    return [
        {"node": name, "resource": resource}
        for name, facts in nodes.items()
        for resource in ("memory", "disk")
        if facts[f"{resource}_alarm"]
    ]


def _check_faults(nodes: dict[str, Item]) -> None:
    """Raise 503 if one of these nodes needs a restart."""
    for name, facts in nodes.items():
        if facts["fault"]:
            raise health_check_error(f"node {name}: {facts['fault']}")


async def probe(api: Api, name: str) -> Response:
    """Respond to the unauthenticated `live` or `ready` probe."""
    health = await api.run("health")
    if not health[name]:
        raise health_check_error(health["reason"])
    return Response(HEALTHY_BODY)


async def alarms(api: Api, _request: Request) -> Response:
    """Check that no node has an alarm or needs a restart."""
    nodes = await _stats_by_node(api)
    _check_faults(nodes)
    found = _alarms(nodes)
    if found:
        raise health_check_error("There are alarms in effect in the cluster", alarms=found)
    return Response(HEALTHY_BODY)


async def local_alarms(api: Api, _request: Request) -> Response:
    """Check that this node is live and has no alarm."""
    await probe(api, LIVENESS_PROBE)
    (row,) = await api.iter_local_rows("list_nodes")
    return _check_node_alarms(row["name"], row["facts"])


async def check_node(api: Api, request: Request) -> Response:
    """Check that a node is running and has no alarm. An unknown name selects this node."""
    name = request.path_param("name")
    if name == api.broker.name or name not in await _member_names(api):
        return await local_alarms(api, request)
    facts = (await _stats_by_node(api)).get(name)
    if facts is None:
        raise health_check_error(f"node {name} does not respond")
    _check_faults({name: facts})
    return _check_node_alarms(name, facts)


def _check_node_alarms(name: str, facts: Item) -> Response:
    if found := _alarms({name: facts}):
        raise health_check_error("There are alarms in effect on the node", alarms=found)
    return Response(HEALTHY_BODY)


async def check_virtual_hosts_running(api: Api, _request: Request) -> Response:
    """Check that this node is live, which implies that all its virtual hosts are running."""
    return await probe(api, LIVENESS_PROBE)


async def check_quorum_critical(api: Api, request: Request) -> Response:
    """Check that no quorum queue or stream would lose its quorum if this node stopped."""
    reason = "There are quorum queues that would lose their quorum if the target node is shut down"
    return await _check_no_critical_queues(api, request, QUORUM_TYPES, reason)


async def check_mirror_sync_critical(api: Api, request: Request) -> Response:
    """Check that no classic mirrored queue has its only in-sync replica on this node."""
    reason = "There are classic mirrored queues without online synchronised mirrors"
    return await _check_no_critical_queues(api, request, (CLASSIC,), reason)


async def _check_no_critical_queues(
    api: Api, request: Request, types: tuple[str, ...], reason: str
) -> Response:
    status = await api.run("cluster_status")
    if len(status["members"]) < 2:
        return Response({"status": "ok", "reason": "single node cluster"})
    found = [
        each for each in (await api.run("endangered_queues"))["queues"] if each["type"] in types
    ]
    if found:
        # Every endangered queue fails the check, but the response lists only the queues that the
        # user may see.
        queues = [
            {
                "readable_name": queue_resource(each["name"], each["vhost"]),
                "name": each["name"],
                "virtual_host": each["vhost"],
                "type": each["type"],
            }
            for each in found
            if access.may_see(request.user, each["vhost"])
        ]
        raise health_check_error(reason, queues=queues)
    return Response(HEALTHY_BODY)


async def port_listener(api: Api, request: Request) -> Response:
    """Check that this node listens on the given port."""
    text = request.path_param("port")
    if not (text.isascii() and text.isdigit()):
        raise bad_request(f"Invalid port: {text}")
    ports = [each["port"] for each in _own_listeners(api, await _stats_by_node(api))]
    if int(text[:6]) not in ports:
        raise health_check_error("No active listener", missing=int(text[:6]), ports=ports)
    return Response({"status": "ok", "port": int(text)})


async def protocol_listener(api: Api, request: Request) -> Response:
    """Check that this node has a listener for the given protocol."""
    # RabbitMQ 4 accepts a list.
    requested = request.path_param("protocol").lower().split(",")
    protocols = [PROTOCOL_ALIASES.get(each, each) for each in requested]
    known = [each["protocol"] for each in _own_listeners(api, await _stats_by_node(api))]
    if missing := [each for each in protocols if each not in known]:
        raise health_check_error("No active listener", missing=",".join(missing), protocols=known)
    return Response({"status": "ok", "protocol": ",".join(protocols)})


def _own_listeners(api: Api, nodes: dict[str, Item]) -> list[Item]:
    return _listeners({api.broker.name: nodes[api.broker.name]})


async def certificate_expiration(api: Api, request: Request) -> Response:
    """Check that this node's certificates do not expire within the given period."""
    text, unit = request.path_param("within"), request.path_param("unit")
    if not (text.isascii() and text.isdigit() and len(text) < 5) or unit not in DAYS_PER_UNIT:
        raise bad_request(
            f"the period must be a number and one of {', '.join(DAYS_PER_UNIT)}, not {text}/{unit}"
        )
    end = time.time() + int(text) * DAYS_PER_UNIT[unit] * 86_400
    config = api.broker.config
    files = {
        "tls.certificate": config.tls.certificate,
        "management.tls.certificate": config.https().certificate,
        "cluster.tls.certificate": config.cluster.tls.certificate,
        "control.tls.certificate": config.control.tls.certificate,
    }
    periods = api.broker.alarms.certificate_periods
    expiries = {file: periods[setting][1] for setting, file in files.items() if setting in periods}
    expired = [
        {"node": api.broker.name, "certfile": file, "certfile_expires_on": format_time(until)}
        for file, until in expiries.items()
        if until < end
    ]
    if expired:
        raise health_check_error("Certificates expiring", expired=expired)
    return Response(HEALTHY_BODY)


async def aliveness(api: Api, request: Request) -> Response:
    """Declare a test queue, publish a message to it and fetch the message."""
    await probe(api, LIVENESS_PROBE)
    vhost = request.path_param("vhost")
    user = request.user.qualified_name()
    await api.run("declare_queue", vhost=vhost, name=ALIVENESS_QUEUE, durable=False, user=user)
    body = {"exchange": "", "routing_key": ALIVENESS_QUEUE, "body_base64": "dGVzdF9tZXNzYWdl"}
    await api.run("publish", vhost=vhost, **body)
    if not await api.rows("get", vhost=vhost, name=ALIVENESS_QUEUE, ack=True):
        raise health_check_error("the message did not arrive")
    return Response(HEALTHY_BODY)


# Definitions.


async def definitions(api: Api, request: Request) -> Response:
    """Export all definitions, or those of one virtual host."""
    rows = await api.iter_rows("export_definitions", vhost=request.path_param("vhost"))
    document: Item = next(rows)["item"]
    # The items are encoded at once, because freeing all their dicts together would be slow.
    await api.pacer.collect(
        document[row["section"]].append(Raw(encode_json(row["item"]))) for row in rows
    )
    name = request.query.get("download", "")
    headers = {"Content-Disposition": "attachment; filename=definitions.json"} if name else None
    return Response(document, headers=headers)


async def import_definitions(api: Api, request: Request) -> Response:
    """Import definitions from a JSON body or an uploaded file.

    The header `X-Import-Warnings` is a JSON list of what was skipped or will behave differently.
    """
    vhost = request.path_param("vhost")
    if not access.has_tag(request.user):
        raise not_authorised("Not administrator user")
    kind = request.headers.get("content-type", "")
    if kind.startswith("multipart/form-data"):
        request.body = extract_file(request.body, kind)
    fields = await request.large_document()
    result = await api.run("import_definitions", definitions=fields.data, vhost=vhost)
    response = no_content()
    if warnings := result["notes"] + result["losses"]:
        response.headers["X-Import-Warnings"] = _warnings_header(warnings)
    return response


def _warnings_header(warnings: list[str]) -> str:
    sizes = accumulate(len(json.dumps(line)) for line in warnings)
    shown = warnings[: sum(size <= WARNINGS_BYTES_MAX for size in sizes)]
    if rest := len(warnings) - len(shown):
        shown.append(f"{rest} more: see the log, or use `amqbroker ctl import_definitions`")
    return json.dumps(shown)


async def rebalance(api: Api, _request: Request) -> Response:
    """Spread the leaders of replicated queues over the nodes. Do nothing on a standalone broker."""
    if (await api.run("cluster_status"))["members"]:
        await api.run("rebalance")
    return no_content()
