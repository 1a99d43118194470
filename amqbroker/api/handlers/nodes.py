"""Handlers for the nodes, and the statistics that the overview and the health checks also use.

Sources: RabbitMQ's `rabbit_mgmt_wm_nodes`, and the management plugin's API reference.
"""

from collections.abc import Sequence
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.http import (
    Item,
    Request,
    Response,
    not_found,
)
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.listings.lists import render_list
from amqbroker.auth.sasl import MECHANISMS
from amqbroker.exchanges.registry import PUBLIC_TYPES
from amqbroker.management.plugins import PLUGINS
from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S

EXCHANGE_TYPE_ITEMS: Final = [
    {"name": name, "description": f"AMQP {name} exchange", "enabled": True} for name in PUBLIC_TYPES
]
# RabbitMQ's limit on Erlang processes. Monitoring tools compare `proc_used` against it.
PROCESSES_MAX: Final = 1_048_576
# Maps RabbitMQ's memory categories, all of which rabbitmqadmin 2 requires, to ours.
RABBITMQ_MEMORY: Final = {
    "connection_other": "connections buffers",
    "connection_channels": "channels consumers unacked",
    "queue_procs": "queues deduplication_ids",
    "metadata_store": "bindings routes",
    "binary": "messages",
    "code": "base",
    "allocated_unused": "unused",
} | dict.fromkeys(
    # One string, because the formatter would give each name of a list its own line.
    """connection_readers connection_writers quorum_queue_procs stream_queue_procs
    stream_queue_replica_reader_procs stream_queue_coordinator_procs plugins other_proc metrics
    mgmt_db mnesia quorum_ets metadata_store_ets other_ets msg_index atom other_system
    reserved_unallocated""".split(),  # noqa: SIM905
    "",
)


async def stats_by_node(
    api: Api, samples: int = 0, vhosts: Sequence[str] = (), minutes: int = 0
) -> dict[str, Item]:
    """Return the statistics of each reachable node by node name, with those of these vhosts."""
    names = list(vhosts)
    rows = await api.rows(
        "list_nodes", samples=samples, vhosts=names, minutes=minutes, only_vhosts=names
    )
    return {str(row["name"]): dict(row["facts"]) for row in rows}


async def states_by_node(api: Api, *, is_local: bool = False) -> dict[str, Item]:
    """Return the alarms, fault and listeners of each reachable node, or only of this one."""
    run = api.iter_local_rows if is_local else api.iter_rows
    return {
        row["name"]: row["facts"] for row in await run("list_nodes", only_vhosts=[], brief=True)
    }


def listeners_of(nodes: dict[str, Item]) -> list[Item]:
    """Return the listeners in the statistics of these nodes, in RabbitMQ's format."""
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


def http_contexts(listeners: list[Item]) -> list[Item]:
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


def with_rates(counts: Item, series: Item) -> Item:
    """Return `counts` with an added `<name>_details` entry that gives each count's current rate."""
    found: Item = {}
    for name, count in counts.items():
        now, before = series[name][:2]
        found[name] = count
        found[f"{name}_details"] = {"rate": (now - before) / SAMPLE_INTERVAL_S}
    return found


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
            for each in http_contexts(listeners_of({name: facts}))
        ],
        "applications": [
            {"name": "amqbroker", "description": "AMQP 0-9-1 broker", "version": facts["version"]}
        ],
        **with_rates(facts["churn"], facts["series"]),
    }


async def member_names(api: Api) -> list[str]:
    """Return the names of the cluster's nodes, including those that are down."""
    return [member["name"] for member in (await api.run("cluster_status"))["members"]]


async def _all_nodes(api: Api) -> list[Item]:
    found = [_format_node(name, facts) for name, facts in (await stats_by_node(api)).items()]
    names = {each["name"] for each in found}
    found += [
        {"name": name, "type": "disc", "running": False}
        for name in await member_names(api)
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


async def _named_node_stats(api: Api, request: Request) -> Item:
    facts = (await stats_by_node(api)).get(request.path_param("name"))
    if facts is None:
        raise not_found()
    return facts


async def node_memory(api: Api, request: Request) -> Response:
    """Return a breakdown of a node's memory use."""
    facts = await _named_node_stats(api, request)
    total = dict.fromkeys(("rss", "allocated", "erlang"), facts["memory_bytes"])
    parts = dict(facts["memory_parts"])
    parts |= {key: sum(parts[x] for x in ours.split()) for key, ours in RABBITMQ_MEMORY.items()}
    return Response({"memory": {**parts, "strategy": "rss", "total": total}})


async def login_attempts(api: Api, request: Request) -> Response:
    """Count the logins on a node since its start, by protocol."""
    logins = (await _named_node_stats(api, request))["logins"]
    return Response(
        [
            {
                "protocol": protocol,
                "auth_attempts": succeeded + failed,
                "auth_attempts_succeeded": succeeded,
                "auth_attempts_failed": failed,
            }
            for protocol, (succeeded, failed) in logins.items()
        ]
    )
