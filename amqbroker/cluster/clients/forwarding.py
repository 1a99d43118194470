"""Publishes across nodes: what this node publishes to queues of the cluster, and what others
publish to those that it leads (outgoing.py)."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.outgoing import (
    AGAIN,
    HAS_ROOM,
    KEPT_BYTES_MAX,
    MUST_COME_IN,
    OLDEST,
    Arrived,
    Outgoing,
    Unanswered,
    read_arrived,
)
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import LedQueue, LedQueues, Publishers
from amqbroker.cluster.replication.publish_numbers import PublishNumbers, source_of
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import Publisher
from amqbroker.message import Message
from amqbroker.queues.dead_letters import has_bcc
from amqbroker.queues.limits import REFUSED
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.wire.properties import EXPIRATION, HEADERS, flags_of

NOBODY: Final = 0
# Instead of a journal position, as REFUSED: the queue cannot say yet whether it refuses a publish.
LATER: Final = -2
# The queue has the message already.
DUPLICATE: Final = -3


@final
class Incoming:
    """The publishes of another node by its present link."""

    def __init__(self, source: i64) -> None:
        self.source: i64 = source
        # The message that came last.
        self.last: Message | None = None
        # The queues to which it has begun with the oldest publish; false for those that have turned
        # one away since.
        self.begun: dict[int, bool] = {}


@final
class Forwarding(Publishers):
    """Both sides of one node."""

    def __init__(
        self, broker: Broker, nodes: Nodes, led: LedQueues, numbers: PublishNumbers
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._led = led
        self._numbers = numbers
        # The number by which this node's publishes are known.
        self._own_source: i64 = source_of(nodes.own_id, nodes.election.life)
        # By the node that leads the queues; this one is among them.
        self._outgoing: dict[str, Outgoing] = {}
        self._number: i64 = 0
        # Queues that this node leads, and of which it has publishes that must come in first.
        self._later: dict[int, bool] = {}
        # Whether something waits for a leader that did not take it.
        self._unsent = False
        self._incoming: dict[str, Incoming] = {}

    # What this node publishes.

    def publish(
        self, queue: Queue, message: Message, publisher: Publisher | None, sequence: i64
    ) -> i64:
        """Publish a message to a queue, wherever that is led; the journal position to wait for, or
        REFUSED."""
        if not self.can_be_led(queue):
            return REFUSED
        position = self._broker.journal.position
        self._number += 1
        turn = self._broker.turn
        flags: i64 = MUST_COME_IN if publisher is None and not turn.may_be_refused else 0
        if turn.may_repeat:
            flags |= AGAIN
        if turn.room_is_known:
            flags |= HAS_ROOM
        kept = Unanswered(self._number, queue, message, flags, position, publisher, sequence)
        outgoing = self._to(queue.leader)
        if queue.leader != self._nodes.own_id:
            outgoing.add(self._nodes.link_to(queue.leader), kept, position)
            self._unsent = self._unsent or kept.sent_at > position
        elif not self._takes(queue) or queue.id in self._later:
            # Until it is known who leads, and behind what waits.
            outgoing.add(None, kept, position)
        else:
            taken = self._take_own(kept, position)
            if taken == REFUSED:
                return REFUSED
            if taken == DUPLICATE and not self._broker.journal.awaits_turn:
                # No mirror is asked, and nothing may be written at this position for a long time.
                return self._broker.journal.covers()
            outgoing.add(None, kept, position)
        return position

    def _take_own(self, kept: Unanswered, position: i64) -> i64:
        source = self._own_source
        publisher = NOBODY if kept.publisher is None else kept.publisher.client_id
        taken = self._admit(kept.queue, kept.message, source, kept.number, kept.flags, publisher)
        if taken == LATER:
            self._later[kept.queue.id] = True
            self._unsent = True
        else:
            kept.sent_at = position
        return taken

    def _to(self, node: str) -> Outgoing:
        found = self._outgoing.get(node)
        if found is None:
            found = Outgoing()
            self._outgoing[node] = found
        return found

    def led_anew(self, queues: dict[int, Queue]) -> None:
        """Send the unanswered publishes to the new leaders of these queues."""
        moved: dict[str, list[Unanswered]] = {}
        for outgoing in self._outgoing.values():
            for kept in outgoing.take(queues):
                if kept.queue.deleted:
                    if kept.is_apart and kept.publisher is not None:
                        kept.publisher.taken(kept.sequence)
                    continue
                moved.setdefault(kept.queue.leader, []).append(kept)
        for node, taken in moved.items():
            self._to(node).put(taken)
            self.send_again(node)

    def forget(self, queue: Queue) -> None:
        """Forget a deleted queue, and its publishes that wait for copies."""
        for node, outgoing in self._outgoing.items():
            self.few_copies(node, queue.id, has_few=False)
            outgoing.forget(queue.id)
        for incoming in self._incoming.values():
            incoming.begun.pop(queue.id, None)

    def send_again(self, node: str) -> None:
        """Give this leader all that it does not have."""
        outgoing = self._outgoing.get(node)
        if outgoing is None:
            return
        position = self._broker.journal.position
        if node == self._nodes.own_id:
            self._later = {}
            for kept in list(outgoing.kept):
                if kept.queue.id in self._later or kept.is_refused:
                    continue
                if kept.sent_at > position and self._takes(kept.queue):
                    kept.flags |= AGAIN
                    # It is answered at this position, even if the queue has it already.
                    self._broker.journal.await_turn()
                    if self._take_own(kept, position) == REFUSED:
                        kept.is_refused = True
                        self._refuse(kept)
                    elif self._led.has_few_copies(kept.queue):
                        self.few_copies(node, kept.queue.id, has_few=True)
            return
        link = self._nodes.link_to(node)
        if link is not None:
            outgoing.send_again(link, position)

    def tick(self, now: float) -> None:
        """Send again what leaders did not take, and refuse what no node will ever take."""
        for outgoing in self._outgoing.values():
            outgoing.look_at_progress(now)
        if not self._unsent:
            return
        self._unsent = False
        for node, outgoing in self._outgoing.items():
            for kept in outgoing.kept:
                if kept.publisher is None and kept.queue.role != ELSEWHERE:
                    continue
                if not kept.is_refused and not self.can_be_led(kept.queue):
                    kept.is_refused = True
                    self._refuse(kept)
            # This node may stay away for long.
            outgoing.drop_refused()
            self.send_again(node)
            self._unsent = self._unsent or any(
                kept.sent_at > self._broker.journal.position for kept in outgoing.kept
            )

    def answered(self, node: str, position: i64) -> None:
        """Forget what this leader has done: all up to this position of ours."""
        outgoing = self._outgoing.get(node)
        if outgoing is not None:
            outgoing.answered(position)

    def seen(self, link: Link) -> None:
        """Go on with a leader that has seen more of what it was sent."""
        outgoing = self._outgoing.get(link.id)
        if outgoing is not None:
            outgoing.go_on(link, self._broker.journal.position)

    def answered_up_to(self) -> i64:
        """The position up to which leaders have answered all publishes; -1 for no limit."""
        limit: i64 = -1
        for outgoing in self._outgoing.values():
            awaited = outgoing.answered_up_to()
            if awaited >= 0 and (limit < 0 or awaited < limit):
                limit = awaited
        return limit

    def has_unsent(self, queue: Queue) -> bool:
        """Whether a publish to this queue is still to be sent to its leader."""
        return self._to(queue.leader).has_unsent(queue.id)

    def is_behind(self) -> bool:
        """Whether so much is under way that publishers wait."""
        return any(outgoing.bytes > KEPT_BYTES_MAX for outgoing in self._outgoing.values())

    def on_turned_away(self, node: str, unpacker: Unpacker) -> None:
        """Refuse a publish for which its queue had no room."""
        number, queue_id = unpacker.number(), unpacker.number()
        outgoing, link = self._outgoing.get(node), self._nodes.link_to(node)
        if outgoing is not None and link is not None:
            position = self._broker.journal.position
            kept = outgoing.turned_away(link, number, queue_id, position)
            if kept is not None:
                self._refuse(kept)

    def on_not_taken(self, node: str, unpacker: Unpacker) -> None:
        """Keep all publishes to a queue that this node does not lead, or not yet."""
        outgoing = self._outgoing.get(node)
        if outgoing is not None:
            outgoing.not_taken(unpacker.number())
            self._unsent = True

    def on_few_copies(self, node: str, unpacker: Unpacker) -> None:
        """Hear that a queue has fewer copies than a confirm needs, or enough again."""
        queue_id = unpacker.number()
        self.few_copies(node, queue_id, has_few=unpacker.number() != 0)

    def few_copies(self, node: str, queue_id: i64, *, has_few: bool) -> None:
        """Act on whether this queue of that leader has fewer copies than a confirm needs."""
        outgoing = self._outgoing.get(node)
        if outgoing is not None:
            for kept in outgoing.few_copies(queue_id, has_few):
                self._refuse(kept)

    def _refuse(self, kept: Unanswered) -> None:
        """Nack a publish of this node's client, or put a dead letter back."""
        if kept.publisher is None:
            self._broker.dead_letters.came_back(kept.message, kept.queue)
        else:
            kept.publisher.refused(kept.sequence)

    # Leaders.

    def can_be_led(self, queue: Queue) -> bool:
        """Whether a node that has the queue's messages is in the cluster. A node that has just
        started does not know the members yet."""
        if self._nodes.election.register is None:
            return True
        if queue.placement is None:
            return queue.leader in self._nodes.links or self._nodes.is_member(queue.leader)
        return any(self._nodes.is_member(node) for node in queue.placement.in_sync)

    def _takes(self, queue: Queue) -> bool:
        """Whether this node takes publishes for the queue."""
        if queue.role != ELSEWHERE:
            return queue.leader == self._nodes.own_id
        led = self._led.queues.get(queue.id)
        return led is not None and led.is_starting

    def _source_of(self, node: str) -> int:
        """The number by which publishes of the present life of another node are known."""
        found = self._nodes.election.neighbours.get(node)
        return source_of(node, 0 if found is None else found.life)

    # Links.

    def link_lost(self, node: str) -> None:
        """Forget what was under way from this node, and keep what was under way to it."""
        self._incoming.pop(node, None)
        outgoing = self._outgoing.get(node)
        if outgoing is not None:
            outgoing.link_lost()
            self._unsent = True

    # What others publish.

    def on_publish(self, node: str, body: bytes) -> None:
        """Take a message for a queue of this node. Raises PacketError."""
        incoming = self._incoming.get(node)
        if incoming is None:
            incoming = Incoming(self._source_of(node))
            self._incoming[node] = incoming
        arrived = read_arrived(body, incoming.last)
        incoming.last = arrived.message
        queue = self._broker.queues_by_id.get(arrived.queue_id)
        if queue is None:
            # It was deleted, and all that was on its way to it with it.
            return
        begun = incoming.begun
        if arrived.flags & OLDEST != 0:
            begun[arrived.queue_id] = True
        if not self._takes(queue):
            begun.pop(arrived.queue_id, None)
        if begun.get(arrived.queue_id, False):
            self._take_theirs(node, incoming, queue, arrived)
        elif arrived.queue_id in begun and arrived.flags & (MUST_COME_IN | HAS_ROOM) == 0:
            self._tell(node, protocol.TURNED_AWAY, arrived.number, queue.id)
        else:
            self._tell(node, protocol.NOT_TAKEN, queue.id)

    def copies_changed(self, queue: Queue, *, has_few: bool) -> None:
        """Tell all who publish to a queue that this node leads: publishes are confirmed when enough
        nodes have them."""
        self.few_copies(self._nodes.own_id, queue.id, has_few=has_few)
        for link in self._nodes.links.values():
            self._tell(link.id, protocol.FEW_COPIES, queue.id, i64(has_few))

    def stop_taking(self, queue: Queue) -> None:
        """Take no more publishes to this queue, which another node is to lead. Those that the next
        leader does not have yet must not count as done."""
        for node, incoming in self._incoming.items():
            if queue.id in incoming.begun:
                del incoming.begun[queue.id]
                self._tell(node, protocol.NOT_TAKEN, queue.id)

    def _take_theirs(self, node: str, incoming: Incoming, queue: Queue, arrived: Arrived) -> None:
        message = arrived.message
        flags = flags_of(message.header)
        if flags & EXPIRATION != 0:
            queue.expect_expiry()
        if flags & HEADERS != 0 and has_bcc(message.header):
            queue.expect_bcc()
        source, number = incoming.source, arrived.number
        taken = self._admit(queue, message, source, number, arrived.flags, NOBODY)
        if taken == REFUSED:
            incoming.begun[arrived.queue_id] = False
            self._tell(node, protocol.TURNED_AWAY, arrived.number, queue.id)
        elif taken == LATER:
            del incoming.begun[arrived.queue_id]
            self._tell(node, protocol.NOT_TAKEN, queue.id)
        elif arrived.flags & AGAIN != 0 and self._led.has_few_copies(queue):
            # It came to an earlier leader.
            self._tell(node, protocol.FEW_COPIES, queue.id, 1)

    def _admit(
        self, queue: Queue, message: Message, source: i64, number: i64, flags: i64, publisher: int
    ) -> i64:
        """Put a publish into a queue that this node leads, once; the position to wait for,
        REFUSED, LATER or DUPLICATE."""
        # What a client of this node has just sent is new.
        is_new = publisher != NOBODY and flags & AGAIN == 0
        led = self._led.queues.get(queue.id)
        if not is_new and self._numbers.has(queue.id, source, number):
            return _duplicate(led)
        must = flags & MUST_COME_IN != 0
        if led is not None and not must:
            if flags & AGAIN != 0 and led.misses_some and (led.is_short or queue.refuses(message)):
                # A mirror that may lead next may have got it from the leader before this one.
                return LATER
            if led.is_short:
                # A duplicate too: the first copy may be on fewer disks than a confirm promises.
                return REFUSED
        if queue.seen is not None and queue.seen.drops(message):
            return _duplicate(led)
        self._led.source = source
        self._led.number = number
        room_was_known = queue.turn.room_is_known
        queue.turn.room_is_known = flags & HAS_ROOM != 0
        if queue.role == ELSEWHERE:
            # Its messages are not ready yet: clients of other nodes may have some.
            assert led is not None, queue.name
            position = led.store(message)
        elif must:
            position = queue.admit_any(message)
        elif flags & AGAIN != 0:
            position = queue.admit(message)
        else:
            position = queue.publish(message, publisher)
        if position != REFUSED and flags & AGAIN != 0 and queue.role != ELSEWHERE:
            queue.mark_redelivered(message)
        queue.turn.room_is_known = room_was_known
        self._led.source = 0
        self._led.number = 0
        if position != REFUSED:
            self._numbers.note(queue.id, source, number)
        return position

    def _tell(self, node: str, kind: int, *numbers: i64) -> None:
        packer = Packer()
        for number in numbers:
            packer.number(number)
        self._nodes.tell(node, kind, packer)


def _duplicate(led: LedQueue | None) -> i64:
    """Answer a publish that the queue has already, once all in-sync replicas have it too."""
    if led is not None:
        led.await_mirrors()
    return DUPLICATE
