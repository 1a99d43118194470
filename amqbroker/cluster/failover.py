"""A node fails, and others lead its queues.

    controller    a leader is gone: it writes a new placement, with a node in sync as the leader of
                  the next term (replication/placement.py)
    all nodes     store it, and apply it once it is committed, like any definition: `placed`
    all nodes     send the new leader the publishes that nobody has confirmed: `applied`
    all nodes     tell it what their clients have of the queue: consumers, unsettled messages
    new leader    takes publishes at once, and serves consumers when all have told (new_leader.py)

Each node is the leader of a mirrored queue, one of its mirrors, or neither:

    leader    has consumers, rules and all messages; `Queue.role` is LEADER
    mirror    has the messages as they are on disk (queues/replica.py)
    neither   knows the definition
"""

from __future__ import annotations

from typing import final

from amqbroker.cluster.claims import Claims
from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.definitions.log import Version
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.new_leader import NO_TERM, NewLeader
from amqbroker.cluster.replication.leader import LedQueues
from amqbroker.cluster.replication.mirror import MirroredQueues
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import ALONE, ELSEWHERE, LEADER, Placement
from amqbroker.queues.queue import Queue
from amqbroker.queues.replica import Replica, attach
from amqbroker.sessions import leader_changes


@final
class Failover:
    """Changes the part of this node in each mirrored queue."""

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        led: LedQueues,
        mirrored: MirroredQueues,
        forwarding: Forwarding,
        new_leader: NewLeader,
        claims: Claims,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._led = led
        self._mirrored = mirrored
        self._forwarding = forwarding
        self._new_leader = new_leader
        self._claims = claims
        # Queues with another leader, or another term, since `applied` was called last.
        self._moved: dict[int, Queue] = {}
        # Whether a mirrored queue was deleted since the last tick.
        self._has_deleted = False

    # A new placement.

    def placed(self, queue: Queue, leader: str, placement: Placement | None) -> None:
        """Apply the placement that the controller has decided."""
        before = queue.placement
        if placement is None:
            # It was moved as a whole, or is as it was.
            queue.leader = leader
            return
        if before is not None and before.version >= placement.version:
            return
        assert before is None or before.term <= placement.term, "a term came back"
        is_new_term = before is not None and placement.term > before.term
        queue.placement = placement
        queue.leader = placement.leader
        self._write_down(queue)
        led = self._led.queues.get(queue.id)
        if before is None:
            self._begin(queue, placement)
        elif is_new_term:
            self._moved[queue.id] = queue
            if led is not None:
                self._stop_leading(queue)
            for settled in self._new_leader.give_up(queue.id, placement.term):
                self._claims.keep(settled)
            if self.is_leader(placement) and not self._mirrored.has_lost(queue):
                self._led.lead(queue, placement)
                is_forced = self._nodes.own_id not in before.in_sync
                self._new_leader.begin(queue, placement.term, is_forced=is_forced)
        elif led is not None:
            led.learn(placement)
        if queue.role == ELSEWHERE:
            if not self._has_copy(placement):
                self._clear(queue)
            else:
                for line in queue.lines():
                    attach(line, queue.copier)
        self._mirrored.placed(queue, is_new_term=is_new_term)

    def applied(self, version: Version) -> None:
        """Let clients go on with the new leaders: all definitions up to this version are
        applied."""
        moved, self._moved = self._moved, {}
        if moved:
            self._forwarding.led_anew(moved)
            self._claims.claim(leader_changes.gather(self._broker, moved, is_failover=True))
        self._claims.all_told(version, is_awaited=bool(moved))

    def linked(self, node: str) -> None:
        """Let clients go on with the queues that this node leads: there is a link to it again."""
        queues = {
            int(queue.id): queue
            for queue in self._broker.queues_by_id.values()
            if queue.leader == node and self._claims.are_heard(queue)
        }
        if queues:
            self._claims.claim(leader_changes.gather(self._broker, queues, is_failover=False))

    def tick(self) -> None:
        """Tell the consumers that waited for a leader of a deleted queue."""
        if self._has_deleted:
            self._has_deleted = False
            leader_changes.cancel_detached(self._broker)

    # The part of this node.

    def is_leader(self, placement: Placement) -> bool:
        """Whether this life of this node is named as the leader."""
        return (
            placement.leader == self._nodes.own_id and placement.life == self._nodes.election.life
        )

    def _has_copy(self, placement: Placement) -> bool:
        """Whether this node is to have the messages, or has those of a node that is away."""
        nodes = self._nodes
        return nodes.own_id in placement.copies or any(
            node in placement.copies and not nodes.is_member(node)
            for node in nodes.election.former_ids
        )

    def restored(self, queue: Queue) -> None:
        """Take a queue that a start has found, with its messages: a node that starts leads
        nothing."""
        if queue.placement is None:
            return
        queue.role = ELSEWHERE
        self._rest(queue)
        if not self._has_copy(queue.placement):
            self._clear(queue)

    def _rest(self, queue: Queue) -> None:
        """Make a copy of all messages that were found."""
        for line in queue.lines():
            copy = attach(line, None)
            copy.begin([])
            copy.lie_down([])

    def made(self, queue: Queue) -> None:
        """Take a new queue: all nodes that are to have copies have them, as it is empty."""
        placement = queue.placement
        if placement is None:
            return
        queue.role = LEADER if self.is_leader(placement) else ELSEWHERE
        if queue.role == LEADER:
            self._led.lead(queue, placement)
        elif self._nodes.own_id in placement.copies:
            for line in queue.lines():
                attach(line, None)
        self._mirrored.placed(queue, is_new_term=True)

    def gone(self, queue: Queue) -> None:
        """Forget a queue that is deleted."""
        self._mirrored.forget(queue.id)
        if queue.placement is None:
            return
        self._has_deleted = True
        self._led.give_up(queue.id)
        self._new_leader.give_up(queue.id, NO_TERM)
        if queue.role == ELSEWHERE:
            self._clear(queue)
        queue.copier = None

    def _write_down(self, queue: Queue) -> None:
        assert queue.vhost is not None, queue.name
        key = definitions.queue_key(queue.vhost.name, queue.name)
        self._broker.journal.define(key, definitions.queue_value(queue))

    def _begin(self, queue: Queue, placement: Placement) -> None:
        """Apply the first placement: until now one node had the queue, and it goes on. Or another
        one has its messages."""
        if queue.role == ALONE:
            queue.role = LEADER
        elif self._has_copy(placement):
            self._rest(queue)
            if self.is_leader(placement):
                self._led.lead(queue, placement)
                self._new_leader.begin(queue, placement.term, is_forced=True)
        if self.is_leader(placement) and queue.role != ELSEWHERE:
            held = self._held(queue)
            for line in queue.lines():
                attach(line, None).begin([entry for entry in held if entry.line is line])
            self._led.lead(queue, placement)

    def _held(self, queue: Queue) -> list[QueueEntry]:
        """The queue's messages that are neither ready nor settled."""
        found = [
            entry
            for holder in self._broker.holders()
            for entry in holder.held()
            if entry.line.queue is queue
        ]
        found.extend(
            [entry for entry in self._broker.dead_letters.entries() if entry.line.queue is queue]
        )
        found.extend(queue.loading_dead_letters())
        return found

    def _stop_leading(self, queue: Queue) -> None:
        """Leave the queue to another node, or to this one in another term."""
        was_open = queue.role != ELSEWHERE
        placement = queue.placement
        assert placement is not None, queue.name
        queue.role = ELSEWHERE
        queue.copier = None
        self._led.give_up(queue.id)
        self._forwarding.stop_taking(queue)
        if not self.is_leader(placement):
            # Otherwise the others would take it for the word of the new term.
            self._claims.stop_hearing(queue)
        if was_open:
            self._lie_down(queue)

    def _lie_down(self, queue: Queue) -> None:
        on_the_way = self._broker.dead_letters.abandon(queue)
        held = leader_changes.leave(self._broker, queue)
        queue.lie_down()
        for line in queue.lines():
            attach(line, queue.copier).lie_down(
                [entry for entry in [*held, *on_the_way] if entry.line is line]
            )

    def close(self, queue: Queue) -> None:
        """Serve this queue no more, but see to it that its mirrors get all messages."""
        queue.role = ELSEWHERE
        self._forwarding.stop_taking(queue)
        self._claims.stop_hearing(queue)
        self._lie_down(queue)

    def _clear(self, queue: Queue) -> None:
        """Drop all messages of a queue of which this node is to have no copy."""
        for line in queue.lines():
            if line.log is not None and isinstance(line.log.witness, Replica):
                line.log.witness.clear()
        if queue.seen is not None:
            queue.seen.clear()
