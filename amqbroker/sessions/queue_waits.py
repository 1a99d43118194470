"""Makes commands on a queue wait for earlier publishes to that queue, and for earlier requeues.

A client that publishes and then sends basic.get expects to receive its message, but a queue
delivers only committed messages (queues/replication/watermark.py). A command that takes, counts or
redirects messages therefore waits until the messages published before it are committed. It also
waits for consumers whose request for prefetch credit is in flight (remote/prefetch_credit.py), and
for the disk reads that a length limit needs to drop its excess.

Likewise, a client that has closed a channel expects the channel's deliveries to be back in their
queue. Requeueing them can take several turns (teardown.py), so a command that counts, fetches or
deletes messages also waits for the channels that were closed before it.
"""

from copy import copy
from typing import TYPE_CHECKING, Final, final, override

from pamqp.base import Frame

from amqbroker.core.topology.cleanup import all_have_left
from amqbroker.queues.consumers import WaitingGet
from amqbroker.queues.limits.public import has_excess_on_disk
from amqbroker.sessions.waits import Wait
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel

# After this time a command awaits no further read for a length limit, which may need thousands.
DROP_WAIT_S: Final = 1.0


def defer_until_committed(channel: Channel, queue: Queue, frame: Frame) -> bool:
    """Defer the command if the queue has uncommitted messages, and return True if deferred.

    A deferred command is later executed again from the start. A command is deferred at most once,
    so that a steady flow of publishes cannot starve it. Administrative commands are never deferred.
    """
    if queue.needs_message_checks and queue.consumers.shares_prefetch:
        # Such a queue requests credit in its delivery pass, and not when a message arrives.
        queue.catch_up()
    is_pending = queue.watermark is not None and queue.watermark.is_pending()
    must_wait = is_pending or bool(queue.consumers.undecided) or has_excess_on_disk(queue)
    if not must_wait or not _may_defer(channel, frame):
        return False
    DeferredCommand(channel, queue, frame).await_commit()
    return True


def defer_until_requeued(channel: Channel, queue: Queue, frame: Frame) -> bool:
    """Like `defer_until_committed`, but first wait for the requeues of closed channels."""
    broker, closing = channel.client.broker, channel.client.registry.closing_channels
    if closing and queue.unacked_count > 0 and _may_defer(channel, frame):
        command = DeferredCommand(channel, queue, frame)
        broker.cleanup.call_when(all_have_left(closing), command.await_commit)
        return True
    return defer_until_committed(channel, queue, frame)


def _may_defer(channel: Channel, frame: Frame) -> bool:
    return channel.repeated_frame is not frame and channel.client.id != 0


@final
class DeferredCommand(WaitingGet):
    """A command that is waiting for a queue's messages to be committed or requeued."""

    def __init__(self, channel: Channel, queue: Queue, frame: Frame) -> None:
        """Suspend the channel."""
        self._channel = channel
        self._queue = queue
        # Equal commands share one frame (wire/shared_frames.py), but this one must be recognized.
        self._frame = copy(frame)
        self._undecided = list(queue.consumers.undecided or {})
        self._awaits_drops_until = queue.context.now + DROP_WAIT_S
        self._wait = Wait(is_for_messages=True)
        channel.suspend(self._wait, Method(channel.number, self._frame))

    @override
    def is_active(self) -> bool:
        """Return whether the channel is still waiting on this command."""
        return self._channel.wait is self._wait

    def await_commit(self) -> None:
        """Pass the command on to the queue's watermark or its waiting requests, or execute it."""
        watermark = None if self._queue.deleted else self._queue.watermark
        if watermark is not None and watermark.is_pending():
            watermark.wait(self)
        elif self._undecided and self._queue.consumers.undecided:
            self._queue.consumers.waiting_gets.append(self)
        elif has_excess_on_disk(self._queue):
            self._queue.consumers.waiting_gets.append(self)
            self._queue.wake()
        else:
            self.complete()

    @override
    def can_complete(self, queue: Queue) -> bool:
        """Return whether the consumers that were undecided have taken what they can."""
        queue.catch_up()
        undecided = queue.consumers.undecided or {}
        self._undecided = [each for each in self._undecided if each in undecided]
        return not self._undecided

    def _awaits_drops(self) -> bool:
        queue = self._queue
        if not queue.is_served() or queue.deleted or not has_excess_on_disk(queue):
            return False
        if queue.context.now > self._awaits_drops_until or not queue.catch_up():
            return False
        backlog = queue.first_line().backlog
        is_readable = backlog is not None and not backlog.is_tampered()
        return is_readable and queue.served().needs_head_read

    @override
    def complete(self) -> None:
        """Execute the command, unless the queue is reading messages in order to drop them."""
        if self._awaits_drops():
            self._queue.consumers.waiting_gets.append(self)
        else:
            self.abandon()

    @override
    def abandon(self) -> None:
        """Execute the waiting command and any commands that were deferred after it."""
        channel = self._channel
        channel.repeated_frame = self._frame
        channel.resume(self._wait)
        channel.repeated_frame = None
