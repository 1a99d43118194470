"""Sends and handles the inter-node messages of remote sessions.

In a remote session, a proxy on a queue's leader runs commands for a client of another node. The
proxy side is in sessions/remote/proxies.py, and the client side in
sessions/remote/remote_sessions.py.

SESSION opens a session and identifies the client. SESSION_BYTES carries frames in both directions,
SESSION_CREDIT grants credit for the bytes that the client has consumed, and SESSION_END closes the
session. Direct replies need no session.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, final, override

from librt.strings import read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.auth.users import INTERNAL, parse_qualified_name
from amqbroker.cluster.clients.in_transit import InTransit
from amqbroker.cluster.clients.lost_deliveries import LostDeliveries
from amqbroker.cluster.clients.receipts import Receipts
from amqbroker.cluster.clients.reservations import Reservations
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.pace import STEPS_PER_SESSION_END
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.session import OpenSession, PrefetchGrant, Revocation
from amqbroker.cluster.transport.packing import Packer, PacketError, Unpacker, pack_integers
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import SessionsApi
from amqbroker.errors import not_allowed
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.sessions.client import Client
from amqbroker.sessions.consume.ack_timeouts import note_uncommitted
from amqbroker.sessions.consume.reply_to import deliver_reply
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote import proxies, remote_sessions
from amqbroker.sessions.remote.prefetch_credit import Grant
from amqbroker.wire import methods as m
from amqbroker.wire.handshake import ClientHello

# Further deliveries start a new packet, because the peer holds a packet twice while decoding it.
DELIVERY_PACKET_BYTES: Final = 2 * 1024 * 1024


@final
class RemoteSessions(SessionsApi):
    """Sends and receives remote-session messages, and tracks the local proxies that act for clients
    of other nodes.
    """

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._registry = registry_of(broker)
        self._nodes = nodes
        self._proxies: dict[str, dict[int, Client]] = {}
        # The proxies of lost connections that remain to be closed, by node. They get no deliveries.
        self.lost_proxies: dict[str, deque[Client]] = {}
        # The steps that the sessions ended in this turn will cost each peer, since the last split.
        self._ending_steps: dict[str, int] = {}
        self.reservations = Reservations(broker, nodes)
        self.in_transit = InTransit(broker, nodes)
        self.lost_deliveries = LostDeliveries(broker.journal, nodes)
        self.receipts = Receipts(broker.output_budgets, nodes)

    def proxy(self, node: str, client_id: int) -> Client | None:
        """Return the proxy for a client of `node`, if there is one."""
        return self._proxies.get(node, {}).get(client_id)

    def proxies_of(self, node: str) -> list[Client]:
        return list(self._proxies.get(node, {}).values())

    # Outgoing messages.

    @override
    def report_input_delay(self, node: str, client_id: int, delay_ms: int) -> None:
        """Notify a client's proxy on `node` how long the client's next command has been waiting on
        this node.

        `delay_ms` is 0 if no command is waiting.
        """
        self._nodes.send(node, protocol.SESSION_DELAY, pack_integers(client_id, delay_ms))

    @override
    def open_session(
        self,
        node: str,
        client_id: int,
        name: str,
        host: str,
        user: str,
        vhost: str,
        hello: ClientHello | None,
        own_queue: str,
    ) -> None:
        session = OpenSession(client_id, name, host, user, vhost)
        session.own_queue = own_queue
        if hello is not None:
            session.describe_client(hello)
        self._nodes.send(node, protocol.SESSION, session.pack())

    @override
    def settle_when_received(self, node: str, client_id: int, entry: QueueEntry) -> None:
        self.in_transit.add(node, client_id, entry)

    @override
    def await_reserved_consumers(self, queue: Queue, action: Callable[[], None]) -> bool:
        return self.reservations.await_reserved_consumers(queue, action)

    @override
    def requeue_interrupted(self, queue: Queue) -> None:
        self.in_transit.requeue_interrupted(queue)

    @override
    def note_unheld_delivery(self, node: str, client_id: int) -> None:
        self.lost_deliveries.note_delivery(node, client_id)

    @override
    def report_uncommitted(self, node: str, client_id: int, number: int, tags: list[int]) -> None:
        packer = Packer()
        packer.numbers([client_id, number, *tags])
        self._nodes.send(node, protocol.SESSION_UNCOMMITTED, packer.take())

    @override
    def grant_prefetch(
        self, node: str, client_id: int, channel: i64, amount: i64, mode: i64, elsewhere: i64
    ) -> None:
        message = PrefetchGrant(client_id, Grant(channel, amount, mode, elsewhere))
        self._nodes.send(node, protocol.SESSION_PREFETCH, message.pack())

    @override
    def name_worker(self, node: str, client_id: int, name: str) -> None:
        """Send the name of a Celery worker to its proxy."""
        packer = Packer()
        packer.number(client_id)
        packer.text(name)
        self._nodes.send(node, protocol.SESSION_WORKER, packer.take())

    @override
    def send(self, node: str, client_id: int, data: bytes) -> None:
        """Send frames to a client's proxy, or from a proxy to its client."""
        connection = self._nodes.connections.get(node)
        if connection is not None:
            out = connection.begin(protocol.SESSION_BYTES, 8 + len(data))
            write_i64_be(out, client_id)
            out.write(data)

    @override
    def grant_credit(self, node: str, client_id: int, size: i64) -> None:
        """Grant a proxy credit for the bytes that its client has consumed."""
        self._nodes.send(node, protocol.SESSION_CREDIT, pack_integers(client_id, size))

    @override
    def end(self, node: str, client_id: int) -> None:
        """Notify `node` that a client's session has ended."""
        steps, connection = self._ending_steps.get(node, 0), self._nodes.connections.get(node)
        if steps >= self._nodes.pace.steps_per_turn and connection is not None:
            connection.split_packet()
            steps = 0
        self._ending_steps[node] = steps + STEPS_PER_SESSION_END
        self._nodes.send(node, protocol.SESSION_END, pack_integers(client_id))

    @override
    def dismiss(self, node: str, client_id: int) -> None:
        """Notify `node` that a client is closed for maintenance, and after which packet."""
        connection = self._nodes.connections.get(node)
        if connection is not None:
            body = pack_integers(client_id, connection.seen_position)
            connection.send(protocol.SESSION_DISMISSED, body)
            connection.dismissal_position = self._broker.journal.position

    @override
    def revoke_entries(
        self, node: str, client_id: int, number: int, entries: list[QueueEntry]
    ) -> None:
        """Revoke deliveries that a proxy's channel held. All entries must be from one queue."""
        proxy = self.proxy(node, client_id)
        channel = None if proxy is None else proxy.channels.get(number)
        if channel is None:
            return
        deliveries: list[tuple[int, int, int]] = []
        for entry in entries:
            tag, message_key = int(entry.delivery_tag), (int(entry.queue_id), int(entry.index))
            # The client's node does not know the tag of a message reclaimed after a failover, so
            # send 0.
            is_claimed = channel.in_cluster().claimed_tags.get(message_key) == tag
            deliveries.append((0 if is_claimed else tag, message_key[0], message_key[1]))
        self.revoke(node, client_id, number, entries[0].line.queue, deliveries)

    def revoke(
        self,
        node: str,
        client_id: int,
        number: int,
        queue: Queue,
        deliveries: list[tuple[int, int, int]],
    ) -> None:
        """Notify a client's node that `deliveries`, given as (tag, line id, index), are revoked.

        The notice is sent separately from the session's AMQP frames, which stall while the client
        is not reading.
        """
        message = Revocation(client_id, number, int(queue.id), remote_sessions.term_of(queue))
        message.deliveries = deliveries
        self._nodes.send(node, protocol.REVOKED, message.pack())

    def end_turn(self) -> None:
        """Send the frames that each proxy produced in this turn to the node of the proxy's
        client.
        """
        if self._ending_steps:
            self._ending_steps = {}
        self.receipts.send_if_due()
        if self._registry.credits_to_report:
            changed, self._registry.credits_to_report = self._registry.credits_to_report, []
            for credit in changed:
                credit.report()
        outputs = self._registry.clients_with_output
        if any(client.proxy_for for client in outputs):
            self._registry.clients_with_output = [
                client for client in outputs if not client.proxy_for
            ]
            for proxy in outputs:
                # Output from before a connection failure must not leak into the next session.
                if proxy.proxy_for and self.proxy(proxy.proxy_for, proxy.id) is proxy:
                    self._send_output(proxy)
        self.in_transit.mark_sent()

    def _send_output(self, proxy: Client) -> None:
        connection, size = self._nodes.connections.get(proxy.proxy_for), proxy.output.size()
        pieces = proxies.take_output(proxy)
        if pieces and connection is not None:
            if connection.writer.size() > DELIVERY_PACKET_BYTES:
                connection.split_packet()
            write_i64_be(connection.begin(protocol.SESSION_BYTES, 8 + size), proxy.id)
            for piece in pieces:
                connection.writer.write(bytes(piece))
            self.receipts.count_sent(proxy.proxy_for, size)

    @override
    def reply(self, node: str, key: str, message: Message) -> bool:
        nodes = self._nodes
        if node == nodes.own_id or node not in nodes.election.neighbours:
            return False
        # Even a node that is no longer awaited must learn which requesters have missed a reply.
        packer = Packer()
        packer.text(key)
        for part in (message.address, message.header, message.body):
            packer.blob(part)
        self.lost_deliveries.send_reply(node, key, packer.take())
        return nodes.is_up(node) or nodes.may_have_clients(node)

    # Incoming messages.

    def on_session(self, node: str, unpacker: Unpacker) -> None:
        """Open a proxy for another node's client."""
        session = OpenSession.read(unpacker)
        client_id, name, host, user = session.client_id, session.name, session.host, session.user
        proxy = proxies.open_proxy(
            self._broker, node, client_id, name, host, user, session.vhost, session.properties
        )
        if proxy is None:
            self._refuse_if_external(node, client_id, user)
            self.end(node, client_id)
            return
        if proxy.hello is not None:
            proxy.hello.consumer_cancel_notify = session.consumer_cancel_notify
        proxy.own_queue = session.own_queue
        self._proxies.setdefault(node, {})[client_id] = proxy

    def _refuse_if_external(self, node: str, client_id: int, qualified_name: str) -> None:
        """Close the connection of an external user whom this node does not accept.

        The client's command would otherwise wait for ever. For an unknown internal user or virtual
        host, waiting is correct, because the definition is on its way to this node.
        """
        source, name, _, _ = parse_qualified_name(qualified_name)
        if source != INTERNAL and self._broker.authenticators.find_user(qualified_name) is None:
            error = not_allowed(
                f"node '{self._nodes.name_of(self._nodes.own_id)}' does not accept user '{name}': "
                f"it lacks the setting auth.{source} or has an internal user of that name"
            )
            close = m.ConnectionClose(error.code, error.reply_text, 0, 0)
            self.send(node, client_id, m.encode_method(0, close))

    def on_session_bytes(self, node: str, body: bytes) -> None:
        """Pass frames to a proxy, or from a proxy to its local client. Raises PacketError."""
        if len(body) < 8:
            raise PacketError("session frames without a client id")
        client_id, data = int(read_i64_be(body, 0)), body[8:]
        proxy = self.proxy(node, client_id)
        if proxy is not None:
            proxy.receive(data)
            if proxy.pending_commands.commands and proxies.run_urgent_commands(proxy):
                # The following packets wait for the next turn instead.
                self._nodes.pace.spend(self._nodes.pace.steps_per_turn)
            return
        self.receipts.count_received(node, len(data))
        client = self._registry.clients.get(client_id)
        if client is not None:
            remote_sessions.on_proxy_output(client, node, data)

    def on_session_dismissed(self, node: str, unpacker: Unpacker) -> None:
        """Note that a proxy's client is closed for maintenance."""
        proxy = self.proxy(node, unpacker.number())
        if proxy is not None:
            proxy.is_dismissed = True
            proxy.suspend_deliveries(True)
            self.in_transit.client_dismissed(node, proxy.id, unpacker.number())

    def on_seen_position(self, node: str, unpacker: Unpacker) -> None:
        incarnation, position = unpacker.number(), unpacker.number()
        is_own = incarnation == self._nodes.election.incarnation
        self.in_transit.end_interruption(node, position if is_own else 0)

    def on_session_worker(self, node: str, unpacker: Unpacker) -> None:
        """Name a proxy after the Celery worker that its client is."""
        proxy = self.proxy(node, unpacker.number())
        if proxy is not None and proxy.hello is not None:
            proxy.hello.worker_name = unpacker.text()

    def on_session_delay(self, node: str, unpacker: Unpacker) -> None:
        proxy = self.proxy(node, unpacker.number())
        delay_ms = unpacker.number()
        if proxy is not None:
            proxy.pending_commands.next_command_arrived_at = (
                self._broker.now - delay_ms / 1000 if delay_ms > 0 else 0.0
            )

    def on_session_credit(self, node: str, unpacker: Unpacker) -> None:
        """Give a proxy credit for the bytes that its client has consumed."""
        proxy = self.proxy(node, unpacker.number())
        if proxy is not None:
            proxies.grant_credit(proxy, unpacker.number())

    def on_session_prefetch(self, node: str, unpacker: Unpacker) -> None:
        """Pass prefetch credit to a proxy, behind the commands that it has already received."""
        message = PrefetchGrant.read(unpacker)
        proxy, grant = self.proxy(node, message.client_id), message.grant
        if proxy is not None and proxy.pending_commands.commands:
            proxy.pending_commands.commands.append(grant)
        elif proxy is not None:
            proxy.run([grant], ignores_budget=True)

    def on_session_uncommitted(self, node: str, unpacker: Unpacker) -> None:
        """Note the deliveries that a proxy's client has settled in a transaction."""
        proxy = self.proxy(node, unpacker.number())
        channel = None if proxy is None else proxy.channels.get(unpacker.number())
        if channel is not None:
            tags: list[int] = []
            while unpacker.has_more():
                tags.append(unpacker.number())
            note_uncommitted(channel, tags)

    def on_session_end(self, node: str, unpacker: Unpacker) -> None:
        """Close a proxy, or the remote session of a local client."""
        client_id = unpacker.number()
        self._nodes.pace.spend(STEPS_PER_SESSION_END)
        self._close_local_end(node, client_id)

    def abort_proxy(self, proxy: Client) -> None:
        """Close a proxy. The client's node then retries all unanswered commands."""
        self.end(proxy.proxy_for, proxy.id)
        self._close_local_end(proxy.proxy_for, proxy.id)

    def _close_local_end(self, node: str, client_id: int) -> None:
        proxy = self._proxies.get(node, {}).pop(client_id, None)
        if proxy is not None:
            self._close_proxy(proxy)
            return
        client = self._registry.clients.get(client_id)
        if client is not None:
            remote_sessions.on_session_lost(client, node)

    def _close_proxy(self, proxy: Client) -> None:
        self._registry.remove_client(proxy)
        proxy.on_socket_closed()

    def on_reply(self, _node: str, unpacker: Unpacker) -> None:
        """Deliver a direct reply."""
        requester = self._registry.reply_consumers.get(unpacker.text())
        address, header, body = unpacker.blob(), unpacker.blob(), unpacker.blob()
        if requester is not None:
            deliver_reply(requester, Message(0, address, 0, header, body, False))

    # Peer connections.

    def connection_lost(self, node: str) -> None:
        """Close all sessions with `node`, and reserve the messages and consumers of its clients.

        Many proxies are closed over several turns, as if the loss had been noticed later.
        """
        self.receipts.connection_lost(node)
        lost = self._proxies.pop(node, {}).values()
        if lost:
            for proxy in lost:
                proxy.pending_commands.close()
                proxy.suspend_deliveries(True)
            self.lost_proxies.setdefault(node, deque()).extend(lost)
            self._close_lost_proxies(node, self._nodes.pace.allowance())
        self.in_transit.connection_lost(node)
        for client in list(self._registry.clients.values()):
            remote_sessions.on_session_lost(client, node)

    def resume(self) -> None:
        """Settle the received no-ack deliveries, and continue closing lost proxies and releasing
        reservations.
        """
        self.in_transit.settle_received()
        if self.lost_proxies:
            for node in list(self.lost_proxies):
                self._close_lost_proxies(node, self._nodes.pace.allowance())
        self.reservations.resume()
        if self.in_transit.interrupted:
            for node in list(self.in_transit.interrupted):
                if not self.reservations.awaits(node):
                    self.in_transit.end_interruption(node)

    def _close_lost_proxies(self, node: str, steps_max: int) -> None:
        """Close the next proxies. Each channel counts as one step."""
        waiting, pace = self.lost_proxies[node], self._nodes.pace
        batch: list[Client] = []
        steps = 0
        while waiting and steps < steps_max:
            batch.append(waiting.popleft())
            steps += max(len(batch[-1].channels), 1)
        pace.spend(steps)
        if waiting:
            pace.postpone()
        else:
            del self.lost_proxies[node]
        self.reservations.reserve(node, batch)
        for proxy in batch:
            self._close_proxy(proxy)
