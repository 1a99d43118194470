"""A node begins to lead a mirrored queue, in a new term.

It takes publishes at once. But it gives nothing to anybody until all nodes have told what their
clients have of the queue (claims.py): which consumers there are, which messages they hold, and
which ones they settled that the leader before may not have passed on. All other messages are ready
again."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.remote_sessions import RemoteSessions
from amqbroker.cluster.clients.reservations import RESERVED_S_MAX
from amqbroker.cluster.definitions.log import NONE, Version, read_version
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer, Unpacker, packed
from amqbroker.cluster.membership.election import SILENT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import LedQueues
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.exchanges.base import Table
from amqbroker.message import HELD_ELSEWHERE
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.groups import NO_KEY
from amqbroker.queues.placement import ELSEWHERE, LEADER
from amqbroker.queues.queue import Queue
from amqbroker.queues.replica import attach
from amqbroker.sessions import leader_changes, remote_sessions, revoked, settling
from amqbroker.sessions.ack_timeouts import watch_claim
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.sessions.leader_changes import Claim
from amqbroker.sessions.transaction_buffer import ACK, FAIL, REJECT, REQUEUE
from amqbroker.wire.tables import decode_table

# Instead of the term that follows, for a queue that is deleted, or if it is not known.
NO_TERM: Final = 1 << 62
# What a claim has besides messages. Earlier releases know only the first.
HAS_CONSUMER: Final = 1
HAS_KEYS: Final = 2


@final
class Settled:
    """A message that a client has settled, and got from another leader."""

    __slots__ = (
        "client_id",
        "index",
        "line_id",
        "number",
        "outcome",
        "position",
        "queue_id",
        "term",
    )

    def __init__(
        self,
        queue_id: i64,
        client_id: int,
        number: int,
        outcome: int,
        line_id: i64,
        index: i64,
        position: i64,
    ) -> None:
        self.queue_id: i64 = queue_id
        self.client_id = client_id
        self.number = number
        self.outcome = outcome
        self.line_id: i64 = line_id
        self.index: i64 = index
        # Of our turn in which it was said.
        self.position: i64 = position
        # The term in which its leader was told. Leaders of earlier terms are not to hear of it.
        self.term: i64 = 0

    def place(self) -> tuple[int, int]:
        """The message's line, and its index there."""
        return int(self.line_id), int(self.index)

    def pack(self, term: i64) -> Packer:
        """Write it for the leader of this term."""
        packer = Packer()
        # Nodes of earlier releases read no further than the index.
        outcome = REQUEUE if self.outcome == FAIL else self.outcome
        for number in (self.queue_id, self.client_id, self.number, outcome):
            packer.number(number)
        packer.number(self.line_id)
        packer.number(self.index)
        packer.number(int(self.outcome == FAIL))
        packer.number(term)
        return packer


def gives_back(settled: Settled) -> bool:
    """Whether the message is to be ready again."""
    return settled.outcome in (REQUEUE, FAIL)


def read_settled(unpacker: Unpacker) -> Settled:
    """Read what `pack` wrote before the term. Raises PacketError."""
    numbers = [unpacker.number() for _ in range(6)]
    outcome = FAIL if unpacker.has_more() and unpacker.number() else numbers[3]
    return Settled(numbers[0], numbers[1], numbers[2], outcome, numbers[4], numbers[5], 0)


def say_unheard(link: Link, queue: Queue) -> None:
    """Tell a node that this one has not heard which messages were settled since its last turn."""
    assert queue.placement is not None, queue.name
    link.send(protocol.UNHEARD, packed(queue.id, link.seen, queue.placement.term))


def pack_claim(claim: Claim, term: i64) -> Packer:
    """Write the claim of a client of this node for the queue's leader."""
    packer = Packer()
    for number in (claim.queue.id, term, claim.channel.client.id, claim.channel.number):
        packer.number(number)
    consumer = claim.consumer
    has_keys = claim.queue.groups is not None
    packer.number((0 if consumer is None else HAS_CONSUMER) + (HAS_KEYS if has_keys else 0))
    if consumer is not None:
        packer.text(consumer.tag)
        for number in (consumer.no_ack, consumer.exclusive, consumer.priority, consumer.prefetch):
            packer.number(int(number))
        packer.blob(definitions.encode(consumer.arguments))
    for entry in claim.held:
        packer.number(entry.queue_id)
        packer.number(entry.index)
        if has_keys:
            packer.blob(entry.message.address)
    return packer


