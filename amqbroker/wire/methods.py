"""The methods of AMQP 0-9-1 and RabbitMQ's extensions, as classes named `<Class><Method>`.

Each class extends the corresponding pamqp class, so pamqp can still encode and decode it. There are
two differences from pamqp:

- `validate` accepts everything. pamqp restricts the characters in queue and exchange names and
  requires reserved arguments to be zero, both when it creates a frame and when it encodes one.
  RabbitMQ accepts any name of up to 255 bytes and ignores reserved arguments.
- access.request and access.request-ok are defined. pamqp lacks the `access` class, but old clients
  still request a ticket.

`decode_method(payload)` returns an instance of one of these classes, and `encode_method(channel,
frame)` returns a complete frame. `method_codec` describes their errors.

This module is not compiled, because mypyc cannot subclass a nested class.

Source: AMQP 0-9-1 reference, "classes"; RabbitMQ's amqp-rabbitmq-0.9.1.json.
"""

import re
from typing import ClassVar, Final

from pamqp import base, commands

from amqbroker.wire.method_codec import MethodCodec


class _Unchecked:
    """A mixin that disables pamqp's argument validation. It must precede the pamqp base class."""

    def validate(self) -> None:
        return


class ConnectionStart(commands.Connection.Start):
    """connection.start (class 10, method 10)."""


class ConnectionStartOk(commands.Connection.StartOk):
    """connection.start-ok (class 10, method 11)."""


class ConnectionSecure(commands.Connection.Secure):
    """connection.secure (class 10, method 20)."""


class ConnectionSecureOk(commands.Connection.SecureOk):
    """connection.secure-ok (class 10, method 21)."""


class ConnectionTune(commands.Connection.Tune):
    """connection.tune (class 10, method 30)."""


class ConnectionTuneOk(commands.Connection.TuneOk):
    """connection.tune-ok (class 10, method 31)."""


class ConnectionOpen(_Unchecked, commands.Connection.Open):
    """connection.open (class 10, method 40)."""


class ConnectionOpenOk(_Unchecked, commands.Connection.OpenOk):
    """connection.open-ok (class 10, method 41)."""


class ConnectionClose(commands.Connection.Close):
    """connection.close (class 10, method 50)."""


class ConnectionCloseOk(commands.Connection.CloseOk):
    """connection.close-ok (class 10, method 51)."""


class ConnectionBlocked(commands.Connection.Blocked):
    """connection.blocked (class 10, method 60)."""


class ConnectionUnblocked(commands.Connection.Unblocked):
    """connection.unblocked (class 10, method 61)."""


class ConnectionUpdateSecret(commands.Connection.UpdateSecret):
    """connection.update-secret (class 10, method 70)."""


class ConnectionUpdateSecretOk(commands.Connection.UpdateSecretOk):
    """connection.update-secret-ok (class 10, method 71)."""


class ChannelOpen(_Unchecked, commands.Channel.Open):
    """channel.open (class 20, method 10)."""


class ChannelOpenOk(_Unchecked, commands.Channel.OpenOk):
    """channel.open-ok (class 20, method 11).

    The reserved argument is "" as in RabbitMQ, not pamqp's "0".
    """

    def __init__(self, channel_id: str = "") -> None:
        super().__init__(channel_id)


class ChannelFlow(commands.Channel.Flow):
    """channel.flow (class 20, method 20)."""


class ChannelFlowOk(commands.Channel.FlowOk):
    """channel.flow-ok (class 20, method 21)."""


class ChannelClose(commands.Channel.Close):
    """channel.close (class 20, method 40)."""


class ChannelCloseOk(commands.Channel.CloseOk):
    """channel.close-ok (class 20, method 41)."""


class AccessRequest(base.Frame):
    """access.request (class 30, method 10). Removed in AMQP 0-9-1; RabbitMQ grants every ticket."""

    __slots__: ClassVar[list[str]] = [  # noqa: RUF023 - in wire order
        "realm",
        "exclusive",
        "passive",
        "active",
        "write",
        "read",
    ]

    frame_id: ClassVar[int] = 10
    index: ClassVar[int] = 0x001E000A
    name: ClassVar[str] = "Access.Request"
    synchronous: ClassVar[bool] = True
    valid_responses: ClassVar[list[str]] = ["Access.RequestOk"]

    _realm = "shortstr"
    _exclusive = "bit"
    _passive = "bit"
    _active = "bit"
    _write = "bit"
    _read = "bit"

    def __init__(
        self,
        realm: str = "",
        exclusive: bool = False,
        passive: bool = True,
        active: bool = True,
        write: bool = True,
        read: bool = True,
    ) -> None:
        self.realm = realm
        self.exclusive = exclusive
        self.passive = passive
        self.active = active
        self.write = write
        self.read = read


