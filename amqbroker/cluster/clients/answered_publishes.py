"""Finds the messages of unreplicated backlogs that no peer can nack any more.

If this node crashes, its peers nack the publishes that it has not acknowledged. Those that it has
stored must then be marked as redelivered, even beyond the horizon (queues/replication/horizon.py).
"""

from itertools import islice
from typing import final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.core.broker import Broker
from amqbroker.queues.replication.horizon import Horizon


@final
class AnsweredPublishes:
    """Works in rounds: note the ends of the lines, wait until they are durable, and then until all
    members have seen a later packet, which carries the acknowledgements.
    """

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._ends: list[tuple[Horizon, int]] = []
        self._durable_position: i64 = 0
        self._seen_position: i64 = 0

    def tick(self) -> None:
        """Take the next step. This node must not be cut off."""
        journal, grown = self._broker.journal, self._broker.context.horizons.grown
        if not self._ends:
            for horizon in list(islice(grown, self._nodes.pace.steps_per_turn)):
                self._ends.append((horizon, grown.pop(horizon)))
            if self._ends:
                self._durable_position, self._seen_position = journal.position, 0
                journal.await_turn()
        elif self._broker.is_durable(self._durable_position):
            self._seen_position = self._seen_position or journal.position
            if self._poll_peers():
                for horizon, end in self._ends:
                    horizon.set_answered_until(end)
                self._ends = []

    def _poll_peers(self) -> bool:
        nodes = self._nodes
        have_seen = all(node == nodes.own_id or nodes.is_up(node) for node in nodes.members())
        for connection in nodes.connections.values():
            if connection.peer_seen_position < self._seen_position:
                connection.send(protocol.STORAGE_ACK_REQUEST, b"")
                have_seen = False
        return have_seen
