"""Asks the leaders of queues whether a transaction can be committed, and answers such requests.

The client side is in sessions/transactions/commit_checks.py.

CHECK_COMMIT contains a request number, the client and its channel. Then, for each queue, it has the
queue id and term, a delivery count and {tag, line, index}, and a message count and {body size,
header}. The header is empty unless the queue reads deduplication ids, groups or times from it.

If a leader is unreachable or has been replaced, the commit is retried at the next tick.

A request without deliveries and messages is a barrier (sessions/remote/settlement_waits.py). The
leader replies once the client's proxy has executed the commands that arrived before it.

A request without a client is for dead letters (capacity_checks.py). If the queue has no room for
even one of them, the leader replies a second time, with UNDECIDED, as soon as it has.
"""

from typing import final

from amqbroker.cluster.clients.forwarding import NO_PUBLISHER
from amqbroker.cluster.clients.session_messages import RemoteSessions
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, PacketError, Unpacker, pack_integers
from amqbroker.config.model import MESSAGE_SIZE_BYTES_CAP
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import CommitPart, Committer
from amqbroker.message import Message
from amqbroker.queues.limits.public import fits
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.remote.remote_sessions import term_of
from amqbroker.sessions.transactions.buffer import ACCEPTED, DELIVERY_REVOKED, QUEUE_FULL, UNDECIDED
from amqbroker.sessions.transactions.commit_checks import (
    check_capacity,
    exempt_from_timeout,
    has_capacity_for_new,
)


@final
class PendingCheck:
    """A transaction commit that is waiting for the approval of the leaders of its queues.

    `leaders` pairs each queue with the node that was asked. `awaited_nodes` holds the nodes that
    have not replied.
    """

    def __init__(self, committer: Committer, parts: list[CommitPart]) -> None:
        self.committer = committer
        self.leaders = [(each.queue, each.queue.leader) for each in parts]
        self.awaited_nodes = {node: True for _, node in self.leaders}
        self.must_retry = False

    def is_outdated(self) -> bool:
        """Return whether the check must be repeated because a reply may never arrive, a queue was
        deleted or a leader changed.
        """
        if self.must_retry or self.committer.has_given_up():
            return True
        return any(queue.deleted or queue.leader != node for queue, node in self.leaders)


@final
class ProxyBarrier:
    """A request whose reply waits for the commands that a proxy has received but not executed."""

    def __init__(self, proxy: Client, channel_number: int, terms: dict[Queue, int]) -> None:
        self._proxy = proxy
        self._channel_number = channel_number
        self._terms = terms
        pending = proxy.pending_commands.commands
        self._last_command: object = pending[-1] if pending else None

    def is_reached(self) -> bool:
        """Return whether the proxy has executed or discarded those commands."""
        channel = self._proxy.channels.get(self._channel_number)
        if channel is not None and channel.deferred_commands:
            return False
        return not any(each is self._last_command for each in self._proxy.pending_commands.commands)

    def verdict(self) -> int:
        """Return ACCEPTED, or UNDECIDED if a queue's term has ended in the meantime."""
        for queue, term in self._terms.items():
            if not queue.is_served() or term_of(queue) != term:
                return UNDECIDED
        return ACCEPTED