@final
class RemoteClaim:
    """The consumer and the messages that a client of another node has."""

    __slots__ = ("arguments", "client_id", "flags", "keys", "node", "number", "places", "tag")

    def __init__(self, node: str, unpacker: Unpacker) -> None:
        """Read it, behind the queue and the term. Raises PacketError."""
        self.node = node
        self.client_id = unpacker.number()
        self.number = unpacker.number()
        self.tag: str | None = None
        # no_ack, exclusive, priority, prefetch
        self.flags: list[int] = []
        self.arguments: Table = {}
        has = unpacker.number()
        if has & HAS_CONSUMER:
            self.tag = unpacker.text()
            self.flags = [unpacker.number() for _ in range(4)]
            self.arguments = dict(decode_table(unpacker.blob(), 0))
        self.places: list[tuple[int, int]] = []
        # The keys of these messages, if the queue has message groups.
        self.keys: dict[tuple[int, int], bytes] = {}
        while unpacker.has_more():
            line_id = unpacker.number()
            self.places.append((line_id, unpacker.number()))
            if has & HAS_KEYS:
                self.keys[self.places[-1]] = unpacker.blob()


@final
class Start:
    """One queue that this node is about to serve."""

    def __init__(self, queue: Queue, term: i64, now: float) -> None:
        self.queue = queue
        self.term: i64 = term
        # The definitions that name this leader; None while they are being applied.
        self.version: Version | None = None
        self.began_at = now


