"""The reason why a consumer gets no messages although some wait."""

from __future__ import annotations

from amqbroker.queues.consumers import Consumer
from amqbroker.sessions.consumer import ChannelConsumer


def idle_reason(consumer: Consumer) -> str:
    """Say it in plain words; empty if nothing keeps the consumer from the next message."""
    queue = consumer.queue
    if queue.ready_count() == 0:
        return ""
    consumers = queue.consumers
    if consumers.is_paused:
        return "the queue is paused"
    if consumers.single_active and consumers.active is not consumer:
        return "another consumer is the active one"
    if queue.retries is not None and queue.retries.is_full:
        return "too many messages wait for their next attempt"
    if queue.holds_back:
        return "dead letters of the queue wait for room in theirs"
    if isinstance(consumer, ChannelConsumer):
        channel = consumer.channel
        if not channel.client.has_room():
            return "its client does not read what it is sent"
        if consumer.prefetch != 0 and consumer.unacked >= consumer.prefetch:
            return f"its prefetch of {consumer.prefetch} is full"
        if channel.prefetch_global != 0 and channel.unacked_global >= channel.prefetch_global:
            return f"the prefetch of its channel, {channel.prefetch_global}, is full"
    groups = queue.groups
    if groups is not None and groups.parked_count == queue.ready_count():
        return "all waiting messages are of groups that are out"
    if groups is not None and not groups.can_go:
        return "too many messages are blocked by their groups to look for others"
    if any(other.priority > consumer.priority and not other.blocked for other in consumers.all):
        return "consumers of a higher priority come first"
    return ""
