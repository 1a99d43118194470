"""Sends the claims of many clients to a reconnected node over several turns.

Claims must precede the settlements, commands and publishes that they concern (claims.py). All of
those wait while a node is unreachable, so the claims are sent before the handshake completes: the
peer's HELLO is postponed until the last of them.

A client runs no commands between its claims and the end of the handshake (`Client.awaits_peer`).
Otherwise its channel.close would overtake an acknowledgement that is still held.
"""

from collections import deque
from typing import final

from amqbroker.cluster.leadership.claims import Claims
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.leader_changes import collect_claims
from amqbroker.sessions.remote.remote_sessions import term_of


@final
class EarlyClaims:
    """The claims for the queues that one peer leads."""

    def __init__(self, broker: Broker, nodes: Nodes, claims: Claims, node: str) -> None:
        self._broker = broker
        self._nodes = nodes
        self._claims = claims
        self._node = node
        self._unvisited = deque(registry_of(broker).local_clients())
        self._paused: list[Client] = []
        self._queues = [queue for queue in broker.queues_by_id.values() if queue.leader == node]
        self._terms = {int(queue.id): term_of(queue) for queue in self._queues}

    def covers(self, queue: Queue) -> bool:
        """Return whether these claims include a queue. A new term needs new claims."""
        return not queue.deleted and self._terms.get(queue.id) == term_of(queue)

    def send_next(self) -> bool:
        """Send the claims of the next clients, and return whether all have been sent."""
        queues = {int(queue.id): queue for queue in self._queues if self.covers(queue)}
        if not queues:
            return True
        pace = self._nodes.pace
        clients: list[Client] = []
        steps = 0
        while self._unvisited and steps < pace.allowance():
            client = self._unvisited.popleft()
            if client.id in registry_of(self._broker).clients:
                clients.append(client)
                steps += max(len(client.channels), 1)
        pace.spend(steps)
        claims = collect_claims(clients, queues, is_failover=False)
        self._claims.send_claims(claims, handshaking=self._nodes.connections[self._node])
        self._paused.extend(clients)
        return not self._unvisited

    def resume_clients(self) -> None:
        """Resume the paused clients after the handshake has completed or failed."""
        for client in self._paused:
            client.pending_commands.schedule()
