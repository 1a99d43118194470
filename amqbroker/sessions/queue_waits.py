"""Makes commands on a queue wait for earlier publishes to that queue, and for earlier requeues.

A client that publishes and then sends basic.get expects to receive its message, but a queue
delivers only committed messages (queues/replication/watermark.py). A command that takes, counts or
redirects messages therefore waits until the messages published before it are committed.

Likewise, a client that has closed a channel expects the channel's deliveries to be back in their
queue. Requeueing them can take several turns (teardown.py), so a command that counts, fetches or
deletes messages also waits for the channels that were closed before it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from pamqp.base import Frame

from amqbroker.queues.consumers import WaitingGet
from amqbroker.runtime.scheduler import Work
from amqbroker.sessions.channel import WAITING_FOR_DISK
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


def defer_until_committed(channel: Channel, queue: Queue, frame: Frame) -> bool:
    """Defer the command if the queue has uncommitted messages, and return True if deferred.

    A deferred command is later executed again from the start. A command is deferred at most once,
    so that a steady flow of publishes cannot starve it. Administrative commands are never deferred.
    """
    watermark = queue.watermark
    if watermark is None or not watermark.is_pending() or not _may_defer(channel, frame):
        return False
    watermark.wait(_defer(channel, frame))
    return True


def defer_until_requeued(channel: Channel, queue: Queue, frame: Frame) -> bool:
    """Like `defer_until_committed`, but first wait for the requeues of closed channels."""
    broker = channel.client.broker
    if broker.closing_channels and queue.unacked_count > 0 and _may_defer(channel, frame):
        broker.deferred_jobs.append(RequeueWait(queue, _defer(channel, frame)))
        return True
    return defer_until_committed(channel, queue, frame)


def _may_defer(channel: Channel, frame: Frame) -> bool:
    previous_wait = channel.waiting_get
    has_waited = isinstance(previous_wait, DeferredCommand) and previous_wait.frame is frame
    return not has_waited and channel.client.id != 0


def _defer(channel: Channel, frame: Frame) -> DeferredCommand:
    wait = DeferredCommand(channel, frame)
    channel.waiting_get = wait
    channel.waiting_position = WAITING_FOR_DISK
    channel.defer(Method(channel.number, frame))
    return wait


@final
class DeferredCommand(WaitingGet):
    """A command that is waiting for a queue's messages to be committed or requeued."""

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


@final
class RequeueWait(Work):
    """A job that holds back a command until the channels that are closing now have finished."""

    def __init__(self, queue: Queue, wait: DeferredCommand) -> None:
        self._queue = queue
        self._wait = wait
        self._channels = list(wait.channel.client.broker.closing_channels.values())

    def resume(self) -> None:
        """Pass the command on to the queue's watermark, or execute it."""
        if not self._wait.is_active():
            return
        broker = self._wait.channel.client.broker
        while self._channels and id(self._channels[-1]) not in broker.closing_channels:
            self._channels.pop()
        watermark = None if self._queue.deleted else self._queue.watermark
        if self._channels:
            broker.deferred_jobs.append(self)
        elif watermark is not None and watermark.is_pending():
            watermark.wait(self._wait)
        else:
            self._wait.complete()
