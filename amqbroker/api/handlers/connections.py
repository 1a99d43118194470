"""Handlers for connections and channels.

Users without the monitoring or administrator tag see only their own connections and channels.

Source: RabbitMQ's `rabbit_mgmt_wm_connections`, `_connection`, `_channels`, `_channel`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.handlers.topology import channel_details, consumer_details, normalize_row
from amqbroker.api.http import Item, Request, Response, no_content, not_authorised, not_found
from amqbroker.api.listings.columns import select_columns
from amqbroker.api.listings.lists import render_list

CONNECTION_FIELDS: Final = (
    *("name", "vhost", "user", "user_provided_name", "host", "port", "peer_host", "peer_port"),
    *("ssl", "ssl_protocol", "ssl_cipher", "state", "channels", "protocol", "auth_mechanism"),
    *("timeout", "frame_max", "channel_max", "client_properties", "send_pend", "connected_at"),
    *("recv_oct", "recv_cnt", "send_oct", "send_cnt", "recv_oct_details", "send_oct_details"),
    "node",
)
CHANNEL_FIELDS: Final = (
    *("name", "number", "vhost", "user", "state", "transactional", "confirm", "consumer_count"),
    *("messages_unacknowledged", "messages_unconfirmed", "messages_uncommitted"),
    *("acks_uncommitted", "prefetch_count", "global_prefetch_count", "message_stats", "node"),
)
# The close reason for requests without an X-Reason header.
DEFAULT_CLOSE_REASON: Final = "Closed via management plugin"


def _is_visible(request: Request, row: Item) -> bool:
    user = request.user
    return row["user"] == user.name or access.has_tag(user, access.MONITORING)


async def _connection_items(
    api: Api, request: Request, name: str | None = None
) -> Iterator[Item | None]:
    """Iterate over the connections, yielding None for each one that the user may not see."""

    def format_row(row: Item) -> Item | None:
        if not _is_visible(request, row):
            return None
        row["type"] = "network"
        row["user_who_performed_action"] = row["user"]
        if not row["user_provided_name"]:
            del row["user_provided_name"]
        if not row["ssl"]:
            row["ssl_protocol"] = row["ssl_cipher"] = None
        return row

    # Do not filter by the virtual hosts that the user may see, because a connection has no virtual
    # host until its handshake ends.
    vhost = request.path_param("vhost")
    rows = await api.iter_rows(
        "list_connections", columns=list(CONNECTION_FIELDS), vhost=vhost, name=name
    )
    return map(format_row, rows)


async def connections(api: Api, request: Request) -> Response:
    """List all connections, or those of one virtual host or user."""
    user = request.path_param("user")
    found = (
        row if row is not None and (not user or row["user"] == user) else None
        for row in await _connection_items(api, request)
    )
    return Response(await render_list(api.pacer, found, request))


async def _find_connection(api: Api, request: Request) -> Item:
    found = await api.pacer.collect(
        await _connection_items(api, request, request.path_param("name"))
    )
    if not found:
        raise not_found()
    return found[0]


async def connection(api: Api, request: Request) -> Response:
    """Return one connection."""
    return Response(select_columns(await _find_connection(api, request), request))


async def close_connection(api: Api, request: Request) -> Response:
    """Close a connection, sending the X-Reason header's value to the client as the reason."""
    found = await _find_connection(api, request)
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


async def _channel_items(
    api: Api, request: Request, name: str | None = None
) -> Iterator[Item | None]:
    """Iterate over the channels, yielding None for each one that the user may not see."""

    def format_row(row: Item) -> Item | None:
        if not _is_visible(request, row):
            return None
        details = channel_details(str(row["name"]), str(row["node"]), row["user"])
        row["connection_details"] = {
            "name": details["connection_name"],
            "peer_host": details["peer_host"],
            "peer_port": details["peer_port"],
        }
        row["user_who_performed_action"] = row["user"]
        return normalize_row(row)

    vhost = request.path_param("vhost")
    rows = await api.iter_rows(
        "list_channels", columns=list(CHANNEL_FIELDS), vhost=vhost, name=name
    )
    return map(format_row, rows)


async def channels(api: Api, request: Request) -> Response:
    """List all channels, or those of one virtual host."""
    return Response(await render_list(api.pacer, await _channel_items(api, request), request))


async def channel(api: Api, request: Request) -> Response:
    """Return one channel with its consumers."""
    found = await api.pacer.collect(await _channel_items(api, request, request.path_param("name")))
    if not found:
        raise not_found()
    name = found[0]["name"]
    found[0]["consumer_details"] = await api.pacer.collect(
        each if each.get("channel_details", {}).get("name") == name else None
        for each in await consumer_details(api, request)
    )
    found[0]["publishes"] = found[0]["deliveries"] = []
    return Response(select_columns(found[0], request))


async def channels_of_connection(api: Api, request: Request) -> Response:
    """List the channels of one connection."""
    name = (await _find_connection(api, request))["name"]
    found = (
        row if row is not None and row["connection_details"]["name"] == name else None
        for row in await _channel_items(api, request)
    )
    return Response(await render_list(api.pacer, found, request))
