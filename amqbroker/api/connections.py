"""Handlers for connections and channels.

Users without the monitoring or administrator tag see only their own.

Source: RabbitMQ's `rabbit_mgmt_wm_connections`, `_connection`, `_channels`, `_channel`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from amqbroker.api import access
from amqbroker.api.api import Api
from amqbroker.api.columns import with_columns
from amqbroker.api.http import Answer, Item, Request, done, not_authorised, not_found
from amqbroker.api.lists import listed
from amqbroker.api.topology import channel_details, consumer_details, shown

CONNECTION: Final = (
    *("name", "vhost", "user", "user_provided_name", "host", "port", "peer_host", "peer_port"),
    *("ssl", "ssl_protocol", "ssl_cipher", "state", "channels", "protocol", "auth_mechanism"),
    *("timeout", "frame_max", "channel_max", "client_properties", "send_pend", "connected_at"),
    *("recv_oct", "recv_cnt", "send_oct", "send_cnt", "recv_oct_details", "send_oct_details"),
    "node",
)
CHANNEL: Final = (
    *("name", "number", "vhost", "user", "state", "transactional", "confirm", "consumer_count"),
    *("messages_unacknowledged", "messages_unconfirmed", "messages_uncommitted"),
    *("acks_uncommitted", "prefetch_count", "global_prefetch_count", "message_stats", "node"),
)
# The close reason for requests without an X-Reason header.
REASON: Final = "Closed via management plugin"


def _is_visible(request: Request, row: Item) -> bool:
    user = request.user
    return row["user"] == user.name or access.has(user, access.MONITORING)


async def _connections(
    api: Api, request: Request, name: str | None = None
) -> Iterator[Item | None]:
    """Return an iterator of connections, with None in place of those the user may not see."""

    def shown_row(row: Item) -> Item | None:
        if not _is_visible(request, row):
            return None
        row["type"] = "network"
        row["user_who_performed_action"] = row["user"]
        if not row["user_provided_name"]:
            del row["user_provided_name"]
        if not row["ssl"]:
            row["ssl_protocol"] = row["ssl_cipher"] = None
        return row

    # Do not filter by visible virtual hosts: a connection has none until its handshake ends.
    vhost = request.name("vhost")
    rows = await api.made("list_connections", columns=list(CONNECTION), vhost=vhost, name=name)
    return map(shown_row, rows)


async def connections(api: Api, request: Request) -> Answer:
    """List all connections, or those of one virtual host or user."""
    user = request.name("user")
    found = (
        row if row is not None and (not user or row["user"] == user) else None
        for row in await _connections(api, request)
    )
    return Answer(await listed(api.pace, found, request))


async def _find_connection(api: Api, request: Request) -> Item:
    found = await api.pace.all(await _connections(api, request, request.name("name")))
    if not found:
        raise not_found()
    return found[0]


async def connection(api: Api, request: Request) -> Answer:
    """Return one connection."""
    return Answer(with_columns(await _find_connection(api, request), request))


async def close_connection(api: Api, request: Request) -> Answer:
    """Close a connection, sending the X-Reason header's value to the client as the reason."""
    found = await _find_connection(api, request)
    if found["user"] != request.user.name and not access.has(request.user):
        raise not_authorised("Not administrator user")
    reason = request.headers.get("x-reason", REASON)
    await api.run("close_connection", connection=found["name"], reason=reason)
    return done()


async def close_connections(api: Api, request: Request) -> Answer:
    """Close all connections of a user."""
    user = request.name("user")
    if user != request.user.name and not access.has(request.user):
        raise not_authorised("Not administrator user")
    reason = request.headers.get("x-reason", REASON)
    # A deleted user has no connections.
    if api.broker.users.get(user) is not None:
        await api.run("close_all_connections", reason=reason, user=user)
    return done()


async def _channels(api: Api, request: Request, name: str | None = None) -> Iterator[Item | None]:
    """Return an iterator of channels, with None in place of those the user may not see."""

    def shown_row(row: Item) -> Item | None:
        if not _is_visible(request, row):
            return None
        details = channel_details(str(row["name"]), str(row["node"]), row["user"])
        row["connection_details"] = {
            "name": details["connection_name"],
            "peer_host": details["peer_host"],
            "peer_port": details["peer_port"],
        }
        row["user_who_performed_action"] = row["user"]
        return shown(row)

    vhost = request.name("vhost")
    rows = await api.made("list_channels", columns=list(CHANNEL), vhost=vhost, name=name)
    return map(shown_row, rows)


async def channels(api: Api, request: Request) -> Answer:
    """List all channels, or those of one virtual host."""
    return Answer(await listed(api.pace, await _channels(api, request), request))


async def channel(api: Api, request: Request) -> Answer:
    """Return one channel with its consumers."""
    found = await api.pace.all(await _channels(api, request, request.name("name")))
    if not found:
        raise not_found()
    name = found[0]["name"]
    found[0]["consumer_details"] = await api.pace.all(
        each if each.get("channel_details", {}).get("name") == name else None
        for each in await consumer_details(api, request)
    )
    found[0]["publishes"] = found[0]["deliveries"] = []
    return Answer(with_columns(found[0], request))


async def channels_of_connection(api: Api, request: Request) -> Answer:
    """List the channels of one connection."""
    name = (await _find_connection(api, request))["name"]
    found = (
        row if row is not None and row["connection_details"]["name"] == name else None
        for row in await _channels(api, request)
    )
    return Answer(await listed(api.pace, found, request))
