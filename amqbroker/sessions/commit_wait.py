"""Keeps commands about a queue in order with the publishes before them.

A client that publishes and then sends basic.get expects its message, although the queue delivers it
only once it is committed (queues/watermark.py). So a command that takes, counts or redirects
messages first waits for the messages that are uncommitted when it arrives.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from pamqp.base import Frame

from amqbroker.queues.consumers import WaitingGet
from amqbroker.sessions.channel import ON_DISK
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


def waits_for_commit(channel: Channel, queue: Queue | None, frame: Frame) -> bool:
    """Defer the command if the queue has uncommitted messages; it then runs again from its start.

    A command waits only once, so that a steady flow of publishes cannot starve it. Administrators
    have no connection on which a command could wait.
    """
    waited = channel.waiting_get
    if isinstance(waited, CommitWait) and waited.frame is frame:
        return False
    watermark = None if queue is None else queue.watermark
    if watermark is None or not watermark.is_pending() or channel.client.id == 0:
        return False
    wait = CommitWait(channel, frame)
    channel.waiting_get = wait
    channel.waiting_position = ON_DISK
    channel.defer(Method(channel.number, frame))
    watermark.wait(wait)
    return True


@final
class CommitWait(WaitingGet):
    """A deferred command, and its channel."""

    def __init__(self, channel: Channel, frame: Frame) -> None:
        self.channel = channel
        self.frame = frame

    def is_wanted(self) -> bool:
        """Whether the channel is still open."""
        return self.channel.waiting_get is self

    def answer(self) -> None:
        """Run the command, and those behind it."""
        channel = self.channel
        channel.waiting_position = 0
        channel.client.run(channel.take_deferred())
        if channel.waiting_get is self:
            channel.waiting_get = None
