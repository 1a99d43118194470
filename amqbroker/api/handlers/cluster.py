"""Handlers for the cluster's name and the balance of its leaders."""

from amqbroker.api.api import Api
from amqbroker.api.http import (
    Request,
    Response,
    no_content,
)
from amqbroker.core.definitions.cluster_name import CLUSTER_NAME_PARAMETER, cluster_name


async def get_cluster_name(api: Api, _request: Request) -> Response:
    """Return the cluster name."""
    return Response({"name": cluster_name(api.broker)})


async def put_cluster_name(api: Api, request: Request) -> Response:
    """Set the cluster name."""
    fields = request.document()
    fields.require("name")
    await api.run("set_global_parameter", name=CLUSTER_NAME_PARAMETER, value=fields.text("name"))
    return no_content()


async def rebalance(api: Api, _request: Request) -> Response:
    """Spread the leaders of replicated queues over the nodes. Do nothing on a single broker."""
    if (await api.run("cluster_status"))["members"]:
        await api.run("rebalance")
    return no_content()
