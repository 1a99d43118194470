"""Hands a stopping node's publishes for a silent node to a running one, which parks them instead.

These are the parked publishes (parked.py) that no publisher will resend, because they were
confirmed or have no confirm. They leave in batches, each after the last has arrived. To keep their
order, all take the same way, even if the silent node returns or the heir begins to stop too.
Those that no node takes stay in their buffers, and are stored (stored_publishes.py).

HANDED_PUBLISHES is a list of messages. Each has the ids of its queues, whether it is persistent,
and then its address, header and body.
"""

from itertools import groupby
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.outgoing import (
    BUFFERED_BYTES_MAX,
    HANDED,
    PendingPublish,
    added_bytes,
)
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.status import StatusExchange
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics import reasons
from amqbroker.releases import HANDED_PUBLISHES_RELEASE

BATCH_COUNT_MAX: Final = 1024
BATCH_BYTES_MAX: Final = 1024 * 1024
# The most bytes to hand to a node with a memory alarm, whose disk may be too slow for more.
ALARM_BYTES_MAX: Final = BUFFERED_BYTES_MAX


@final
class HandedPublishes:
    def __init__(
        self, broker: Broker, nodes: Nodes, forwarding: Forwarding, statuses: StatusExchange
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._forwarding = forwarding
        self._statuses = statuses
        # The batch in flight, with its connection and its journal position.
        self._batch: list[PendingPublish] = []
        self._link: PeerLink | None = None
        self._position: i64 = 0
        self._heir = ""
        # The number of publishes that other nodes have taken, and the memory of those sent.
        self.count = 0
        self._sent_bytes = 0

    def advance(self, staying: list[str]) -> bool:
        """Continue to hand publishes to one of these peers. Return whether no more can be."""
        link = self._link
        if link is not None and link.peer_seen_position >= self._position:
            self._forwarding.drop_parked(self._batch)
            self.count += len(self._batch)
        elif link is not None and self._nodes.connection_to(link.id) is link:
            return False
        self._batch, self._link = [], None
        staying = sorted(staying, key=lambda node: (self._has_memory_alarm(node), node))
        heirs = [node for node in [self._heir, *staying] if self._may_inherit(node)]
        if heirs:
            self._batch = self._next_batch()
        self._forwarding.set_storing(not self._batch)
        if self._batch:
            self._forwarding.handed_nodes.update({e.queue.leader: None for e in self._batch})
            self._heir, self._position = heirs[0], self._broker.journal.position
            self._link = self._nodes.connections[self._heir]
            self._link.send(protocol.HANDED_PUBLISHES, _encode(self._batch))
            self._link.send(protocol.STORAGE_ACK_REQUEST, b"")
        if self._batch or self._forwarding.can_release():
            return False
        self._forwarding.handed_nodes.clear()
        return True

    def _may_inherit(self, node: str) -> bool:
        nodes = self._nodes
        is_able = nodes.is_member(node) and nodes.release_of(node) >= HANDED_PUBLISHES_RELEASE
        is_able = is_able and nodes.is_up(node) and node not in self._forwarding.handed_nodes
        return is_able and (self._sent_bytes < ALARM_BYTES_MAX or not self._has_memory_alarm(node))

    def _has_memory_alarm(self, node: str) -> bool:
        return self._statuses.status_of(node).memory_is_low

    def _next_batch(self) -> list[PendingPublish]:
        batch: list[PendingPublish] = []
        size = 0
        for each in self._forwarding.buffered():
            is_ours = each.is_kept or (each.is_parked and each.expects_no_answer())
            # The publishes to a durable replicated queue are stored (stored_publishes.py).
            if is_ours and not (each.is_refused or each.is_replicated or self._is_back(each.queue)):
                size += added_bytes(batch[-1] if batch else None, each)
                batch.append(each)
                if len(batch) == BATCH_COUNT_MAX or size >= BATCH_BYTES_MAX:
                    break
        self._sent_bytes += size
        return batch

    def _is_back(self, queue: Queue) -> bool:
        is_back = self._nodes.is_member(queue.leader) and self._nodes.has_running_leader(queue)
        return is_back and queue.leader not in self._forwarding.handed_nodes

    def on_handed_publishes(self, _node: str, unpacker: Unpacker) -> None:
        """Take over a batch. Raises PacketError."""
        while unpacker.has_more():
            queue_ids = [unpacker.number() for _ in range(unpacker.number())]
            is_persistent = unpacker.number() != 0
            address, header, body = unpacker.blob(), unpacker.blob(), unpacker.blob()
            message = Message(0, address, 0, header, body, is_persistent)
            for queue_id in queue_ids:
                queue = self._broker.queues_by_id.get(queue_id)
                if queue is None:
                    self._broker.context.ledger.totals.add(reasons.NODE_LOST, 1)
                else:
                    self._forwarding.republish(queue, message, HANDED)


def _encode(batch: list[PendingPublish]) -> bytes:
    packer = Packer()
    for _, group in groupby(batch, lambda each: id(each.message)):
        publishes = list(group)
        message, queue_ids = publishes[0].message, [int(each.queue.id) for each in publishes]
        packer.numbers([len(queue_ids), *queue_ids, int(message.persistent)])
        for part in message.address, message.header, message.body:
            packer.blob(part)
    return packer.take()
