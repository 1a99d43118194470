"""Proxies, which execute commands for clients connected to other nodes (remote_sessions.py).

A proxy is a `Client` whose transport is the peer connection to the client's node. The client logged
in on that node, so the proxy has no handshake, heartbeats or frame size limit, and does not count
towards connection limits.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.core.resources.output_budget import OutputShare
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.connection_methods import UNLIMITED_PAYLOAD
from amqbroker.sessions.deadlines import (
    stop_timers,
)
from amqbroker.wire import handshake
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method, is_urgent
from amqbroker.wire.handshake import ClientHello
from amqbroker.wire.outbox import Piece

if TYPE_CHECKING:
    from pamqp.common import FieldTable

# The flow control window: a proxy stops sending once this many bytes await credit from the client's
# node.
WINDOW_BYTES: Final = 1024 * 1024


def open_proxy(
    broker: Broker,
    node: str,
    client_id: int,
    name: str,
    host: str,
    user_name: str,
    vhost: str,
    properties: dict[str, str] | None = None,
) -> Client | None:
    """Open a proxy for a client that is connected to `node`.

    `user_name` is in the format of `User.qualified_name`. Return None if the user or the virtual
    host is unknown on this node. `properties` are the client properties that its node has sent.
    """
    virtual_host = broker.vhosts.get(vhost)
    if virtual_host is None:
        return None
    user: User | None = broker.authenticators.find_user(user_name)
    if user is None:
        return None
    proxy = Client(broker, client_id, name, host, broker.now)
    proxy.proxy_for = node
    proxy.output_share = OutputShare(broker.output_budgets.of_peer(node))
    proxy.handshake.state = handshake.RUNNING
    table: FieldTable = {"capabilities": {"consumer_cancel_notify": True}}
    for key, value in (properties or {}).items():
        table[key] = value
    proxy.hello = ClientHello(m.ConnectionStartOk(table, "PLAIN", "", ""))
    proxy.user = user
    proxy.vhost = virtual_host
    proxy.vhost_name = vhost
    proxy.parser.limit_frames(0)
    proxy.payload_size_max = UNLIMITED_PAYLOAD
    # A proxy needs no handshake: its client is already logged in.
    stop_timers(proxy)
    proxy.registry.add_client(proxy)
    return proxy


def run_urgent_commands(proxy: Client) -> bool:
    """Execute urgent commands that the turn's budget did not cover. Return whether there were any.

    Settlements have no reply, so the client's node regards them as applied once their packet has
    been processed. A later publish, a handover or the end of the session must not overtake them.
    The commands before them run first, unless those wait for a job such as a large deletion.
    """
    pending = proxy.pending_commands
    if not any(is_urgent(each) for each in pending.commands):
        return False
    _run_pending_commands(proxy)
    urgent = [each for each in pending.commands if is_urgent(each)]
    pending.commands = [each for each in pending.commands if not is_urgent(each)]
    proxy.run(urgent, ignores_budget=True)
    return True


def prepare_claim(proxy: Client, number: int) -> None:
    """Execute the commands that precede a claim, which would be lost without its channel.

    If they wait for a job, the channel is opened ahead of them.
    """
    _run_pending_commands(proxy)
    commands = proxy.pending_commands.commands
    for index, each in enumerate(commands if number not in proxy.channels else []):
        if (
            isinstance(each, Method)
            and each.channel == number
            and isinstance(each.frame, m.ChannelOpen)
        ):
            proxy.run([commands.pop(index)], ignores_budget=True)
            return


def _run_pending_commands(proxy: Client) -> None:
    pending = proxy.pending_commands
    commands, pending.commands = pending.commands, []
    proxy.run(commands, ignores_budget=True)


def has_deferred_barrier(channel: Channel) -> bool:
    """Return whether the channel has deferred a basic.qos, which may be a rejoin barrier."""
    return any(
        isinstance(each, Method) and isinstance(each.frame, m.BasicQos)
        for each in channel.deferred_commands
    )


def take_output(proxy: Client) -> list[Piece]:
    """Drain and return the proxy's output, or nothing if the flow control window is full."""
    if proxy.bytes_in_flight >= WINDOW_BYTES:
        proxy.has_output = False
        return []
    proxy.bytes_in_flight += proxy.output.size()
    proxy.set_backed_up(proxy.bytes_in_flight >= WINDOW_BYTES)
    return proxy.take_output()


def grant_credit(proxy: Client, size: i64) -> None:
    """Allow the proxy to send `size` more bytes to the client's node."""
    proxy.bytes_in_flight -= size
    proxy.set_backed_up(proxy.bytes_in_flight >= WINDOW_BYTES)
    if not proxy.is_backed_up and proxy.output.size() > 0:
        proxy.mark_output()
