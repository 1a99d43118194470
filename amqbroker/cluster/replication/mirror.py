"""The mirrored queues of which this node has a copy, while another one leads them.

A mirror follows the leader that its newest definitions name, also of those that are still pending.
If another leader is named it stops at once, and says so when it leaves out a change (LEFT). Then
the leader asks anew which messages it has."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.append import Append
from amqbroker.cluster.replication.leader import LedQueues
from amqbroker.cluster.replication.placement import Placements
from amqbroker.cluster.replication.publish_numbers import PublishNumbers
from amqbroker.core.broker import Broker
from amqbroker.queues.deduplication import SeenIds
from amqbroker.queues.holes import HoleReader
from amqbroker.queues.line import Line
from amqbroker.queues.placement import ELSEWHERE, Placement
from amqbroker.queues.queue import Queue
from amqbroker.queues.replica import NO_INDEX, Replica, attach

# A question that came too early is kept for so long. Leaders ask again sooner.
EARLY_S: Final = 10.0


@final
class MirroredQueues:
    """All queues of which this node has a copy, by their ids."""

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        placements: Placements,
        numbers: PublishNumbers,
        led: LedQueues,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._placements = placements
        self._numbers = numbers
        self._led = led
        # The leaders that this node follows.
        self._follows: dict[int, str] = {}
        # The newest terms in pending definitions.
        self._pending_terms: dict[int, int] = {}
        # Leaders that asked before this node knew of them, with their terms, and since when.
        self._early: dict[int, tuple[str, int, float]] = {}
        # Queues whose messages this node should have, and lost.
        self._lost: dict[int, Queue] = {}
        # Those with segments that must be read first.
        self._readers: dict[int, HoleReader] = {}

    def tick(self) -> None:
        """Answer the leaders that asked too early."""
        early, self._early = self._early, {}
        for queue_id, (node, term, since) in early.items():
            # The queue may be deleted by now.
            if self._broker.now - since < EARLY_S:
                self._follow(node, queue_id, term, since)

    # The leader that is followed.

    def will_have_leader(self, queue_id: i64, term: i64) -> None:
        """Stop following: pending definitions name a leader of this term. They may come to
        nothing."""
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if placement is not None and term > placement.term:
            self._pending_terms[queue_id] = int(term)
            self._follows.pop(queue_id, None)

    def forget_pending(self) -> None:
        """Let the leaders that this node followed ask again: the pending definitions came to
        nothing."""
        for queue_id in self._pending_terms:
            queue = self._broker.queues_by_id.get(queue_id)
            if queue is not None and queue.placement is not None:
                self._leave(queue.placement.leader, queue_id)
        self._pending_terms = {}

    def _leave(self, node: str, queue_id: i64) -> None:
        packer = Packer()
        packer.number(queue_id)
        self._nodes.tell(node, protocol.LEFT, packer)

    def placed(self, queue: Queue, *, is_new_term: bool) -> None:
        """Follow the leader of the queue's new placement, which may have asked already."""
        if is_new_term:
            self._follows.pop(queue.id, None)
        placement = queue.placement
        if placement is not None and self._pending_terms.get(queue.id, 0) <= placement.term:
            self._pending_terms.pop(queue.id, None)
        early = self._early.pop(queue.id, None)
        if early is not None:
            self._follow(early[0], queue.id, early[1], early[2])

    def on_follow(self, node: str, unpacker: Unpacker) -> None:
        """Answer a leader that asks which messages this node has."""
        queue_id = unpacker.number()
        self._follow(node, queue_id, unpacker.number(), self._broker.now)

    def _follow(self, node: str, queue_id: i64, term: i64, since: float) -> None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if queue is None or placement is None or term > placement.term:
            self._early[queue_id] = (node, int(term), since)
            return
        if not self._may_follow(node, queue_id, term, placement):
            return
        if self._must_read(queue) or _is_settling(queue):
            # What comes again must be behind that on disk.
            self._early[queue_id] = (node, int(term), since)
            return
        # The leader acts on one answer only, so an earlier question must not get another one.
        self._early.pop(queue_id, None)
        self._follows[queue_id] = node
        self._numbers.begin_copy(queue_id)
        if queue.seen is not None:
            queue.seen.begin_anew()
        packer = Packer()
        packer.number(queue_id)
        packer.number(term)
        for line in queue.lines():
            ranges = attach(line, None).indexes()
            packer.number(line.id - queue_id)
            packer.number(len(ranges))
            for first, last in ranges:
                packer.number(first)
                packer.number(last)
        self._nodes.tell(node, protocol.HAVE, packer)

    def _must_read(self, queue: Queue) -> bool:
        """Whether this node reads segments before it knows which messages it has."""
        reader = self._readers.get(queue.id)
        if reader is None:
            reader = HoleReader(queue)
            self._readers[queue.id] = reader
        if reader.is_done():
            del self._readers[queue.id]
            return False
        return True

    def _may_follow(self, node: str, queue_id: i64, term: i64, placement: Placement) -> bool:
        return (
            placement.leader == node
            and placement.term == term
            and queue_id not in self._pending_terms
            and self._nodes.own_id in placement.copies
            and queue_id not in self._led.queues
        )

    def link_lost(self, node: str) -> None:
        """Stop following a leader that cannot be reached any more."""
        for queue_id, leader in list(self._follows.items()):
            if leader == node:
                del self._follows[queue_id]
        for queue_id, (leader, _, _) in list(self._early.items()):
            if leader == node:
                del self._early[queue_id]

    def forget(self, queue_id: i64) -> None:
        """Forget a queue that is deleted."""
        self._numbers.forget(queue_id)
        self._pending_terms.pop(queue_id, None)
        self._follows.pop(queue_id, None)
        self._early.pop(queue_id, None)
        self._lost.pop(queue_id, None)
        self._readers.pop(queue_id, None)

    # The changes that a leader sends.

    def _copy(self, node: str, queue_id: i64, priority: i64) -> Replica | None:
        """The copy that this leader speaks of; None if this node does not follow it."""
        queue = self._broker.queues_by_id.get(queue_id)
        if queue is None or self._follows.get(queue_id) != node:
            self._leave(node, queue_id)
            return None
        return attach(_line(queue, priority), None)

    def on_append(self, node: str, body: bytes) -> None:
        """Store a message. Raises PacketError."""
        came = Append(body)
        copy = self._copy(node, came.queue_id, came.priority)
        if copy is None:
            return
        if came.is_fed:
            copy.fed_until = came.index
        self._numbers.copied(came.queue_id, came.source, came.number, is_old=came.is_fed)
        copy.put(came.message, came.index, came.expires_at, came.deliveries)
        seen = copy.line.queue.seen
        if seen is not None:
            seen.note(came.message, came.priority, came.index)

    def on_ids(self, node: str, unpacker: Unpacker) -> None:
        """Remember the ids of messages that the queue has had."""
        seen = self._seen(node, unpacker.number())
        if seen is not None:
            seen.learn(unpacker.blob())

    def _seen(self, node: str, queue_id: i64) -> SeenIds | None:
        """The remembered ids of a queue of which this node follows that leader."""
        queue = self._broker.queues_by_id.get(queue_id)
        return None if queue is None or self._follows.get(queue_id) != node else queue.seen

    def on_withdrawn(self, node: str, unpacker: Unpacker) -> None:
        """Drop messages that the leader may never have had, together with their ids."""
        queue_id = unpacker.number()
        copy = self._copy(node, queue_id, unpacker.number())
        seen = self._seen(node, queue_id)
        if copy is None or seen is None:
            return
        ranges: list[tuple[int, int]] = []
        while unpacker.has_more():
            first = unpacker.number()
            ranges.append((first, unpacker.number()))
        # The leader has not begun to tell its ids yet.
        seen.keep_old()
        copy.withdraw(ranges)
        seen.begin_anew()

    def on_settled(self, node: str, unpacker: Unpacker) -> None:
        """Drop messages that are settled."""
        queue_id = unpacker.number()
        copy = self._copy(node, queue_id, unpacker.number())
        if copy is not None:
            while unpacker.has_more():
                first = unpacker.number()
                copy.drop(first, unpacker.number())

    def on_count(self, node: str, unpacker: Unpacker) -> None:
        """Note how often a message was delivered."""
        queue_id = unpacker.number()
        copy = self._copy(node, queue_id, unpacker.number())
        if copy is not None:
            index = unpacker.number()
            copy.count(index, unpacker.number())

    def on_fed(self, node: str, unpacker: Unpacker) -> None:
        """Messages before this index are still to come, or all are here."""
        queue_id = unpacker.number()
        copy = self._copy(node, queue_id, unpacker.number())
        if copy is not None:
            copy.missing_until = unpacker.number()
            copy.fed_until = -1
            copy.gap_at = NO_INDEX

    def on_numbers(self, node: str, unpacker: Unpacker) -> None:
        """Note the publishes that the queue has."""
        queue_id = unpacker.number()
        if self._follows.get(queue_id) == node:
            is_complete = unpacker.number() != 0
            seen = self._seen(node, queue_id)
            if is_complete and seen is not None:
                seen.drop_old()
            numbers: dict[int, int] = {}
            while unpacker.has_more():
                source = unpacker.number()
                numbers[source] = unpacker.number()
            self._numbers.replace(queue_id, numbers, is_complete=is_complete)

    # Lost copies.

    def note_lost(self, queue: Queue) -> None:
        """Note that this node should have the queue's messages, and has none."""
        self._lost[queue.id] = queue

    def has_lost(self, queue: Queue) -> bool:
        """Whether this node must not lead the queue, though others think that it has all. If nobody
        else has, the queue was to be deleted, and begins anew."""
        placement = queue.placement
        return queue.id in self._lost and placement is not None and len(placement.in_sync) > 1

    def tell_lost(self) -> None:
        """Tell the controller, until it has taken this node off the list of those in sync."""
        for queue in list(self._lost.values()):
            placement = queue.placement
            if (
                queue.role != ELSEWHERE
                or placement is None
                or self._nodes.own_id not in placement.in_sync
            ):
                del self._lost[queue.id]
            else:
                self._placements.tell_lost(queue)


def _line(queue: Queue, priority: i64) -> Line:
    """The line of this priority."""
    return queue.line if priority == 0 else queue.level(priority)


def _is_settling(queue: Queue) -> bool:
    """Whether messages that a mirror lets go of, as it lacks others before them, wait for the next
    batch."""
    is_settling = False
    for line in queue.lines():
        attach(line, None).close_gap()
        log = line.log
        if log is not None and not is_settling:
            is_withdrawing = any(entry.queue_id == line.id for entry in log.journal.replaced)
            is_settling = is_withdrawing or log.has_ranges()
    return is_settling
