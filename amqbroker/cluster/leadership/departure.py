"""The last steps of a node that stops cleanly, which leave nothing in flight to or from its peers.

    CLOSING    the node finishes its commits and dead letters, and closes its clients. It hands on
               the publishes that it keeps for silent nodes (clients/handed_publishes.py)
    QUIET      peers have stored those changes. The node resigns from the queues that it could
               not hand over, so that their next leaders inherit their state (handover_state.py)
    FLUSHED    its peers have that state, and the acknowledgements of their publishes

A node announces each stage, and continues once the other stopping nodes have reached it too. When a
whole cluster stops, no node therefore leaves while another still needs it. A QUIET node is not
made a queue's leader: only the very next term inherits a state, so an unserved term would lose it.
"""

import json
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.handed_publishes import HandedPublishes
from amqbroker.cluster.leadership.claims import Claims
from amqbroker.cluster.leadership.handover import Handovers
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.core.broker import Broker
from amqbroker.queues.dead_letters.public import blocked_dead_letters
from amqbroker.queues.line import Line
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in, oldest_index
from amqbroker.store.journal.state_records import WHOLE_NODE

RUNNING: Final = 0
CLOSING: Final = 1
QUIET: Final = 2
FLUSHED: Final = 3
# The state record that exists after a stop in which every peer got its acknowledgements. It lists
# the lines that have possible duplicates (`Line.doubtful_until`), as a JSON array of ids.
ANSWERED_RECORD: Final = "publishes-answered"


def _is_doubtful(line: Line) -> bool:
    queue = line.queue
    in_flight = count_in(queue, DEAD_LETTERING) > blocked_dead_letters(queue)
    return queue.placement is None and (in_flight or line.doubtful_until > oldest_index(line))


