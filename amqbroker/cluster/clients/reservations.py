"""Reserves the messages and consumers of another node's clients while the link to it is down.

Those clients know nothing of a broken link, and go on working. If their messages were requeued, a
second worker would get the same message, or the next one of its group. So the messages stay
unacknowledged, and a placeholder keeps the position of each consumer: a single active consumer
stays the active one, and an auto-delete queue stays.

When the link is back, the node claims what its clients still have (claims.py). The rest is released
then, or when the node leaves the cluster.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.membership.election import CUT_OFF_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.unacked import Lender
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.remote_sessions import is_claimed

# Without ZooKeeper no node can be removed. A node that is cut off closes its clients by this time.
RESERVED_S_MAX: Final = CUT_OFF_S


@final
class Placeholder(Consumer):
    """Stands in for a consumer that cannot be reached. It takes no messages."""

    __slots__ = ()

    def can_take(self) -> bool:
        return False

    def became_blocked(self) -> None:
        """Stay blocked."""

    def rules_changed(self) -> None:
        """Ignore the change: the consumer that returns gets the new rules."""

    def queue_deleted(self) -> None:
        self.queue.consumers.remove(self)


@final
class Reservation(Lender):
    """The messages and consumers of one node's clients."""

    def __init__(self) -> None:
        self.until = 0.0
        # By client, channel number, line and index.
        self.entries: dict[tuple[int, int, int, int], QueueEntry] = {}
        # By client, channel number and consumer tag.
        self.placeholders: dict[tuple[int, int, str], Placeholder] = {}

    def take_from(self, channel: Channel) -> None:
        """Take over from the channel of a proxy that is about to end."""
        client_id, number = int(channel.client.id), int(channel.number)
        for entry in channel.unacked.entries():
            if is_claimed(entry.line.queue):
                channel.unacked.take(entry.delivery_tag)
                entry.consumer = None
                entry.limited = False
                self.entries[(client_id, number, int(entry.queue_id), int(entry.index))] = entry
        for tag, consumer in channel.consumers.items():
            queue = consumer.queue
            if queue.placement is not None and (client_id, number, tag) not in self.placeholders:
                placeholder = Placeholder(
                    queue,
                    tag,
                    consumer.no_ack,
                    consumer.exclusive,
                    consumer.priority,
                    consumer.prefetch,
                    consumer.arguments,
                )
                queue.consumers.add(placeholder)
                _pass_role(consumer, placeholder)
                self.placeholders[(client_id, number, tag)] = placeholder

    def held(self) -> list[QueueEntry]:
        return list(self.entries.values())

    def loaded(self) -> list[QueueEntry]:
        return [entry for entry in self.entries.values() if not entry.message.is_absent()]

    def let_go(self) -> None:
        self.entries = {}
        self.placeholders = {}

    def leave(self, queue: Queue) -> list[QueueEntry]:
        self.placeholders = {
            key: each for key, each in self.placeholders.items() if each.queue is not queue
        }
        keys = [key for key, entry in self.entries.items() if entry.line.queue is queue]
        return [self.entries.pop(key) for key in keys]


@final
class Reservations:
    """The reservations of this node, by the node whose clients they are for."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._by_node: dict[str, Reservation] = {}

    def reserve(self, node: str, proxies: list[Client]) -> None:
        """Keep the messages and consumers of these proxies, whose link is lost."""
        if not proxies or not self._nodes.is_member(node):
            return
        reservation = self._by_node.get(node)
        if reservation is None:
            reservation = Reservation()
            self._by_node[node] = reservation
            self._broker.lenders.append(reservation)
        reservation.until = self._broker.now + RESERVED_S_MAX
        for proxy in proxies:
            for channel in proxy.channels.values():
                reservation.take_from(channel)

    def take(
        self, node: str, client_id: int, number: int, places: list[tuple[int, int]]
    ) -> dict[tuple[int, int], QueueEntry]:
        """Take those of these messages that are reserved for this channel, by line and index. They
        no longer count as unacknowledged."""
        found: dict[tuple[int, int], QueueEntry] = {}
        reservation = self._by_node.get(node)
        if reservation is not None:
            for line_id, index in places:
                entry = reservation.entries.pop((client_id, number, line_id, index), None)
                if entry is not None:
                    entry.line.queue.hand_in(entry)
                    found[(line_id, index)] = entry
        return found

    def resume(self, node: str, client_id: int, number: int, consumer: Consumer) -> None:
        """Let a consumer that has just joined its queue again replace its placeholder."""
        reservation = self._by_node.get(node)
        key = (client_id, number, consumer.tag)
        placeholder = None if reservation is None else reservation.placeholders.get(key)
        if reservation is not None and placeholder and placeholder.queue is consumer.queue:
            del reservation.placeholders[key]
            _pass_role(placeholder, consumer)
            consumer.queue.consumers.remove(placeholder)

    def tick(self, now: float) -> None:
        """Release the reservations of nodes that have left, or do not return."""
        for node, reservation in list(self._by_node.items()):
            if now >= reservation.until or not self._nodes.is_member(node):
                self.release(node)

    def release(self, node: str) -> None:
        """End the consumers that this node has not claimed, and requeue its other messages."""
        reservation = self._by_node.pop(node, None)
        if reservation is None:
            return
        broker = self._broker
        broker.lenders.remove(reservation)
        for placeholder in reservation.placeholders.values():
            queue = placeholder.queue
            if not queue.deleted:
                assert queue.vhost is not None, queue.name
                queue.consumers.remove(placeholder)
                broker.consumer_left(broker.vhosts[queue.vhost.name], queue)
        by_queue: dict[int, list[QueueEntry]] = {}
        for entry in reservation.entries.values():
            entry.line.queue.hand_in(entry)
            by_queue.setdefault(int(entry.line.queue.id), []).append(entry)
        for entries in by_queue.values():
            entries[0].line.queue.requeue(entries, True)


def _pass_role(old: Consumer, new: Consumer) -> None:
    """Make the new consumer the active one of its queue, if the old one is."""
    consumers = old.queue.consumers
    if consumers.active is old:
        consumers.active = new