class AccessRequestOk(base.Frame):
    """access.request-ok (class 30, method 11)."""

    __slots__: ClassVar[list[str]] = ["ticket"]

    frame_id: ClassVar[int] = 11
    index: ClassVar[int] = 0x001E000B
    name: ClassVar[str] = "Access.RequestOk"
    synchronous: ClassVar[bool] = False

    _ticket = "short"

    def __init__(self, ticket: int = 1) -> None:
        self.ticket = ticket


class ExchangeDeclare(_Unchecked, commands.Exchange.Declare):
    """exchange.declare (class 40, method 10)."""


class ExchangeDeclareOk(commands.Exchange.DeclareOk):
    """exchange.declare-ok (class 40, method 11)."""


class ExchangeDelete(_Unchecked, commands.Exchange.Delete):
    """exchange.delete (class 40, method 20)."""


class ExchangeDeleteOk(commands.Exchange.DeleteOk):
    """exchange.delete-ok (class 40, method 21)."""


class ExchangeBind(_Unchecked, commands.Exchange.Bind):
    """exchange.bind (class 40, method 30)."""


class ExchangeBindOk(commands.Exchange.BindOk):
    """exchange.bind-ok (class 40, method 31)."""


class ExchangeUnbind(_Unchecked, commands.Exchange.Unbind):
    """exchange.unbind (class 40, method 40)."""


class ExchangeUnbindOk(commands.Exchange.UnbindOk):
    """exchange.unbind-ok (class 40, method 51)."""


class QueueDeclare(_Unchecked, commands.Queue.Declare):
    """queue.declare (class 50, method 10)."""

    # Whether this broker has filled in `queue`. It is not encoded.
    is_server_named = False


class QueueDeclareOk(_Unchecked, commands.Queue.DeclareOk):
    """queue.declare-ok (class 50, method 11)."""


class QueueBind(_Unchecked, commands.Queue.Bind):
    """queue.bind (class 50, method 20)."""


class QueueBindOk(commands.Queue.BindOk):
    """queue.bind-ok (class 50, method 21)."""


class QueuePurge(_Unchecked, commands.Queue.Purge):
    """queue.purge (class 50, method 30)."""


class QueuePurgeOk(commands.Queue.PurgeOk):
    """queue.purge-ok (class 50, method 31)."""


class QueueDelete(_Unchecked, commands.Queue.Delete):
    """queue.delete (class 50, method 40)."""


class QueueDeleteOk(commands.Queue.DeleteOk):
    """queue.delete-ok (class 50, method 41)."""


class QueueUnbind(_Unchecked, commands.Queue.Unbind):
    """queue.unbind (class 50, method 50)."""


class QueueUnbindOk(commands.Queue.UnbindOk):
    """queue.unbind-ok (class 50, method 51)."""


class BasicQos(commands.Basic.Qos):
    """basic.qos (class 60, method 10)."""


class BasicQosOk(commands.Basic.QosOk):
    """basic.qos-ok (class 60, method 11)."""


class BasicConsume(_Unchecked, commands.Basic.Consume):
    """basic.consume (class 60, method 20)."""


class BasicConsumeOk(commands.Basic.ConsumeOk):
    """basic.consume-ok (class 60, method 21)."""


class BasicCancel(commands.Basic.Cancel):
    """basic.cancel (class 60, method 30)."""


class BasicCancelOk(commands.Basic.CancelOk):
    """basic.cancel-ok (class 60, method 31)."""


class BasicPublish(_Unchecked, commands.Basic.Publish):
    """basic.publish (class 60, method 40)."""


class BasicReturn(_Unchecked, commands.Basic.Return):
    """basic.return (class 60, method 50)."""


class BasicDeliver(_Unchecked, commands.Basic.Deliver):
    """basic.deliver (class 60, method 60)."""


