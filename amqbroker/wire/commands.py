"""The command objects that the parser produces.

A `Message` (amqbroker.message) is a basic.publish with its complete content, and an `Ack` is a
basic.ack. Every other method becomes a `Method` that wraps a pamqp frame object; wire/methods.py
lists their classes. A server's basic.deliver with its content is a `Delivery`.
"""

from typing import final, override

from mypy_extensions import i64, mypyc_attr
from pamqp.base import Frame

from amqbroker.wire import methods as m


@final
class Ack:
    """A decoded basic.ack."""

    __slots__ = ("channel", "delivery_tag", "multiple")

    def __init__(self, channel: i64, delivery_tag: i64, multiple: bool) -> None:
        self.channel: i64 = channel
        self.delivery_tag: i64 = delivery_tag
        self.multiple = multiple


@final
@mypyc_attr(acyclic=True)
class Delivery:
    """A basic.deliver with its content. `address` and `header` are encoded as in `Message`.

    `header` is empty if the properties are malformed.
    """

    __slots__ = ("address", "body", "header", "redelivered", "tag")

    def __init__(
        self, tag: i64, redelivered: bool, address: bytes, header: bytes, body: bytes
    ) -> None:
        self.tag: i64 = tag
        self.redelivered = redelivered
        self.address = address
        self.header = header
        self.body = body


@mypyc_attr(acyclic=True)
class Method:
    """Any method other than basic.publish and basic.ack, as a pamqp frame object."""

    __slots__ = ("_frame", "channel")

    def __init__(self, channel: i64, frame: Frame) -> None:
        self.channel: i64 = channel
        self._frame = frame

    @property
    def frame(self) -> Frame:
        return self._frame


@final
@mypyc_attr(acyclic=True)
class Rejection(Method):
    """A basic.reject or basic.nack of one delivery, which usually needs no frame object."""

    __slots__ = ("delivery_tag", "is_nack", "requeue")

    def __init__(self, channel: i64, delivery_tag: i64, requeue: bool, is_nack: bool) -> None:
        self.channel = channel
        self.delivery_tag: i64 = delivery_tag
        self.requeue = requeue
        self.is_nack = is_nack

    @property
    @override
    def frame(self) -> Frame:
        if self.is_nack:
            return m.BasicNack(self.delivery_tag, False, self.requeue)
        return m.BasicReject(self.delivery_tag, self.requeue)


def is_settlement(command: object) -> bool:
    """Return whether a command is an ack, a nack or a reject."""
    if isinstance(command, Method):
        return isinstance(command.frame, (m.BasicNack, m.BasicReject))
    return isinstance(command, Ack)


def is_urgent(command: object) -> bool:
    """Return whether a proxy must execute a command although earlier ones wait.

    Apart from settlements, that is a no-wait cancel. Its node has abandoned the consumer, and would
    requeue each further delivery, which costs the message an attempt.
    """
    if isinstance(command, Method) and isinstance(command.frame, m.BasicCancel):
        return bool(command.frame.nowait)
    return is_settlement(command)