@final
class Departure:
    """The stages that this node and its peers have reached."""

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        forwarding: Forwarding,
        handed_publishes: HandedPublishes,
        claims: Claims,
        handovers: Handovers,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._forwarding = forwarding
        self._handed_publishes = handed_publishes
        self._claims = claims
        self._handovers = handovers
        self._stage = RUNNING
        self._peer_stages: dict[str, int] = {}
        # Whether each peer that has left has always done so without any kept publishes.
        self._emptied_peers: dict[str, bool] = {}
        self._incarnations: dict[str, int] = {}
        # The two steps of `_flush`, or 0 before each: the journal position that must become
        # durable, and the position of the request that all peers must then acknowledge.
        self._flush_position: i64 = 0
        self._request_position: i64 = 0
        # Whether a running peer may have missed the acknowledgement of a publish.
        self._has_lost_peer = False
        record = broker.journal.state.get(WHOLE_NODE, ANSWERED_RECORD)
        self._has_answered_last_run = record != b""
        if record:
            broker.journal.put_state(WHOLE_NODE, ANSWERED_RECORD, b"")
            doubtful_ids = set(json.loads(record))
            for line in broker.all_lines():
                if line.id not in doubtful_ids:
                    line.doubtful_until = 0

    def may_have_nacked_messages(self) -> bool:
        """Return whether an unreplicated queue may hold a message that a peer has nacked.

        Its publisher may send it again, so the stored copy needs the `redelivered` mark.
        """
        if self._nodes.has_been_ready:
            return True
        # The recovery from a crash has already marked them (clients/answered_publishes.py).
        return self._broker.journal.state.was_stopped_cleanly and not self._has_answered_last_run

    def on_stopping(self, node: str, unpacker: Unpacker) -> None:
        self._peer_stages[node] = int(unpacker.number())
        if self._peer_stages[node] == FLUSHED:
            is_empty = unpacker.has_more() and unpacker.number() != 0
            self._emptied_peers[node] = is_empty and self._emptied_peers.get(node, True)
        self._update_stopping()

    def on_kept_query(self, node: str, _unpacker: Unpacker) -> None:
        self._report_nothing_kept(node)

    def _report_nothing_kept(self, node: str) -> None:
        if self._nodes.is_member(node) and not self._forwarding.has_kept(node):
            packer = Packer()
            for each, is_empty in self._emptied_peers.items():
                if is_empty and (self._nodes.is_up(each) or self._peer_stages.get(each) == FLUSHED):
                    packer.text(each)
            self._nodes.send(node, protocol.NOTHING_KEPT, packer.take())

    def connection_established(self, node: str) -> None:
        incarnation = self._nodes.election.neighbours[node].incarnation
        has_restarted = self._incarnations.get(node, incarnation) != incarnation
        self._incarnations[node] = incarnation
        if not self._nodes.awaited:
            self._emptied_peers.pop(node, None)
        elif has_restarted and self._peer_stages.get(node) != FLUSHED:
            self._emptied_peers[node] = False
        self._peer_stages.pop(node, None)
        self._update_stopping()
        self._request_position = 0

    def connection_lost(self, node: str) -> None:
        if self._stage in (CLOSING, QUIET) and node not in self._peer_stages:
            self._has_lost_peer = True
        if self._peer_stages.get(node) == FLUSHED:
            # Behind a proxy, or if its address is gone, no refused connection would show the stop.
            self._nodes.election.connection_refused(node, self._broker.now)

    def begin(self) -> None:
        """Announce that this node is stopping."""
        self._nodes.is_leaving = True
        self._enter(CLOSING)
        for node in self._nodes.members():
            if not self._nodes.is_up(node):
                self.connection_lost(node)

    def hand_on_publishes(self) -> bool:
        """Continue with the publishes for silent nodes. Return whether no more can be saved."""
        staying = [node for node in self._nodes.connections if node not in self._peer_stages]
        return self._handed_publishes.advance(staying)

    def advance(self) -> bool:
        """Advance once the clients are closed, and return whether the node may stop."""
        if not self.hand_on_publishes():
            return False
        if self._stage == CLOSING and self._forwarding.is_releasing():
            self._request_position = 0
            return False
        if self._stage == CLOSING and self._flush() and not self._claims.has_unacked_settlements():
            self._enter(QUIET)
        if self._stage == FLUSHED and self._handovers.has_active_leader():
            # The controller made this node a leader before it knew of the stop. Resign again.
            self._enter(QUIET)
        if self._stage == QUIET and self._have_peers_caught_up():
            self._forwarding.is_stopping = True
            if self._handovers.resign_all() and self._flush():
                self._enter(FLUSHED)
        return self._stage == FLUSHED and self._have_peers_caught_up()

    def stop(self) -> None:
        """Record how this node has stopped."""
        if self._stage == FLUSHED and not self._has_lost_peer:
            ids = [int(line.id) for line in self._broker.all_lines() if _is_doubtful(line)]
            self._broker.journal.put_state(WHOLE_NODE, ANSWERED_RECORD, json.dumps(ids).encode())

    def _enter(self, stage: int) -> None:
        self._stage = stage
        self._update_stopping()
        self._flush_position = self._request_position = 0
        is_empty = not any(map(self._forwarding.has_kept, self._nodes.election.neighbours))
        for connection in self._nodes.connections.values():
            connection.send(protocol.STOPPING, pack_integers(stage, i64(is_empty)))
            if stage == FLUSHED:
                # A node that has just returned would ask again too late.
                self._report_nothing_kept(connection.id)

    def _update_stopping(self) -> None:
        """List the nodes that must not become leaders.

        While any node is CLOSING, its commits may need a leader, so QUIET nodes stay eligible.
        """
        stages = self._peer_stages | {self._nodes.own_id: self._stage}
        is_busy = any(each == CLOSING and self._nodes.is_up(node) for node, each in stages.items())
        first = FLUSHED if is_busy else QUIET
        self._nodes.stopping = {node for node, each in stages.items() if each >= first}

    def _have_peers_caught_up(self) -> bool:
        stages = self._peer_stages
        return all(stages.get(node, FLUSHED) >= self._stage for node in self._nodes.connections)

    def _flush(self) -> bool:
        """Return whether this stage's writes are durable, and the peers have their acks."""
        journal, connections = self._broker.journal, self._nodes.connections.values()
        if self._flush_position == 0:
            self._flush_position = journal.position
            journal.await_turn()
        if not self._broker.is_durable(self._flush_position):
            return False
        if self._request_position == 0:
            self._request_position = journal.position
            for connection in connections:
                connection.send(protocol.STORAGE_ACK_REQUEST, b"")
        return all(each.peer_seen_position >= self._request_position for each in connections)
