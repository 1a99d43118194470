"""Opens and closes channels, and passes their other methods to the handlers (handlers.py).

Source: RabbitMQ's `rabbit_reader`.
"""

from typing import TYPE_CHECKING, final

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.errors import (
    channel_error,
    command_invalid,
    not_allowed,
)
from amqbroker.sessions import connection_methods
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.consume.settling import reject_directly
from amqbroker.sessions.handlers import HANDLERS
from amqbroker.sessions.monitoring import events, problems
from amqbroker.sessions.states import CLOSE_OK_TIMEOUT_S, RUNNING
from amqbroker.wire import handshake, shared_frames
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method, Rejection, is_settlement

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client


@final
class ClosedChannels:
    """The channels of a connection whose late acknowledgements are ignored."""

    def __init__(self) -> None:
        self.by_broker: dict[int, bool] = {}
        self.last_number: i64 = -1


def is_late_settlement(client: Client, number: i64, command: object) -> bool:
    """Return whether the command is an ack, nack or reject for a closed channel.

    Such commands are dropped, as in LavinMQ.
    """
    closed = client.closed_channels
    is_recent = number == closed.last_number or (
        client.closes is not None and client.closes.is_delayed(number)
    )
    return (is_recent or number in closed.by_broker) and is_settlement(command)


def handle(client: Client, command: Method) -> None:
    """Execute a method on a channel, or defer it."""
    number = int(command.channel)
    existing = client.channels.get(number)
    if (
        client.state == RUNNING
        and isinstance(command, Rejection)
        and reject_directly(existing, command)
    ):
        return
    frame = command.frame
    kind = type(frame)
    if client.handshake.state != handshake.RUNNING:
        raise client.handshake.out_of_order(frame)
    handler = HANDLERS.get(kind)
    if handler is None and kind is m.ChannelOpen:
        _open_channel(client, number)
        return
    is_known = existing is not None or number in client.closed_channels.by_broker
    if handler is None and is_known and kind is m.BasicCancelOk:
        # cancel-ok is the client's reply to a basic.cancel from the broker, so it may
        # legitimately arrive during a commit or after the channel has closed.
        return
    if existing is not None and existing.closing:
        _handle_method_while_closing(client, existing, frame)
        return
    channel = client.find_channel(command.channel, command)
    if channel is None:
        return
    if handler is None and kind is m.ChannelClose:
        _remove_channel(client, channel)
        client.send_after_close(channel, shared_frames.CHANNEL_CLOSE_OK)
        return
    if channel.await_no_wait_changes(frame):
        channel.defer(command)
    elif handler is not None:
        handler(channel, frame)
    elif not isinstance(frame, m.ChannelCloseOk):
        raise command_invalid("unimplemented method")


def _open_channel(client: Client, number: int) -> None:
    if client.state != RUNNING:
        return
    if number in client.channels:
        raise channel_error("second 'channel.open' seen")
    text = connection_methods.channel_limit_error(client)
    if text:
        # Bypass the usual error path, because RabbitMQ sends this error without a method id.
        client.handle_connection_error(not_allowed(text), CLOSE_OK_TIMEOUT_S)
        return
    assert client.vhost is not None
    if client.closes is not None:
        client.closes.on_channel_open(number)
    client.closed_channels.by_broker.pop(number, None)
    client.channels[number] = Channel(client, number, client.vhost)
    # The client's own node decides, and tells its proxies.
    if not client.proxy_for:
        client.channels[number].prefetch_default = client.broker.config.limits.default_prefetch
    client.adjust_channel_count(1)
    events.channel_created(client.channels[number])
    problems.record_last_channel(client)
    client.send(number, shared_frames.CHANNEL_OPEN_OK)


def _handle_method_while_closing(client: Client, channel: Channel, frame: Frame) -> None:
    """Handle a method on a channel for which the broker has sent channel.close.

    close-ok completes the close. If the client sent channel.close at the same time, the broker
    replies with close-ok. A proxy then removes the channel at once, because the client's node
    will send no close-ok. All other methods are ignored.
    """
    is_simultaneous = isinstance(frame, m.ChannelClose)
    if is_simultaneous:
        client.send_after_close(channel, shared_frames.CHANNEL_CLOSE_OK)
    if isinstance(frame, m.ChannelCloseOk) or (is_simultaneous and client.proxy_for):
        _remove_channel(client, channel)
        client.closed_channels.by_broker[int(channel.number)] = True


def _remove_channel(client: Client, channel: Channel) -> None:
    del client.channels[int(channel.number)]
    client.closed_channels.last_number = channel.number
    # A takeover that holds one of its claims must not restore the consumer.
    channel.closing = True
    client.adjust_channel_count(-1)
    if client.last_channel is channel:
        client.last_channel = None
    client.parser.forget_channel(channel.number)
    channel.tear_down()
    events.channel_closed(channel)
