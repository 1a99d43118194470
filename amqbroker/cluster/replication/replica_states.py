"""The reports in which each node lists its replicas that may be incomplete.

A replica is trusted while its node keeps running, because the node knows what it has stored. After
a restart the disk may have lost writes, so the replica is unverified until a leader has brought it
up to date. Nodes report such replicas to all peers, so that any of them can choose a leader as soon
as it becomes the controller (succession.py).

A node sends its full list once on each connection, when it has the cluster's definitions, and then
every change. A replica that is not in the list is trusted.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.message import TERM_BITS
from amqbroker.queues.queue import Queue
from amqbroker.queues.streams.public import stream_of

# The conditions of a replica.
TRUSTED: Final = 0  # it has everything that its node has acknowledged
UNVERIFIED: Final = 1  # it may end too early, but has no holes
DAMAGED: Final = 2  # it is known to lack data


@final
class ReplicaState:
    """A replica's condition, and how much of the queue's history it has received without a gap.

    `ends` maps each priority to the index that follows the last message received. `checkpoint` is
    the serial number of a stream's checkpoint, and `message_count` the number of messages held.
    """

    __slots__ = ("checkpoint", "condition", "ends", "message_count")

    def __init__(
        self, condition: int, ends: dict[int, int], checkpoint: int = 0, message_count: int = 0
    ) -> None:
        self.condition = condition
        self.ends = ends
        self.checkpoint = checkpoint
        self.message_count = message_count

    def term(self) -> int:
        """Return the last term whose leader has brought this replica up to date."""
        return max(self.ends.values(), default=0) >> TERM_BITS

    def progress(self) -> tuple[int, int, int, int]:
        """Return a key that orders the replicas of one queue from the oldest to the newest.

        All replicas receive a term's changes in the same order, and its indexes start at 0 in each
        line. Their sum is thus the number of its messages that a replica has received. Of two
        replicas that have received the same messages, the one that holds fewer is newer.
        """
        term = self.term()
        start = term << TERM_BITS
        received = sum([end - start for end in self.ends.values() if end >= start])
        return term, received, self.checkpoint, -self.message_count

    def pack(self, packer: Packer) -> None:
        """Encode the state for a message or a disk record."""
        for number in (self.condition, self.checkpoint, self.message_count):
            packer.number(number)
        pack_indexes(packer, self.ends)


TRUSTED_STATE: Final = ReplicaState(TRUSTED, {})


def read_state(unpacker: Unpacker) -> ReplicaState:
    """Decode the output of `ReplicaState.pack`. Raises PacketError."""
    condition, checkpoint, message_count = unpacker.number(), unpacker.number(), unpacker.number()
    return ReplicaState(condition, read_indexes(unpacker), checkpoint, message_count)


def pack_indexes(packer: Packer, indexes: dict[int, int]) -> None:
    """Encode one index for each priority."""
    packer.number(len(indexes))
    for priority, index in indexes.items():
        packer.number(priority)
        packer.number(index)


def read_indexes(unpacker: Unpacker) -> dict[int, int]:
    """Decode the output of `pack_indexes`. Raises PacketError."""
    indexes: dict[int, int] = {}
    for _ in range(unpacker.number()):
        priority = unpacker.number()
        indexes[priority] = unpacker.number()
    return indexes


def current_state(queue: Queue, condition: int) -> ReplicaState:
    """Describe the local replica of a queue, which must have no gap."""
    state = ReplicaState(condition, {})
    for line in queue.lines():
        log = line.log
        if log is not None:
            state.ends[int(line.id - queue.id)] = int(log.next_index)
            state.message_count += log.stored_count()
    if (stream := stream_of(queue)) is not None:
        state.checkpoint = stream.checkpoint.serial
    return state


@final
class ReplicaStates:
    """The reports of this node and of all connected peers."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._by_node: dict[str, dict[int, ReplicaState]] = {}
        # Whether a node has sent its full list, and the ids of the queues whose state has changed,
        # since the controller last looked.
        self.has_new_list = False
        self.changed_queue_ids: dict[int, bool] = {}

    def state_of(self, node: str, queue_id: i64) -> ReplicaState | None:
        """Return the state of a node's replica, or None if the node has not reported."""
        states = self._by_node.get(node)
        return None if states is None else states.get(queue_id, TRUSTED_STATE)

    def has_condition(self, node: str, queue_id: i64, condition: int) -> bool:
        """Return whether a node has reported this condition for its replica."""
        state = self.state_of(node, queue_id)
        return state is not None and state.condition == condition

    # The local node's reports.

    def has_reported(self, node: str = "") -> bool:
        """Return whether a node, by default this one, has sent its full list."""
        return (node or self._nodes.own_id) in self._by_node

    def report_all(self, states: dict[int, ReplicaState]) -> None:
        """Send the full list for the first time."""
        self._by_node[self._nodes.own_id] = states
        self.has_new_list = True
        for connection in self._nodes.connections.values():
            if connection.handshake_done:
                self.send_to(connection)

    def send_to(self, connection: PeerLink) -> None:
        """Send the full list on a new connection."""
        states = self._by_node.get(self._nodes.own_id)
        if states is not None:
            connection.send(protocol.REPLICA_STATES, _encode(states))

    def report(self, queue_id: int, state: ReplicaState) -> None:
        """Send a change, unless the full list is still to come."""
        states = self._by_node.get(self._nodes.own_id)
        if states is None or (state.condition == TRUSTED and queue_id not in states):
            return
        self._update(states, queue_id, state)
        body = _encode({queue_id: state})
        for connection in self._nodes.connections.values():
            if connection.handshake_done:
                connection.send(protocol.REPLICA_STATES, body)

    # The reports of peers.

    def on_replica_states(self, node: str, unpacker: Unpacker) -> None:
        """Record a peer's full list, or a change to it."""
        if node not in self._by_node:
            self._by_node[node] = {}
            self.has_new_list = True
        while unpacker.has_more():
            queue_id = unpacker.number()
            self._update(self._by_node[node], queue_id, read_state(unpacker))

    def connection_lost(self, node: str) -> None:
        """Forget the reports of a peer, which may restart before it reconnects."""
        self._by_node.pop(node, None)

    def _update(self, states: dict[int, ReplicaState], queue_id: int, state: ReplicaState) -> None:
        if state.condition == TRUSTED:
            states.pop(queue_id, None)
        else:
            states[queue_id] = state
        self.changed_queue_ids[queue_id] = True


def _encode(states: dict[int, ReplicaState]) -> bytes:
    packer = Packer()
    for queue_id, state in states.items():
        packer.number(queue_id)
        state.pack(packer)
    return packer.take()
