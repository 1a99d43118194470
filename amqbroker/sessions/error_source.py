"""Identifies the channel and method that caused a protocol error."""

from typing import Final

from amqbroker.errors import AmqpError
from amqbroker.message import Message
from amqbroker.wire import frames
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method

PUBLISH_CLASS: Final = frames.BASIC_PUBLISH >> 16
PUBLISH_METHOD: Final = frames.BASIC_PUBLISH & 0xFFFF
ACK_METHOD: Final = frames.BASIC_ACK & 0xFFFF


def channel_of(command: object) -> int:
    """Return the number of the channel on which a command arrived."""
    if isinstance(command, Message):
        return int(command.channel)
    if isinstance(command, Ack):
        return int(command.channel)
    assert isinstance(command, Method), command
    return int(command.channel)


def cause_suffix(error: AmqpError) -> str:
    """Return a log suffix that names the method that caused the error, or "" if there is none."""
    name = m.method_name(error.class_id, error.method_id)
    return f", caused by {name}" if name else ""


def set_failing_method(error: AmqpError, command: object) -> None:
    """Set the error's class and method ids from `command`, unless they are already set."""
    if error.class_id or error.method_id:
        return
    if isinstance(command, Message):
        error.class_id, error.method_id = PUBLISH_CLASS, PUBLISH_METHOD
    elif isinstance(command, Ack):
        error.class_id, error.method_id = PUBLISH_CLASS, ACK_METHOD
    elif isinstance(command, Method):
        error.class_id, error.method_id = command.frame.index >> 16, command.frame.index & 0xFFFF
