"""The dispatch table from channel methods to their handlers.

channel.open and channel.close are handled in client.py. basic.publish and basic.ack have fast paths
in the parser and do not use this table.

Source: AMQP 0-9-1 and RabbitMQ's extensions.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from pamqp.base import Frame

from amqbroker.errors import not_implemented
from amqbroker.sessions.consume import consuming, settling
from amqbroker.sessions.publish import publishing
from amqbroker.sessions.topology import exchange_methods, queue_methods
from amqbroker.sessions.transactions import tx_methods
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel


def _channel_flow(channel: Channel, frame: Frame) -> None:
    """Handle channel.flow. As in RabbitMQ, a request to pause deliveries is rejected."""
    if not cast("m.ChannelFlow", frame).active:
        raise not_implemented("active=false")
    channel.send(m.ChannelFlowOk(True))


def _access_request(channel: Channel, frame: Frame) -> None:
    """Handle access.request, which old clients still send. The ticket is never checked."""
    channel.send(m.AccessRequestOk(1))


HANDLERS: Final[dict[type[Frame], Callable[[Channel, Frame], None]]] = {
    m.ChannelFlow: _channel_flow,
    m.AccessRequest: _access_request,
    m.ExchangeDeclare: exchange_methods.declare,
    m.ExchangeDelete: exchange_methods.delete,
    m.ExchangeBind: exchange_methods.bind,
    m.ExchangeUnbind: exchange_methods.unbind,
    m.QueueDeclare: queue_methods.declare,
    m.QueueBind: queue_methods.bind,
    m.QueueUnbind: queue_methods.unbind,
    m.QueuePurge: queue_methods.purge,
    m.QueueDelete: queue_methods.delete,
    m.BasicQos: consuming.qos,
    m.BasicConsume: consuming.consume,
    m.BasicCancel: consuming.cancel,
    m.BasicGet: consuming.get,
    m.BasicNack: settling.nack,
    m.BasicReject: settling.reject,
    m.BasicRecover: settling.recover,
    m.BasicRecoverAsync: settling.recover_async,
    m.ConfirmSelect: publishing.confirm_select,
    m.TxSelect: tx_methods.select,
    m.TxCommit: tx_methods.commit,
    m.TxRollback: tx_methods.rollback,
}
