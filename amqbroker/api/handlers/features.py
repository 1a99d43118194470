"""Handlers that tell clients which features the broker has, such as RabbitMQ's feature flags."""

from amqbroker.api.api import Api
from amqbroker.api.http import (
    Request,
    Response,
    no_content,
)
from amqbroker.api.listings.lists import render_list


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
