"""A consumer on a channel, which gets its messages as basic.deliver."""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.message import Message
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.entry import QueueEntry
from amqbroker.sessions import events
from amqbroker.sessions.ack_timeouts import watch_consumer
from amqbroker.sessions.tracing import trace_delivery
from amqbroker.wire.writer import deliver_prefix, write_deliver, write_place

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


@final
class ChannelConsumer(Consumer):
    """A basic.consume on one channel."""

    __slots__ = ("blocked_at", "channel", "prefix")

    def __init__(
        self,
        channel: Channel,
        queue: Queue,
        tag: str,
        no_ack: bool,
        exclusive: bool,
        priority: int,
        prefetch: i64,
        arguments: Table,
    ) -> None:
        super().__init__(queue, tag, no_ack, exclusive, priority, prefetch, arguments)
        self.channel = channel
        # When it was blocked, on the channel's count: in this order they come back.
        self.blocked_at: i64 = 0
        self.prefix = deliver_prefix(tag)

    def join(self) -> None:
        """Begin to consume."""
        self.queue.consumers.add(self)
        events.consumer_created(self)

    def leave(self) -> None:
        """Stop consuming."""
        self.queue.consumers.remove(self)
        # Last, as the event may make this queue deliver.
        events.consumer_deleted(self)

    def can_take(self) -> bool:
        channel = self.channel
        if not channel.client.has_room():
            return False
        # Without acks it has nothing unacked, yet the channel's limit may be reached by others.
        if self.prefetch != 0 and self.unacked >= self.prefetch:
            return False
        return channel.prefetch_global == 0 or channel.unacked_global < channel.prefetch_global

    def room(self) -> i64:
        """How many messages may be sent now, if the channel's other consumers get none."""
        room = super().room()
        channel = self.channel
        if channel.prefetch_global != 0:
            room = min(room, channel.prefetch_global - channel.unacked_global)
        return room

    def must_wait(self, publisher: int) -> bool:
        """Whether a message of this connection may only come at the end of the turn: it is its own,
        or another queue may have waited for longer, for room in the channel's limit or in an output
        buffer that was too small for all."""
        channel = self.channel
        client = channel.client
        return client.id == publisher or channel.prefetch_global != 0 or client.is_contended

    def send(self, entry: QueueEntry) -> None:
        """Write one delivery, and settle it at once for no-ack."""
        channel = self.channel
        entry.line.is_taken(entry)
        original = entry.message
        message = original
        if self.queue.edits:
            message = entry.message_to_send()
        if channel.client.proxy_for and not self.no_ack:
            write_place(channel.client.output, channel.number, entry.queue_id, entry.index)
        tag = self.write(message, entry.redelivered)
        if self.no_ack:
            entry.line.settle(entry)
        else:
            entry.delivery_tag = tag
            entry.consumer = self
            self.unacked += 1
            if channel.prefetch_global != 0:
                entry.limited = True
                channel.unacked_global += 1
            self.queue.hand_out(entry)
            channel.unacked.add(entry)
        if channel.vhost.traced:
            # Last, as the copy's queue may deliver by that, on this channel too.
            trace_delivery(channel, self.queue.name, original, entry.redelivered)

    def pass_on(self, message: Message) -> None:
        """Write one delivery of a message that nobody has to settle."""
        self.write(message, False)
        if self.channel.vhost.traced:
            trace_delivery(self.channel, self.queue.name, message, False)

    def write(self, message: Message, redelivered: bool) -> i64:
        """Write a basic.deliver; its delivery tag."""
        channel = self.channel
        client = channel.client
        if self.no_ack:
            channel.traffic.delivered_no_ack += 1
            self.queue.traffic.delivered_no_ack += 1
        else:
            channel.traffic.delivered += 1
            self.queue.traffic.delivered += 1
        if redelivered:
            channel.traffic.redelivered += 1
            self.queue.traffic.redelivered += 1
        tag = channel.next_delivery_tag
        channel.next_delivery_tag = tag + 1
        write_deliver(
            client.output,
            channel.number,
            self.prefix,
            tag,
            redelivered,
            message,
            client.payload_size_max,
        )
        client.mark_output()
        return tag

    def is_full(self) -> bool:
        """Whether the consumer has as many messages as its own prefetch allows."""
        return self.prefetch != 0 and self.unacked >= self.prefetch

    def became_blocked(self) -> None:
        """Note whether the consumer waits for its own prefetch, the channel's limit or the output
        buffer."""
        channel = self.channel
        channel.blocks += 1
        self.blocked_at = channel.blocks
        if channel.is_full() and not self.is_full():
            channel.stopped[self.queue.id] = self.queue
        channel.client.consumer_blocked()

    def rules_changed(self) -> None:
        """Watch the consumer with the time to acknowledge that its queue has now."""
        watch_consumer(self)

    def queue_deleted(self) -> None:
        """Tell the client that its queue was deleted, if it understands basic.cancel."""
        self.leave()
        self.channel.consumers.pop(self.tag, None)
        self.channel.client.cancels.tell(self.channel, self.tag)


def left_at(consumer: ChannelConsumer) -> int:
    """The sort key of a channel's consumers that are blocked."""
    return consumer.blocked_at