@final
class CommitChecks:
    """Asks queue leaders whether a local client's transaction can be committed, and answers the
    same request from other nodes.
    """

    def __init__(self, broker: Broker, nodes: Nodes, sessions: RemoteSessions) -> None:
        self._broker = broker
        self._nodes = nodes
        self._sessions = sessions
        self._pending_checks: dict[int, PendingCheck] = {}
        self._last_request_number = 0
        # Whether a queue has been deleted since the pending checks were last examined.
        self.has_deletions = False
        # The refused requests for one dead letter: their number and message, by node and queue.
        self._awaiting_room: dict[tuple[str, Queue], tuple[int, Message]] = {}
        # The barriers that have not been reached, by node and request number.
        self._barriers: dict[tuple[str, int], ProxyBarrier] = {}

    # Commits of local clients.

    def request(self, committer: Committer, parts: list[CommitPart]) -> None:
        """Ask the leader of each queue in `parts` whether the transaction can be committed.

        If `parts` is empty or a leader is unreachable, the commit is retried at the next tick.
        """
        self._last_request_number += 1
        check = PendingCheck(committer, parts)
        self._pending_checks[self._last_request_number] = check
        if not parts or any(
            self._nodes.connection_to(node) is None for node in check.awaited_nodes
        ):
            check.must_retry = True
            return
        for node in check.awaited_nodes:
            packer = Packer()
            for number in (
                self._last_request_number,
                committer.client_id,
                committer.channel_number,
            ):
                packer.number(number)
            for part in parts:
                if part.queue.leader == node:
                    _pack_commit_part(packer, part)
            self._nodes.send(node, protocol.CHECK_COMMIT, packer.take())

    def on_check_reply(self, node: str, unpacker: Unpacker) -> None:
        """Process a leader's reply to a commit check. Raises PacketError if the reply is
        malformed.
        """
        number, verdict = unpacker.number(), unpacker.number()
        if verdict not in (UNDECIDED, ACCEPTED, QUEUE_FULL, DELIVERY_REVOKED):
            raise PacketError(f"unknown commit verdict {verdict}")
        check = self._pending_checks.get(number)
        if check is None:
            if verdict == UNDECIDED:
                self._broker.dead_letters.should_retry = True
            return
        check.awaited_nodes.pop(node, None)
        if verdict == UNDECIDED:
            check.must_retry = True
        elif verdict != ACCEPTED or not (check.awaited_nodes or check.is_outdated()):
            del self._pending_checks[number]
            check.committer.on_verdict(verdict)

    def connection_lost(self, node: str) -> None:
        """Mark all checks that involve `node` for retry."""
        self._barriers = {key: each for key, each in self._barriers.items() if key[0] != node}
        for check in self._pending_checks.values():
            if any(leader == node for _, leader in check.leaders):
                check.must_retry = True

    def tick(self) -> None:
        """Retry the commits whose checks can no longer complete."""
        self.has_deletions = False
        for number, check in list(self._pending_checks.items()):
            if check.is_outdated():
                del self._pending_checks[number]
                check.committer.on_verdict(UNDECIDED)

    # Commits of remote clients.

    def on_check_request(self, node: str, unpacker: Unpacker) -> None:
        """Answer another node's commit check. Raises PacketError."""
        number = unpacker.number()
        verdict = self._decide_verdict(node, number, unpacker)
        if (node, number) not in self._barriers:
            self._reply(node, number, verdict)

    def end_turn(self) -> None:
        """Answer the barriers that have been reached, and notify the nodes whose dead letters wait
        for a queue that now has room.
        """
        if self._barriers:
            for request_key, barrier in list(self._barriers.items()):
                if barrier.is_reached():
                    del self._barriers[request_key]
                    self._reply(request_key[0], request_key[1], barrier.verdict())
        if not self._awaiting_room:
            return
        for key, request in list(self._awaiting_room.items()):
            node, queue = key
            if queue.deleted or not queue.is_served() or fits(queue, request[1], False):
                del self._awaiting_room[key]
                self._reply(node, request[0], UNDECIDED)

    def _reply(self, node: str, number: int, verdict: int) -> None:
        self._nodes.send(node, protocol.COMMIT_CHECKED, pack_integers(number, verdict))

    def _decide_verdict(self, node: str, number: int, unpacker: Unpacker) -> int:
        client_id, channel_number = unpacker.number(), unpacker.number()
        proxy = self._sessions.proxy(node, client_id)
        channel = None if proxy is None else proxy.channels.get(channel_number)
        tags: list[int] = []
        terms: dict[Queue, int] = {}
        has_messages = False
        while unpacker.has_more():
            queue = self._broker.queues_by_id.get(unpacker.number())
            term = unpacker.number()
            tags.extend(_read_tags(unpacker, channel))
            messages = _read_messages(unpacker)
            if queue is None or not queue.is_served() or term_of(queue) != term:
                return UNDECIDED
            terms[queue] = term
            has_messages = has_messages or bool(messages)
            if client_id == NO_PUBLISHER:
                # Dead letters wait for room, so the ledger does not count them as refused.
                if not has_capacity_for_new(queue, messages, are_published=False):
                    if len(messages) == 1:
                        self._awaiting_room[(node, queue)] = (number, messages[0])
                    return QUEUE_FULL
            elif not check_capacity(queue, messages, channel):
                return QUEUE_FULL
        if proxy is not None and not tags and not has_messages:
            barrier = ProxyBarrier(proxy, channel_number, terms)
            if not barrier.is_reached():
                self._barriers[(node, number)] = barrier
        is_held = not tags or (channel is not None and exempt_from_timeout(channel, tags))
        return ACCEPTED if is_held else DELIVERY_REVOKED


def _pack_commit_part(packer: Packer, part: CommitPart) -> None:
    queue = part.queue
    packer.number(queue.id)
    packer.number(term_of(queue))
    packer.number(len(part.deliveries))
    for entry in part.deliveries:
        for number in (entry.leader_tag(), entry.queue_id, entry.index):
            packer.number(number)
    reads_headers = bool(queue.admissions or queue.rules.schedule_header or queue.has_groups())
    packer.number(len(part.messages))
    for message in part.messages:
        packer.number(len(message.body))
        packer.blob(message.header if reads_headers or queue.has_delivery_time(message) else b"")


def _read_tags(unpacker: Unpacker, channel: Channel | None) -> list[int]:
    """Read a list of deliveries, and return their delivery tags on the proxy's channel.

    A message that an earlier leader delivered was given a new tag when the client reclaimed it. If
    the client could not reclaim the message, its tag is 0.
    """
    tags: list[int] = []
    for _ in range(unpacker.number()):
        tag = unpacker.number()
        message_key = (unpacker.number(), unpacker.number())
        if tag == 0 and channel is not None:
            tag = channel.in_cluster().claimed_tags.get(message_key, 0)
        tags.append(tag)
    return tags


def _read_messages(unpacker: Unpacker) -> list[Message]:
    """Read message sizes and headers, and return placeholder messages with zero-filled bodies."""
    messages: list[Message] = []
    bodies: dict[int, bytes] = {}
    for _ in range(unpacker.number()):
        size = unpacker.number()
        if not 0 <= size <= MESSAGE_SIZE_BYTES_CAP:
            raise PacketError(f"invalid body size in commit check: {size} bytes")
        if size not in bodies:
            bodies[size] = bytes(size)
        messages.append(Message(0, b"", 0, unpacker.blob(), bodies[size], False))
    return messages