@final
class NewLeader:
    """All queues that this node begins to lead."""

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        led: LedQueues,
        forwarding: Forwarding,
        sessions: RemoteSessions,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._led = led
        self._forwarding = forwarding
        self._sessions = sessions
        self.starting: dict[int, Start] = {}
        # The definitions up to which each node has told all claims, by its present link.
        self._claimed: dict[str, Version] = {}
        # By queue and term, as they may come before this node knows that it leads.
        self._claims: dict[tuple[int, int], list[RemoteClaim]] = {}
        self._own: dict[int, list[Claim]] = {}
        self._settled: dict[int, list[Settled]] = {}

    def begin(self, queue: Queue, term: i64, *, is_forced: bool) -> None:
        """Begin to lead a queue. With `is_forced` an operator wants it, whatever this node has."""
        if queue.seen is not None:
            queue.seen.keep_old()
        for line in queue.lines():
            copy = attach(line, None)
            if not is_forced:
                copy.close_gap()
            copy.begin_term(term)
            copy.copier = queue.copier
        self.starting[queue.id] = Start(queue, term, self._broker.now)
        self._led.queues[queue.id].is_starting = True

    def give_up(self, queue_id: i64, term: i64) -> list[Settled]:
        """Forget this queue: another term begins, or it is deleted (NO_TERM). Returns the messages
        that the next leader is to settle."""
        self.starting.pop(queue_id, None)
        for own in self._own.pop(queue_id, []):
            leader_changes.detach(own)
        for place in list(self._claims):
            if place[0] == queue_id and place[1] < term:
                for claim in self._claims.pop(place):
                    if term == NO_TERM:
                        self._cancel(claim)
        return self._settled.pop(queue_id, [])

    # What clients have.

    def claim_own(self, claims: list[Claim]) -> None:
        """Note the claims of this node's clients."""
        for claim in claims:
            self._own.setdefault(int(claim.queue.id), []).append(claim)

    def on_claim(self, node: str, unpacker: Unpacker) -> None:
        """Note the claim of another node's client."""
        queue_id, term = unpacker.number(), unpacker.number()
        claim = RemoteClaim(node, unpacker)
        queue = self._broker.queues_by_id.get(queue_id)
        if queue is None:
            return
        own_term = remote_sessions.term_of(queue)
        if term < own_term:
            return
        if queue_id not in self.starting and queue.role != ELSEWHERE:
            # The link was broken for a moment.
            places = self._recover(queue, node, claim.client_id, claim.number, claim.places)
            self._join(queue, claim, places)
            for entry in places.values():
                queue.requeue([entry], True)
            queue.wake()
            return
        if queue_id in self.starting or term > own_term:
            # Else this node has started anew, or hands the queue over: the next leader hears of it.
            self._claims.setdefault((queue_id, term), []).append(claim)

    def on_settle(self, node: str, unpacker: Unpacker) -> None:
        """Settle a message for another node's client."""
        settled = read_settled(unpacker)
        # Earlier releases do not say for which term it is.
        self.settle(node, settled, unpacker.number() if unpacker.has_more() else NO_TERM)

    def settle(self, node: str, settled: Settled, term: i64 = NO_TERM) -> None:
        """Settle a message that an earlier leader gave to a client of this node."""
        queue = self._broker.queues_by_id.get(settled.queue_id)
        if queue is None:
            return
        if queue.role == ELSEWHERE:
            placement = queue.placement
            if queue.id in self.starting or placement is None or term > placement.term:
                settled.term = 0 if term == NO_TERM else term
                self._settled.setdefault(int(settled.queue_id), []).append(settled)
            else:
                # That node has yet to hear who leads the queue next, and is to tell it then.
                say_unheard(self._nodes.links[node], queue)
            return
        proxy = self._sessions.proxy(node, settled.client_id)
        channel = None if proxy is None else proxy.channels.get(settled.number)
        place = settled.place()
        tag = None if channel is None else channel.claimed.pop(place, None)
        if channel is not None and tag is not None:
            entry = channel.unacked.take(tag)
            if entry is not None:
                settling.finish(channel, [entry], settled.outcome)
            return
        # The link broke behind the client's word.
        found = self._recover(queue, node, settled.client_id, settled.number, [place])
        for entry in found.values():
            _finish(queue, entry, settled.outcome)

    def _recover(
        self, queue: Queue, node: str, client_id: int, number: int, places: list[tuple[int, int]]
    ) -> dict[tuple[int, int], QueueEntry]:
        """Take the messages that a channel had when its link broke. If their reservation is over,
        they are ready again, or with others."""
        found = self._sessions.reservations.take(node, client_id, number, places)
        # Without terms, a restart may have given an index to another message.
        if queue.placement is not None:
            found.update(_pick(queue, [place for place in places if place not in found]))
        return found

    def _cancel(self, claim: RemoteClaim) -> None:
        """Tell the consumer of a claim that its queue is deleted."""
        proxy = self._sessions.proxy(claim.node, claim.client_id)
        channel = None if proxy is None else proxy.channels.get(claim.number)
        if channel is not None and claim.tag is not None:
            channel.client.cancels.tell(channel, claim.tag)

    # The end of it.

    def on_claimed(self, node: str, unpacker: Unpacker) -> None:
        """Note that a node has told all claims, as of this version of the definitions."""
        if self._nodes.link_to(node) is not None:
            self._claimed[node] = read_version(unpacker)
            self._sessions.reservations.release(node)
            self.look()

    def link_changed(self, node: str) -> None:
        """Let this node tell its claims anew: its link is lost, or new."""
        self._claimed.pop(node, None)

    def applied(self, version: Version) -> None:
        """Note which definitions name this node as the leader: they are applied now."""
        for start in self.starting.values():
            if start.version is None:
                start.version = version

    def look(self) -> None:
        """Serve the queues on which all nodes have told their claims."""
        for start in list(self.starting.values()):
            if start.version is not None and self._have_all_told(start, start.version):
                self._serve(start)

    def _have_all_told(self, start: Start, version: Version) -> bool:
        # Where only one worker may have a message, a member is awaited as after a reset link.
        is_exclusive = start.queue.groups is not None or start.queue.consumers.single_active
        patience_s = RESERVED_S_MAX if is_exclusive else SILENT_S
        for node in self._nodes.members():
            if node == self._nodes.own_id:
                continue
            if self._nodes.link_to(node) is None:
                # Nobody waits longer for a node that cannot be reached.
                if self._broker.now - start.began_at < patience_s:
                    return False
            elif self._claimed.get(node, NONE).is_before(version):
                return False
        return True

    def _serve(self, start: Start) -> None:
        queue = start.queue
        assert queue.role == ELSEWHERE, "it is served already"
        del self.starting[queue.id]
        self._led.queues[queue.id].is_starting = False
        claims = self._claims.pop((int(queue.id), int(start.term)), [])
        own = self._own.pop(int(queue.id), [])
        # Who gave a message back did so before another one was done with it.
        settled = sorted(self._settled.pop(int(queue.id), []), key=gives_back)
        _leave_out(own, claims, settled)
        held: dict[int, list[int]] = {}
        for each in settled:
            held.setdefault(int(each.line_id), []).append(int(each.index))
        for claim in own:
            for entry in claim.held:
                held.setdefault(int(entry.queue_id), []).append(int(entry.index))
        for remote in claims:
            for line_id, index in remote.places:
                held.setdefault(line_id, []).append(index)
        places: dict[tuple[int, int], QueueEntry] = {}
        for line in queue.lines():
            found = attach(line, queue.copier).stand_up(start.term, held.get(int(line.id), []))
            for index, entry in found.items():
                places[(int(line.id), index)] = entry
        queue.role = LEADER
        self._led.queues[queue.id].commit_inherited()
        for claim in own:
            leader_changes.settle_in(claim, places)
        for remote in claims:
            self._join(queue, remote, places)
        # Unless another client has the message now.
        done = [places.pop(each.place(), None) for each in settled]
        _choose_active(queue)
        for entry in places.values():
            entry.line.put_back([entry])
        for each, settled_entry in zip(settled, done, strict=True):
            if settled_entry is not None:
                _finish(queue, settled_entry, each.outcome)
        assert queue.vhost is not None, queue.name
        self._broker.start_expiry(self._broker.vhosts[queue.vhost.name], queue)
        queue.wake()
        for claim in own:
            _revoke_own(claim)
        self._forwarding.send_again(self._nodes.own_id)
        remote_sessions.try_again(self._broker)

    def _join(
        self, queue: Queue, claim: RemoteClaim, places: dict[tuple[int, int], QueueEntry]
    ) -> None:
        """Let the consumer of another node's client go on with its proxy."""
        proxy = self._sessions.proxy(claim.node, claim.client_id)
        channel = None if proxy is None else proxy.channels.get(claim.number)
        if channel is None:
            return
        consumer: ChannelConsumer | None = None
        if claim.tag is not None and claim.tag not in channel.consumers:
            no_ack, exclusive, priority, prefetch = claim.flags
            consumer = ChannelConsumer(
                channel,
                queue,
                claim.tag,
                no_ack != 0,
                exclusive != 0,
                priority,
                prefetch,
                claim.arguments,
            )
            channel.consumers[claim.tag] = consumer
            queue.consumers.had_consumer = True
            queue.consumers.add(consumer)
            self._sessions.reservations.resume(claim.node, claim.client_id, claim.number, consumer)
        refused: list[tuple[int, int]] = []
        for place in claim.places:
            entry = places.pop(place, None)
            if entry is None:
                refused.append(place)
                continue
            tag = channel.next_delivery_tag
            channel.next_delivery_tag = tag + 1
            entry.delivery_tag = tag
            entry.consumer = consumer
            channel.unacked.add(entry)
            channel.claimed[place] = int(tag)
            queue.hand_out(entry)
            if queue.groups is not None:
                queue.groups.hold(entry, claim.keys.get(place, NO_KEY))
            if consumer is not None:
                consumer.unacked += 1
        watch_claim(channel, queue, consumer)
        if refused:
            # A claim may be made twice.
            held = {(int(entry.queue_id), int(entry.index)) for entry in channel.held()}
            lost = [(0, place[0], place[1]) for place in refused if place not in held]
            self._sessions.revoke(claim.node, claim.client_id, claim.number, queue, lost)


