"""Finds the consumer that has held a message of a queue for the longest time.

A Celery worker holds a task with an `eta` until the task is due, so such messages do not count.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.wire.properties import find_header

# The number of deliveries that are examined for each channel, oldest first, and for each queue.
DELIVERIES_PER_CHANNEL_MAX: Final = 16
DELIVERIES_PER_QUEUE_MAX: Final = 128
_VOID: Final = ord("V")


def longest_hold(queue: Queue, held_min_s: float) -> tuple[float, Client] | None:
    """Return the age and the holder of the oldest delivery, if it is at least `held_min_s` old."""
    examined = islice(_old_deliveries(queue, held_min_s), DELIVERIES_PER_QUEUE_MAX)
    holds = [
        (held_s, channel.client)
        for held_s, channel, entry in examined
        if not _may_have_eta(channel, entry)
    ]
    return max(holds, key=lambda hold: hold[0], default=None)


def _old_deliveries(queue: Queue, held_min_s: float) -> Iterator[tuple[float, Channel, QueueEntry]]:
    for consumer in queue.consumers.all:
        if not isinstance(consumer, ChannelConsumer):
            continue
        channel, times = consumer.channel, consumer.channel.delivery_times
        if times is None:
            continue
        for entry in channel.unacked.from_tag(0, DELIVERIES_PER_CHANNEL_MAX):
            held_s = times.age(queue.context.now, entry.delivery_tag)
            if held_s < held_min_s:
                break
            if entry.consumer is consumer:
                yield held_s, channel, entry


def _may_have_eta(channel: Channel, entry: QueueEntry) -> bool:
    if entry.message.is_evicted():
        # The headers are on disk. Celery, unlike most clients, limits the prefetch per channel.
        return channel.prefetch_global != 0
    header = entry.message.header
    position = find_header(header, "eta")
    return position >= 0 and header[position] != _VOID
