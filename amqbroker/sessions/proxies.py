"""Proxies: clients of other nodes for which this one executes commands (remote_sessions.py).

A proxy is a client whose socket is the link to its node. It has logged in there, has no heartbeat
and counts in no limit here; its bytes are frames without a limit."""

from __future__ import annotations

from typing import Final

from mypy_extensions import i64

from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.sessions.client import UNLIMITED_PAYLOAD, Client
from amqbroker.wire import handshake
from amqbroker.wire import methods as m
from amqbroker.wire.handshake import Introduction

# What may be on the way to a proxy's node and was not taken there.
WINDOW_BYTES: Final = 1024 * 1024


def open_proxy(
    broker: Broker, node: str, client_id: int, name: str, host: str, user_name: str, vhost: str
) -> Client | None:
    """Open the proxy of a client that is connected to `node`. `user_name` is a qualified name.

    Return None if the user or the virtual host is unknown on this node.
    """
    place = broker.vhosts.get(vhost)
    if place is None:
        return None
    user: User | None = broker.authenticators.find_user(user_name)
    if user is None:
        return None
    proxy = Client(broker, client_id, name, host, broker.now)
    proxy.proxy_for = node
    proxy.handshake.state = handshake.RUNNING
    proxy.introduction = Introduction(
        m.ConnectionStartOk({"capabilities": {"consumer_cancel_notify": True}}, "PLAIN", "", "")
    )
    proxy.user = user
    proxy.vhost = place
    proxy.vhost_name = vhost
    proxy.parser.limit_frames(0)
    proxy.payload_size_max = UNLIMITED_PAYLOAD
    proxy.settle_in()
    broker.clients[client_id] = proxy
    return proxy


def take_output(proxy: Client) -> bytes:
    """Take the bytes for the client's node; none while too much is on the way."""
    if proxy.under_way >= WINDOW_BYTES:
        proxy.has_output = False
        return b""
    data = b"".join(proxy.take_output())
    proxy.under_way += len(data)
    return data


def give_room(proxy: Client, size: i64) -> None:
    """Note that the client's node has passed on so many bytes."""
    was_full = proxy.under_way >= WINDOW_BYTES
    proxy.under_way -= size
    if was_full and proxy.under_way < WINDOW_BYTES and proxy.output.size() > 0:
        proxy.mark_output()
