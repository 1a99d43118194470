"""Handlers for connections and channels.

Users without the monitoring or administrator tag see only their own connections and channels.

Source: RabbitMQ's `rabbit_mgmt_wm_connections`, `_connection`, `_channels`, `_channel`.
"""

from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.http import Item, Request, Response, no_content, not_authorised, not_found
from amqbroker.api.listings.columns import select_columns, wants_field
from amqbroker.api.listings.documents import Kind
from amqbroker.api.listings.kinds import CHANNEL, CONNECTION, CONSUMER
from amqbroker.api.listings.object_lists import find_items, render_objects
from amqbroker.management.listings.listing import Where

# The close reason for requests without an X-Reason header.
DEFAULT_CLOSE_REASON: Final = "Closed via management plugin"


def _visible(request: Request, **wanted: str) -> Where:
    """Return the filter for the objects with these values that the user may see."""
    where = {name: [value] for name, value in wanted.items()}
    if not access.has_tag(request.user, access.MONITORING):
        own = request.user.name
        where["user"] = [own] if wanted.get("user", own) == own else []
    return where


async def _list(api: Api, request: Request, kind: Kind, **wanted: str) -> Response:
    # Do not filter by the virtual hosts that the user may see, because a connection has no virtual
    # host until its handshake ends.
    where = _visible(request, **wanted)
    return Response(await render_objects(api, request, kind, where, by_vhost=False))


async def _find(api: Api, request: Request, kind: Kind) -> Item:
    found = await find_items(api, kind, _visible(request, name=request.path_param("name")))
    if not found:
        raise not_found()
    return found[0]


async def connections(api: Api, request: Request) -> Response:
    """List all connections, or those of one virtual host or user."""
    user = request.path_param("user")
    return await _list(api, request, CONNECTION, **({"user": user} if user else {}))


async def connection(api: Api, request: Request) -> Response:
    """Return one connection."""
    return Response(select_columns(await _find(api, request, CONNECTION), request))


async def close_connection(api: Api, request: Request) -> Response:
    """Close a connection, sending the X-Reason header's value to the client as the reason."""
    found = await _find(api, request, CONNECTION)
    if found["user"] != request.user.name and not access.has_tag(request.user):
        raise not_authorised("Not administrator user")
    reason = request.headers.get("x-reason", DEFAULT_CLOSE_REASON)
    await api.run("close_connection", connection=found["name"], reason=reason)
    return no_content()


async def close_connections(api: Api, request: Request) -> Response:
    """Close all connections of a user."""
    user = request.path_param("user")
    if user != request.user.name and not access.has_tag(request.user):
        raise not_authorised("Not administrator user")
    reason = request.headers.get("x-reason", DEFAULT_CLOSE_REASON)
    # A deleted user has no connections, but an external user is never stored.
    if api.broker.users.get(user) is not None or api.broker.authenticators.has_external_backends():
        await api.run("close_all_connections", reason=reason, user=user)
    return no_content()


async def channels(api: Api, request: Request) -> Response:
    """List all channels, or those of one virtual host."""
    return await _list(api, request, CHANNEL)


async def channel(api: Api, request: Request) -> Response:
    """Return one channel with its consumers."""
    found = await _find(api, request, CHANNEL)
    found["consumer_details"] = []
    vhost = found["vhost"]
    is_shown = vhost in api.broker.vhosts and access.may_view_contents(request.user, vhost)
    if is_shown and wants_field(request, "consumer_details"):
        where = {"channel_name": [found["name"]]}
        found["consumer_details"] = await find_items(api, CONSUMER, where, vhost)
    found["publishes"] = found["deliveries"] = []
    return Response(select_columns(found, request))


async def channels_of_connection(api: Api, request: Request) -> Response:
    """List the channels of one connection."""
    name = (await _find(api, request, CONNECTION))["name"]
    return await _list(api, request, CHANNEL, connection_name=name)
