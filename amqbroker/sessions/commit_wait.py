"""Makes commands on a queue wait until earlier publishes to that queue are committed.

A client that publishes and then sends basic.get expects to receive its message, but a queue
delivers only committed messages (queues/watermark.py). A command that takes, counts or redirects
messages therefore waits until the messages published before it are committed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from pamqp.base import Frame

from amqbroker.queues.consumers import WaitingGet
from amqbroker.sessions.channel import WAITING_FOR_DISK
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


def defer_until_committed(channel: Channel, queue: Queue | None, frame: Frame) -> bool:
    """Defer the command if the queue has uncommitted messages, and return True if deferred.

    A deferred command is later executed again from the start. A command is deferred at most once,
    so that a steady flow of publishes cannot starve it. Administrative commands are never deferred.
    """
    previous_wait = channel.waiting_get
    if isinstance(previous_wait, CommitWait) and previous_wait.frame is frame:
        return False
    watermark = None if queue is None else queue.watermark
    if watermark is None or not watermark.is_pending() or channel.client.id == 0:
        return False
    wait = CommitWait(channel, frame)
    channel.waiting_get = wait
    channel.waiting_position = WAITING_FOR_DISK
    channel.defer(Method(channel.number, frame))
    watermark.wait(wait)
    return True


@final
class CommitWait(WaitingGet):
    """A command that is waiting for a queue's messages to be committed."""

    def __init__(self, channel: Channel, frame: Frame) -> None:
        self.channel = channel
        self.frame = frame

    def is_active(self) -> bool:
        """Return whether the channel is still waiting on this command."""
        return self.channel.waiting_get is self

    def complete(self) -> None:
        """Execute the waiting command and any commands that were deferred after it."""
        channel = self.channel
        channel.waiting_position = 0
        channel.client.run(channel.take_deferred())
        if channel.waiting_get is self:
            channel.waiting_get = None
