"""Returns deliveries to their queue that a client has kept for too long without an answer.

Off unless asked for: by `x-consumer-timeout` of the consumer, else by the smaller one of that
argument of the queue and the policy `consumer-timeout`, else by `limits.consumer_timeout_ms`. What
is too old is requeued, and the consumer is cancelled, as RabbitMQ 4.3 does on quorum queues; the
channel lives on, and may still settle what it was too late for, without effect; a transaction
that acknowledges it fails. Where `limits.consumer_timeout_action` says so, and if the client does
not understand basic.cancel, the channel is closed with 406, as by RabbitMQ 3.13.

A delivery costs nothing for that. Each consumer with a timeout has a watch with one timer: it notes
the delivery tag that comes next, sixteen times in the length of the timeout, and a tag below a note
of that age is too old. So a timeout is at most an eighth late. What basic.get took is watched for
each channel and queue. While a publish limit delays the client's input, the age is counted up to
the arrival of its next command (read_ahead.py): the answer may be waiting behind that.

Source: RabbitMQ's `rabbit_channel` (`evaluate_consumer_timeout`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.errors import precondition_failed
from amqbroker.message import HELD_ELSEWHERE
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.consumer import ChannelConsumer

TIMEOUT_ARGUMENT: Final = "x-consumer-timeout"
# limits.consumer_timeout_action
CLOSE: Final = "close"

NOTES_A_TIMEOUT: Final = 16
INTERVAL_S_MIN: Final = 0.05
# Sums of intervals are not exact.
TOLERANCE_S: Final = 0.000_001


def watch_consumer(consumer: ChannelConsumer) -> None:
    """Watch a new consumer, or one whose timeout may have changed."""
    if consumer.no_ack:
        return
    channel = consumer.channel
    for watch in channel.ack_watches:
        if watch.consumer is consumer:
            watch.begin()
            return
    _begin_watch(channel, consumer.queue, consumer)


def watch_get(channel: Channel, queue: Queue) -> None:
    """Watch a message that basic.get took and that must be acknowledged."""
    for watch in channel.ack_watches:
        if watch.consumer is None and watch.queue is queue:
            return
    _begin_watch(channel, queue, None)


def watch_claim(channel: Channel, queue: Queue, consumer: ChannelConsumer | None) -> None:
    """Watch the messages that a client has from an earlier leader of this queue."""
    if consumer is not None:
        watch_consumer(consumer)
    elif channel.unacked.count > 0:
        watch_get(channel, queue)


def _begin_watch(channel: Channel, queue: Queue, consumer: ChannelConsumer | None) -> None:
    if timeout_ms(channel, queue, consumer) != NO_LIMIT:
        watch = AckWatch(channel, queue, consumer)
        channel.ack_watches.append(watch)
        watch.begin()


def timeout_ms(channel: Channel, queue: Queue, consumer: ChannelConsumer | None) -> i64:
    """The time for which a delivery may be outstanding; NO_LIMIT if for ever."""
    if consumer is not None:
        asked = consumer.arguments.get(TIMEOUT_ARGUMENT)
        if isinstance(asked, int):
            return asked
    if queue.rules.consumer_timeout_ms != NO_LIMIT:
        return queue.rules.consumer_timeout_ms
    return channel.client.broker.consumer_timeout_ms


@final
class AckWatch(TimerTarget):
    """Watches the outstanding messages of one consumer, or those that one channel got from one
    queue."""

    def __init__(self, channel: Channel, queue: Queue, consumer: ChannelConsumer | None) -> None:
        self.channel = channel
        self.queue = queue
        self.consumer = consumer
        self._timer: Timer | None = None
        # Notes, the oldest first: when, and which delivery tag was to come next.
        self._times: list[float] = []
        self._tags: list[int] = []
        # Of a proxy: the tags of deliveries that a commit is about to settle (commit_checks.py).
        self.spared: dict[int, bool] = {}

    def begin(self) -> None:
        """Make a note now and the next one in a part of the timeout, which may be a new one."""
        self.stop()
        allowed_ms = timeout_ms(self.channel, self.queue, self.consumer)
        broker = self.channel.client.broker
        if allowed_ms == NO_LIMIT or self._is_over():
            self.channel.ack_watches.remove(self)
            return
        self._times.append(broker.now)
        self._tags.append(self.channel.next_delivery_tag)
        interval_s = max(allowed_ms / 1000 / NOTES_A_TIMEOUT, INTERVAL_S_MIN)
        self._timer = broker.timers.set(broker.now + interval_s, self, 0)

    def stop(self) -> None:
        """Stop the watch."""
        if self._timer is not None:
            self.channel.client.broker.timers.cancel(self._timer)
            self._timer = None

    def on_timer(self, kind: int, now: float) -> None:
        """Give back the deliveries that are too old, and make the next note."""
        self._timer = None
        allowed_ms = timeout_ms(self.channel, self.queue, self.consumer)
        if allowed_ms != NO_LIMIT:
            old = self._take_old(
                (self.channel.client.held.input_time or now) - allowed_ms / 1000 + TOLERANCE_S
            )
            if old and not self._give_back(old, allowed_ms):
                return
        self.begin()

    def _is_over(self) -> bool:
        """Whether nothing can be outstanding here any more."""
        consumer = self.consumer
        if consumer is None:
            # A rollback makes what a transaction settled outstanding again.
            transaction = self.channel.transaction
            is_settled = transaction is None or not transaction.settles
            return is_settled and self.channel.unacked.count == 0
        return consumer.unacked == 0 and self.channel.consumers.get(consumer.tag) is not consumer

    def _take_old(self, until: float) -> list[QueueEntry]:
        """Take the deliveries that are older than this time; they are not outstanding any more."""
        passed: i64 = 0
        while passed < len(self._times) and self._times[passed] <= until:
            passed += 1
        if passed == 0:
            return []
        limit = self._tags[passed - 1]
        self._times = self._times[passed:]
        self._tags = self._tags[passed:]
        old: list[QueueEntry] = []
        for entry in self.channel.unacked.entries():
            if entry.delivery_tag >= limit:
                break
            if entry.file == HELD_ELSEWHERE:
                # It stands for a message of another leader, and cannot be requeued here.
                continue
            is_watched = entry.consumer is self.consumer and entry.line.queue is self.queue
            if is_watched and entry.delivery_tag not in self.spared:
                old.append(entry)
        for entry in old:
            self.channel.unacked.take(entry.delivery_tag)
        return old

    def _give_back(self, old: list[QueueEntry], allowed_ms: i64) -> bool:
        """Requeue these and cancel the consumer, or end its channel; False if that is closed."""
        channel = self.channel
        client = channel.client
        consumer = self.consumer
        closes = client.broker.config.limits.consumer_timeout_action == CLOSE or (
            consumer is not None and not client.cancels.are_heard()
        )
        cancelled = consumer is not None and channel.consumers.get(consumer.tag) is consumer
        who = "basic.get" if consumer is None else f"consumer '{consumer.tag}'"
        outcome = f"back in the queue: {len(old)}"
        if closes:
            outcome = "the channel is closed"
        elif cancelled:
            outcome = f"the consumer is cancelled, {outcome}"
        client.broker.log(
            log.WARNING,
            f"connection {client.name}, channel {channel.number}: {who} did not acknowledge its "
            f"messages of queue '{self.queue.name}' within {allowed_ms} ms: {outcome}. If it needs "
            "longer, raise the consumer timeout",
            connection=client.name,
            channel=int(channel.number),
            user=client.user.name,
        )
        if closes:
            channel.unacked.restore(old)
            error = precondition_failed(
                f"delivery acknowledgement on channel {channel.number} timed out. Timeout value "
                f"used: {allowed_ms} ms. This timeout value can be configured, see consumers doc "
                "guide to learn more"
            )
            client.close_channel(channel, error)
            return False
        channel.forgive(old)
        others = client.broker.others
        if others is not None and client.proxy_for:
            others.revoke(client.proxy_for, client.id, int(channel.number), old)
        if consumer is not None and cancelled:
            del channel.consumers[consumer.tag]
            consumer.leave()
        channel.requeue(old, True)
        if consumer is not None and cancelled:
            client.cancels.tell(channel, consumer.tag)
            client.broker.consumer_left(channel.vhost, self.queue)
        return True
