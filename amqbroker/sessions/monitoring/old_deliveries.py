"""Examines old deliveries, to tell the tasks that may hang from those that wait for their `eta`.

A Celery worker may hold any number of countdowns, and reading an `eta` takes microseconds. Each
sampling pass therefore examines a limited number of deliveries, and the next continues from there.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import IN_STREAM, ON_REMOTE_NODE
from amqbroker.queues.diagnosis.public import Hold, Holds
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import eta_of, is_dramatiq_delay_queue
from amqbroker.queues.header_times import NO_TIME
from amqbroker.queues.waiting.public import MessageGroups, until_eta_ms
from amqbroker.sessions.channel import Channel

# Younger deliveries are not examined, so consumers that keep up cost nothing.
AGE_MIN_S: Final = 15.0
# The deliveries that one pass examines. It exceeds this to give each channel one slice.
DELIVERIES_PER_PASS: Final = 8192
DELIVERIES_PER_SLICE: Final = 16


@final
class OldDeliveries:
    """One pass over the channels that have old deliveries. They take turns, a slice at a time."""

    def __init__(self) -> None:
        self.channels: list[Channel] = []
        self._unfinished: list[Channel] = []
        self._examined: i64 = 0

    def add(self, channel: Channel, now: float) -> None:
        """Include a channel if it has an old delivery."""
        times = channel.delivery_times
        if times is not None and times.age(now, channel.unacked.first_tag()) >= AGE_MIN_S:
            self.channels.append(channel)

    def step(self, now: float) -> None:
        """Examine a slice of the next channel. The pass is over once `channels` is empty."""
        channel = self.channels.pop()
        if _examine_slice(channel, now):
            self._unfinished.append(channel)
            self._examined += DELIVERIES_PER_SLICE
        else:
            channel.examined_tag = 0
        if not self.channels and self._examined < DELIVERIES_PER_PASS:
            self.channels, self._unfinished = self._unfinished, []


def _examine_slice(channel: Channel, now: float) -> bool:
    """Examine the channel's next deliveries, and return whether more old ones may follow."""
    times = channel.delivery_times
    if times is None:
        return False
    entries = channel.unacked.from_tag(channel.examined_tag + 1, DELIVERIES_PER_SLICE)
    for entry in entries:
        delivered_at = times.arrived_by(entry.delivery_tag)
        if now - delivered_at < AGE_MIN_S:
            return False
        channel.examined_tag = entry.delivery_tag
        if _can_be_judged(channel, entry):
            _examine(channel, entry, delivered_at, now)
    return len(entries) == DELIVERIES_PER_SLICE


def _can_be_judged(channel: Channel, entry: QueueEntry) -> bool:
    # A link that cannot deliver has a finding of its own.
    is_for_link = entry.consumer is not None and entry.consumer.link_name != ""
    if is_for_link or entry.file in (ON_REMOTE_NODE, IN_STREAM):
        return False
    if is_dramatiq_delay_queue(entry.line.queue.name):
        return False
    # After a failover, the `eta` of a paged-out task may be unknown. Celery, unlike most clients,
    # limits the prefetch per channel.
    return not (
        entry.message.is_evicted()
        and entry.is_from_earlier_term()
        and not entry.line.queue.rules.counts_deliveries
        and channel.prefetch_global != 0
        and eta_of(entry.message) == NO_TIME
    )


def _examine(channel: Channel, entry: QueueEntry, delivered_at: float, now: float) -> None:
    queue = entry.line.queue
    eta_ms = eta_of(entry.message)
    since = delivered_at
    if eta_ms != NO_TIME:
        due_at = now + float(until_eta_ms(queue, eta_ms)) / 1000
        since = max(since, due_at)
        if (groups := queue.find(MessageGroups)) is not None:
            groups.note_countdown(entry.index, due_at)
    if since > now:
        return
    holds = queue.find(Holds)
    if holds is None:
        holds = Holds(queue.traffic.acknowledged)
        queue.served().attach(holds)
    longest = holds.longest
    if longest is None or since < longest.since:
        holds.longest = Hold(entry, channel, channel.unacked, since)