class BasicGet(_Unchecked, commands.Basic.Get):
    """basic.get (class 60, method 70)."""


class BasicGetOk(_Unchecked, commands.Basic.GetOk):
    """basic.get-ok (class 60, method 71)."""


class BasicGetEmpty(_Unchecked, commands.Basic.GetEmpty):
    """basic.get-empty (class 60, method 72)."""


class BasicAck(commands.Basic.Ack):
    """basic.ack (class 60, method 80)."""


class BasicReject(commands.Basic.Reject):
    """basic.reject (class 60, method 90)."""


class BasicRecoverAsync(commands.Basic.RecoverAsync):
    """basic.recover-async (class 60, method 100)."""


class BasicRecover(commands.Basic.Recover):
    """basic.recover (class 60, method 110)."""


class BasicRecoverOk(commands.Basic.RecoverOk):
    """basic.recover-ok (class 60, method 111)."""


class BasicNack(commands.Basic.Nack):
    """basic.nack (class 60, method 120)."""


class ConfirmSelect(commands.Confirm.Select):
    """confirm.select (class 85, method 10)."""


class ConfirmSelectOk(commands.Confirm.SelectOk):
    """confirm.select-ok (class 85, method 11)."""


class TxSelect(commands.Tx.Select):
    """tx.select (class 90, method 10)."""


class TxSelectOk(commands.Tx.SelectOk):
    """tx.select-ok (class 90, method 11)."""


class TxCommit(commands.Tx.Commit):
    """tx.commit (class 90, method 20)."""


class TxCommitOk(commands.Tx.CommitOk):
    """tx.commit-ok (class 90, method 21)."""


class TxRollback(commands.Tx.Rollback):
    """tx.rollback (class 90, method 30)."""


class TxRollbackOk(commands.Tx.RollbackOk):
    """tx.rollback-ok (class 90, method 31)."""


ALL: Final[tuple[type[base.Frame], ...]] = (
    ConnectionStart,
    ConnectionStartOk,
    ConnectionSecure,
    ConnectionSecureOk,
    ConnectionTune,
    ConnectionTuneOk,
    ConnectionOpen,
    ConnectionOpenOk,
    ConnectionClose,
    ConnectionCloseOk,
    ConnectionBlocked,
    ConnectionUnblocked,
    ConnectionUpdateSecret,
    ConnectionUpdateSecretOk,
    ChannelOpen,
    ChannelOpenOk,
    ChannelFlow,
    ChannelFlowOk,
    ChannelClose,
    ChannelCloseOk,
    AccessRequest,
    AccessRequestOk,
    ExchangeDeclare,
    ExchangeDeclareOk,
    ExchangeDelete,
    ExchangeDeleteOk,
    ExchangeBind,
    ExchangeBindOk,
    ExchangeUnbind,
    ExchangeUnbindOk,
    QueueDeclare,
    QueueDeclareOk,
    QueueBind,
    QueueBindOk,
    QueuePurge,
    QueuePurgeOk,
    QueueDelete,
    QueueDeleteOk,
    QueueUnbind,
    QueueUnbindOk,
    BasicQos,
    BasicQosOk,
    BasicConsume,
    BasicConsumeOk,
    BasicCancel,
    BasicCancelOk,
    BasicPublish,
    BasicReturn,
    BasicDeliver,
    BasicGet,
    BasicGetOk,
    BasicGetEmpty,
    BasicAck,
    BasicReject,
    BasicRecoverAsync,
    BasicRecover,
    BasicRecoverOk,
    BasicNack,
    ConfirmSelect,
    ConfirmSelectOk,
    TxSelect,
    TxSelectOk,
    TxCommit,
    TxCommitOk,
    TxRollback,
    TxRollbackOk,
)

# Compiled code calls the methods of this object directly, but the aliases through the interpreter.
CODEC: Final = MethodCodec(ALL)
decode_method = CODEC.decode
encode_method = CODEC.encode

_NAMES: Final = {each.index: re.sub("(?<=[a-z])(?=[A-Z])", "-", each.name).lower() for each in ALL}


def method_name(class_id: int, method_id: int) -> str:
    """Return the specification's name for a method, such as `basic.get-ok`, or "" if unknown."""
    return _NAMES.get(class_id << 16 | method_id, "")
