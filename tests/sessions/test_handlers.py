"""Every channel method is answered, refused or deliberately ignored."""

import pytest
from pamqp import base, commands

from amqbroker.sessions.handlers import HANDLERS
from amqbroker.wire import methods as m
from tests.support.node import MemoryNode
from tests.support.peer import Channel

# Methods that the connection handles itself, or that the parser turns into other commands.
HANDLED_ELSEWHERE = {
    "Channel.Open",
    "Channel.Close",
    "Channel.CloseOk",
    "Basic.Publish",
    "Basic.Ack",
}
# Methods that only the broker sends.
SENT_BY_THE_BROKER = {"Basic.Return", "Basic.Deliver", "Basic.GetOk", "Basic.GetEmpty"}


def _from_clients() -> list[type[base.Frame]]:
    """The classes of methods that a client may send on a channel."""
    found = []
    for name in vars(m):
        kind = getattr(m, name)
        if not isinstance(kind, type) or not issubclass(kind, base.Frame):
            continue
        known = kind.name
        if known.startswith("Connection") or known.endswith("Ok"):
            continue
        if known not in HANDLED_ELSEWHERE | SENT_BY_THE_BROKER:
            found.append(kind)
    return found


def test_every_client_method_has_a_handler() -> None:
    assert [kind.__name__ for kind in _from_clients() if kind not in HANDLERS] == []


@pytest.mark.parametrize(
    "method",
    [
        commands.Basic.GetEmpty(),
        commands.Queue.DeclareOk("q", 0, 0),
        commands.Channel.OpenOk(),
        commands.Basic.QosOk(),
        commands.Confirm.SelectOk(),
    ],
    ids=lambda method: str(method.name),
)
def test_a_server_only_method_from_a_client_is_refused(ch: Channel, method: base.Frame) -> None:
    ch.send(method)
    ch.peer.expect_connection_close(503, "COMMAND_INVALID - unimplemented method")


@pytest.mark.parametrize(
    "method", [commands.Basic.CancelOk("t"), commands.Channel.CloseOk()], ids=["cancel", "close"]
)
def test_a_stray_cancel_ok_or_close_ok_is_ignored(
    node: MemoryNode, ch: Channel, method: base.Frame
) -> None:
    ch.send(method)
    ch.expect_nothing()


def test_channel_flow_accepts_active_true_and_refuses_active_false(ch: Channel) -> None:
    assert ch.call(commands.Channel.Flow(True), commands.Channel.FlowOk).active
    ch.send(commands.Channel.Flow(False))
    ch.peer.expect_connection_close(
        540, "NOT_IMPLEMENTED - active=false", method=commands.Channel.Flow
    )
