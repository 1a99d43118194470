"""The health probes, which every HTTP listener serves without a login.

Those under /api are RabbitMQ 4's, from its `rabbit_mgmt_wm_health_check_*`.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.handlers import health
from amqbroker.api.http import Response
from amqbroker.commands.handlers.health import STARTING

type Probe = Callable[[Api], Awaitable[Response]]

_is_ready: Final = partial(health.probe, name=health.READINESS_PROBE)


async def _has_started(api: Api) -> Response:
    if not api.runner.node.is_serving:
        raise health.health_check_error(STARTING)
    return Response(health.HEALTHY_BODY)


async def _is_below_connection_limit(api: Api) -> Response:
    if 0 < api.broker.config.limits.connections_max <= api.broker.open_connections:
        raise health.health_check_error("node connection limit is reached")
    return Response(health.HEALTHY_BODY)


async def _can_serve_clients(api: Api) -> Response:
    await _is_ready(api)
    if not (api.broker.config.listeners or api.broker.config.tls_listeners):
        raise health.health_check_error("no active listeners for AMQP/AMQPS")
    return await _is_below_connection_limit(api)


PROBES: Final[dict[str, Probe]] = {
    "/health/live": partial(health.probe, name=health.LIVENESS_PROBE),
    "/health/ready": _is_ready,
    "/api/health/checks/is-in-service": _is_ready,
    "/api/health/checks/below-node-connection-limit": _is_below_connection_limit,
    "/api/health/checks/ready-to-serve-clients": _can_serve_clients,
    "/api/health/checks/reached-target-cluster-size": _has_started,
    "/api/health/checks/metadata-store/initialized": _has_started,
    "/api/health/checks/metadata-store/initialized/with-data": _has_started,
}
