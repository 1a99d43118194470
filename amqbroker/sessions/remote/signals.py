"""The signals between a remote session and its proxy.

They must stay in order with the session's frames, so each is encoded as an AMQP method that has no
other use in its direction.
"""

from pamqp.base import Frame

from amqbroker.wire import methods as m


def bounce() -> Frame:
    """Return the reply with which a proxy sends a command back unexecuted."""
    return m.ChannelFlow(False)


def is_bounce(reply: Frame) -> bool:
    return isinstance(reply, m.ChannelFlow)


def listed_tag(tag: int) -> Frame:
    """Return the request to settle one delivery together with the next nack or reject.

    A proxy is never sent a range of tags, which could include deliveries that the client keeps.
    """
    return m.BasicNack(tag, True, True)


def is_listed_tag(request: m.BasicNack) -> bool:
    return bool(request.multiple)
