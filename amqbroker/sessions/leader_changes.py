"""Keeps consumers and unacknowledged messages when the leader of their queue changes.

The client notices nothing but a pause. Its consumers are detached while the queue has no leader
that can be reached, and its unacknowledged messages stay with its channel. Then its node makes a
claim for each consumer, with the places of the messages that were delivered to it. The new leader
goes on from there. It also learns what the client settles meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.message import HELD_ELSEWHERE, LET_GO
from amqbroker.queues.consumers import Consumers
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.groups import only_key
from amqbroker.sessions.ack_timeouts import watch_claim
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel

# A consumer with this argument wants to be cancelled instead.
CANCEL_ON_FAILOVER: Final = "x-cancel-on-ha-failover"


@final
class Claim:
    """A consumer of one channel (None for basic.get), with its unacknowledged messages in the order
    of their tags."""

    def __init__(self, channel: Channel, queue: Queue, consumer: ChannelConsumer | None) -> None:
        self.channel = channel
        self.queue = queue
        self.consumer = consumer
        self.held: list[QueueEntry] = []


def stand_in(entry: QueueEntry) -> QueueEntry:
    """Make the entry that a channel keeps for a message of another node."""
    groups = entry.line.queue.groups
    message = LET_GO if groups is None else only_key(groups.key_at(entry.index))
    left = QueueEntry(message, entry.line, entry.index)
    left.file = HELD_ELSEWHERE
    left.delivery_tag = entry.delivery_tag
    left.consumer = entry.consumer
    left.limited = entry.limited
    left.outstanding = entry.outstanding
    return left


def leave(broker: Broker, queue: Queue) -> list[QueueEntry]:
    """Take all entries of a queue that were not ready, as this node no longer leads it. This
    node's own clients keep their messages; clients of other nodes and administrators have
    nothing of the queue here any more."""
    found: list[QueueEntry] = []
    for client in broker.clients.values():
        for channel in client.channels.values():
            _leave_channel(channel, queue, bool(client.proxy_for), found)
    for channel in [*broker.own_channels, *broker.leaving.values()]:
        _leave_channel(channel, queue, True, found)
    for leases in broker.lenders:
        found.extend(leases.leave(queue))
    found.extend(queue.take_held_back())
    for get in queue.consumers.waiting_gets:
        if get.is_wanted():
            get.give_up()
    queue.consumers.waiting_gets = []
    queue.consumers = Consumers(queue.consumers.single_active, queue.consumers.is_paused)
    queue.unacked_count = 0
    return found


def _leave_channel(channel: Channel, queue: Queue, is_proxy: bool, found: list[QueueEntry]) -> None:
    for tag, consumer in list(channel.consumers.items()):
        if consumer.queue is queue:
            del channel.consumers[tag]
            consumer.blocked = False
            consumer.unacked = 0
            if not is_proxy:
                channel.detached[tag] = consumer
    channel.stopped.pop(queue.id, None)
    for watch in list(channel.ack_watches):
        if watch.queue is queue:
            watch.stop()
            channel.ack_watches.remove(watch)
    held = [
        entry
        for entry in channel.held()
        if entry.line.queue is queue and entry.file != HELD_ELSEWHERE
    ]
    found.extend(held)
    if not is_proxy:
        channel.replace({int(entry.delivery_tag): stand_in(entry) for entry in held})
        return
    for entry in held:
        channel.unacked.take(entry.delivery_tag)
        entry.outstanding = False
    # What they settle now was decided on their own node.
    channel.forgive(held)


def gather(broker: Broker, queues: dict[int, Queue], *, is_failover: bool) -> list[Claim]:
    """Make the claims of this node's clients on these queues, whose new leader does not know them.
    After a failover, consumers that asked for that are cancelled."""
    claims: list[Claim] = []
    for client in broker.clients.values():
        if client.proxy_for:
            continue
        for channel in list(client.channels.values()):
            if channel.closing:
                continue
            claims.extend(_gather_channel(channel, queues, is_failover))
    return claims


def _gather_channel(channel: Channel, queues: dict[int, Queue], is_failover: bool) -> list[Claim]:
    number = int(channel.number)
    for session in channel.client.remote_sessions.values():
        remote = session.channels.get(number)
        if remote is None:
            continue
        for tag, consumer in list(remote.consumers.items()):
            if consumer.queue.id in queues:
                del remote.consumers[tag]
                channel.detached[tag] = consumer
    found: dict[tuple[int, str], Claim] = {}
    for tag, consumer in list(channel.detached.items()):
        queue = consumer.queue
        if queue.id not in queues:
            continue
        del channel.detached[tag]
        if is_failover and consumer.arguments.get(CANCEL_ON_FAILOVER) is True:
            channel.client.cancels.tell(channel, tag)
        else:
            found[(int(queue.id), tag)] = Claim(channel, queue, consumer)
    for entry in channel.held():
        queue = entry.line.queue
        if entry.file != HELD_ELSEWHERE or queue.id not in queues:
            continue
        # The tag that it had on the other node says nothing any more.
        entry.deliveries = 0
        tag = "" if entry.consumer is None else entry.consumer.tag
        claim = found.get((int(queue.id), tag))
        if claim is None:
            claim = found.setdefault((int(queue.id), ""), Claim(channel, queue, None))
        claim.held.append(entry)
    return list(found.values())


def settle_in(claim: Claim, places: dict[tuple[int, int], QueueEntry]) -> None:
    """Let a client's consumer go on, as this node leads the queue now. `places` has the queue's
    entries that somebody holds, by line and index. Those of this claim are taken out."""
    channel = claim.channel
    if channel.closing or channel.client.is_closing():
        return
    consumer = claim.consumer
    if consumer is not None:
        channel.consumers[consumer.tag] = consumer
        claim.queue.consumers.had_consumer = True
        claim.queue.consumers.add(consumer)
    real: dict[int, QueueEntry] = {}
    for held in claim.held:
        entry = places.pop((int(held.queue_id), int(held.index)), None)
        if entry is not None:
            entry.delivery_tag = held.delivery_tag
            entry.limited = held.limited
            entry.outstanding = held.outstanding
            entry.consumer = consumer
            real[int(held.delivery_tag)] = entry
            if claim.queue.groups is not None:
                claim.queue.groups.hold(entry, held.message.address)
            claim.queue.hand_out(entry)
    if consumer is not None:
        consumer.unacked += len(real)
    channel.replace(real)
    watch_claim(channel, claim.queue, consumer)


def ask_again(channel: Channel, queue: Queue, no_ack: bool) -> None:
    """Ask the new leader for the message of a basic.get that waited for the disk of this node."""
    command = Method(channel.number, m.BasicGet(0, queue.name, no_ack))
    channel.client.run([command, *channel.take_deferred()])


def detach(claim: Claim) -> None:
    """Let the consumer of a claim wait for a leader again."""
    if claim.consumer is not None and not claim.channel.closing:
        claim.channel.detached[claim.consumer.tag] = claim.consumer


def cancel_detached(broker: Broker) -> None:
    """Cancel the detached consumers whose queues are deleted: no leader will do it."""
    for client in broker.clients.values():
        for channel in client.channels.values():
            for tag, consumer in list(channel.detached.items()):
                if consumer.queue.deleted:
                    del channel.detached[tag]
                    client.cancels.tell(channel, tag)
