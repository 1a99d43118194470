"""Handlers for the health checks. Each responds with 503 if it fails.

Source: RabbitMQ's `rabbit_mgmt_wm_health_check_*`.
"""

import time
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.handlers.nodes import listeners_of, member_names, states_by_node
from amqbroker.api.http import (
    ApiError,
    Item,
    Request,
    Response,
    bad_request,
)
from amqbroker.core.names import queue_resource
from amqbroker.queue_options import CLASSIC, QUORUM_TYPES
from amqbroker.server.tls.expiry import format_time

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
ALIVENESS_QUEUE: Final = "aliveness-test"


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
    nodes = await states_by_node(api)
    _check_faults(nodes)
    found = _alarms(nodes)
    if found:
        raise health_check_error("There are alarms in effect in the cluster", alarms=found)
    return Response(HEALTHY_BODY)


async def local_alarms(api: Api, _request: Request) -> Response:
    """Check that this node is live and has no alarm."""
    await probe(api, LIVENESS_PROBE)
    ((name, facts),) = (await states_by_node(api, is_local=True)).items()
    return _check_node_alarms(name, facts)


async def check_node(api: Api, request: Request) -> Response:
    """Check that a node is running and has no alarm. An unknown name selects this node."""
    name = request.path_param("name")
    if name == api.broker.name or name not in await member_names(api):
        return await local_alarms(api, request)
    facts = (await states_by_node(api)).get(name)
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
    ports = [each["port"] for each in listeners_of(await states_by_node(api, is_local=True))]
    if int(text[:6]) not in ports:
        raise health_check_error("No active listener", missing=int(text[:6]), ports=ports)
    return Response({"status": "ok", "port": int(text)})


async def protocol_listener(api: Api, request: Request) -> Response:
    """Check that this node has a listener for the given protocol."""
    # RabbitMQ 4 accepts a list.
    requested = request.path_param("protocol").lower().split(",")
    protocols = [PROTOCOL_ALIASES.get(each, each) for each in requested]
    known = [each["protocol"] for each in listeners_of(await states_by_node(api, is_local=True))]
    if missing := [each for each in protocols if each not in known]:
        raise health_check_error("No active listener", missing=",".join(missing), protocols=known)
    return Response({"status": "ok", "protocol": ",".join(protocols)})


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
