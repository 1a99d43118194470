"""Tells the leaders of mirrored queues about this node's clients: what they have when another node
begins to lead (new_leader.py), and which messages of an earlier leader they settle.

A leader that hands its queue over hears nothing of it any more, and says up to which turn it heard
all (UNHEARD). Then the messages that clients settle wait for the next leader.

The same messages restore the state of clients after a link was reset (clients/reservations.py).
That includes queues with message groups that are not mirrored. Their term is 0.
"""

from __future__ import annotations

from collections import deque
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.log import Version
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.new_leader import NewLeader, Settled, pack_claim, say_unheard
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import EVERYTHING
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.sessions import remote_sessions
from amqbroker.sessions.leader_changes import Claim, detach
from amqbroker.sessions.remote_sessions import is_claimed, term_of

# The first release that takes claims on queues that are not mirrored.
RESERVES_SINCE: Final = 4


@final
class Claims:
    """The claims of one node's clients."""

    def __init__(self, broker: Broker, nodes: Nodes, new_leader: NewLeader) -> None:
        self._broker = broker
        self._nodes = nodes
        self._new_leader = new_leader
        # Settled messages that are not answered, by the node that led the queue.
        self._settled: dict[str, deque[Settled]] = {}
        # By queue: those that its leader did not hear, and the term of that leader.
        self._unheard: dict[int, tuple[int, list[Settled]]] = {}
        # The nodes that have been told all claims since their links were made.
        self._told: dict[str, bool] = {}

    def are_heard(self, queue: Queue) -> bool:
        """Whether the leader of this queue takes claims on it."""
        if queue.placement is not None:
            return True
        return is_claimed(queue) and not self._nodes.lacks_release(RESERVES_SINCE)

    def claim(self, claims: list[Claim]) -> None:
        """Let clients go on with the leaders that their queues have now."""
        nodes, own_id = self._nodes, self._nodes.own_id
        # Of messages that were given back and came again, the first word is of no concern.
        held = {(int(entry.queue_id), int(entry.index)) for each in claims for entry in each.held}
        for node, settled in self._settled.items():
            self._settled[node] = deque([each for each in settled if each.place() not in held])
        self._new_leader.claim_own([each for each in claims if each.queue.leader == own_id])
        for claim in claims:
            queue, channel = claim.queue, claim.channel
            if queue.leader == own_id:
                continue
            if nodes.link_to(queue.leader) is None:
                detach(claim)
                continue
            remote_sessions.follow(channel.client, channel, queue.leader, claim.consumer)
            nodes.tell(queue.leader, protocol.CLAIM, pack_claim(claim, term_of(queue)))

    def all_told(self, version: Version, *, is_awaited: bool) -> None:
        """Tell the rest, and then all nodes that all claims are told, as of these definitions. Of
        those that give no queue another leader nobody waits for that."""
        for node, settled in list(self._settled.items()):
            moved = [each for each in settled if self._is_old_news(each, node)]
            for each in moved:
                settled.remove(each)
                self._tell(each)
        for queue_id, (term, unheard) in list(self._unheard.items()):
            queue = self._broker.queues_by_id.get(queue_id)
            placement = None if queue is None else queue.placement
            if placement is None or placement.term > term:
                del self._unheard[queue_id]
                for each in unheard:
                    self._tell(each)
        packer = Packer()
        version.pack(packer)
        data = packer.take()
        for link in self._nodes.links.values():
            if link.id not in self._told:
                continue
            if is_awaited:
                link.send(protocol.CLAIMED, data)
            else:
                link.send_later(protocol.CLAIMED, data)
        self._new_leader.applied(version)
        self._new_leader.look()

    def link_lost(self, node: str) -> None:
        """Keep all that this node did not answer: it may not have heard it."""
        self._told.pop(node, None)
        for each in self._settled.get(node, ()):
            each.position = EVERYTHING

    def linked(self, node: str) -> None:
        """Tell this node again what it did not answer."""
        self._told[node] = True
        for each in self._settled.pop(node, ()):
            self._tell(each)

    def answered(self, node: str, position: i64) -> None:
        """Forget what this node has done: all up to this position of ours."""
        settled = self._settled.get(node)
        while settled and settled[0].position <= position:
            settled.popleft()

    def settled(self, client_id: int, number: int, entry: QueueEntry, outcome: int) -> None:
        """Note that a client has settled a message. If the leader knows it by a tag, it was told
        already."""
        queue = entry.line.queue
        position = self._position_for(queue)
        settled = Settled(
            queue.id, client_id, number, outcome, entry.queue_id, entry.index, position
        )
        settled.term = term_of(queue)
        if queue.id in self._unheard:
            self._unheard[queue.id][1].append(settled)
        elif entry.deliveries == 0:
            self._tell(settled)
        else:
            self._settled.setdefault(queue.leader, deque()).append(settled)

    def stop_hearing(self, queue: Queue) -> None:
        """Hear no more which messages of this queue are settled: this node leads it no more, or is
        about to hand it over."""
        for link in self._nodes.links.values():
            say_unheard(link, queue)

    def on_unheard(self, node: str, unpacker: Unpacker) -> None:
        """Keep the messages for the next leader that were settled since that turn."""
        queue_id, seen = unpacker.number(), unpacker.number()
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else queue.placement
        if placement is None or placement.leader != node or queue_id in self._unheard:
            return
        # Earlier releases do not say for which term it is.
        if unpacker.has_more() and unpacker.number() < placement.term:
            # It leads the queue again, and was told everything once more.
            return
        unheard: list[Settled] = []
        left: deque[Settled] = deque()
        for each in self._settled.get(node, ()):
            if each.queue_id == queue_id and each.position > seen:
                unheard.append(each)
            else:
                left.append(each)
        self._settled[node] = left
        self._unheard[queue_id] = (int(placement.term), unheard)

    def keep(self, settled: Settled) -> None:
        """Keep a settled message until it is known who leads its queue next."""
        settled.position = EVERYTHING
        self._settled.setdefault(self._nodes.own_id, deque()).append(settled)

    def _position_for(self, queue: Queue) -> i64:
        """The position of this turn, if the queue's leader hears of it. It may have died, and be
        back as a mirror."""
        placement = queue.placement
        life = self._nodes.life_of(queue.leader)
        is_heard = life != 0 if placement is None else life == placement.life
        return self._broker.journal.position if is_heard else EVERYTHING

    def _is_old_news(self, settled: Settled, node: str) -> bool:
        """Whether the queue's leader may not know this, as it was told to `node` in another
        term."""
        queue = self._broker.queues_by_id.get(settled.queue_id)
        return (
            settled.position == EVERYTHING
            or queue is None
            or queue.leader != node
            or term_of(queue) > settled.term
        )

    def _tell(self, settled: Settled) -> None:
        queue = self._broker.queues_by_id.get(settled.queue_id)
        if queue is None or not self.are_heard(queue):
            return
        leader, placement = queue.leader, queue.placement
        if leader == self._nodes.own_id:
            if queue.role != ELSEWHERE or queue.id in self._new_leader.starting:
                self._new_leader.settle(leader, settled)
            else:
                self.keep(settled)
            return
        if placement is not None and placement.term < settled.term:
            self.keep(settled)
            return
        settled.position = self._position_for(queue)
        if settled.position != EVERYTHING:
            settled.term = term_of(queue)
            self._nodes.tell(leader, protocol.SETTLE, settled.pack(settled.term))
        self._settled.setdefault(leader, deque()).append(settled)