def _revoke_own(claim: Claim) -> None:
    """Revoke the deliveries that this claim was not granted."""
    tags = {int(entry.delivery_tag) for entry in claim.held}
    left = [entry for entry in claim.channel.held() if entry.file == HELD_ELSEWHERE]
    revoked.forget(claim.channel, [entry for entry in left if entry.delivery_tag in tags])


def _leave_out(own: list[Claim], claims: list[RemoteClaim], settled: list[Settled]) -> None:
    """Take the messages out of these claims that the same clients have settled since."""
    done = {(each.client_id, each.number, each.place()) for each in settled}
    for claim in own:
        client_id, number = int(claim.channel.client.id), int(claim.channel.number)
        claim.held = [
            entry
            for entry in claim.held
            if (client_id, number, (int(entry.queue_id), int(entry.index))) not in done
        ]
    for remote in claims:
        remote.places = [
            place for place in remote.places if (remote.client_id, remote.number, place) not in done
        ]


def _pick(queue: Queue, places: list[tuple[int, int]]) -> dict[tuple[int, int], QueueEntry]:
    """Take those of these messages that are ready, or wait for their next attempt."""
    found: dict[tuple[int, int], QueueEntry] = {}
    retries = queue.retries
    if retries is not None:
        for place in places:
            waiting = retries.pick(place[0], place[1])
            if waiting is not None:
                found[place] = waiting
    for line in queue.lines():
        for line_id, index in places:
            entry = line.ready.pick(index) if line_id == line.id and line.is_loaded() else None
            if entry is not None:
                found[(line_id, index)] = entry
    return found


def _finish(queue: Queue, entry: QueueEntry, outcome: int) -> None:
    """Settle a message as its client has said."""
    if outcome == ACK:
        entry.line.settle(entry)
    elif outcome == REJECT:
        queue.discard([entry], REJECTED)
    else:
        queue.requeue([entry], outcome == FAIL)


def _choose_active(queue: Queue) -> None:
    """Let the single active consumer go on: it is the one that has messages."""
    consumers = queue.consumers
    if consumers.single_active:
        for consumer in consumers.all:
            if consumer.unacked > 0:
                consumers.active = consumer
                return
