"""The state that a resigning leader passes on to its successor, and that is not replicated.

- The index from which each line's messages have not been offered to consumers. The successor offers
  them before they can expire, so that a TTL of 0 drops nothing that a consumer waits for.
- For release 0.5, retry delays and the used tokens of rate limits (queues/waiting/saved_state.py).
- Leases, whose holders have no connection through which they could claim their messages.

The successor is not known yet, so every in-sync replica gets the state. Only the leader of the very
next term uses it, because an intermediate leader may have served the queue.
"""

from __future__ import annotations

from typing import final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import REMOTE_LEADER, Placement
from amqbroker.queues.waiting.saved_state import CarryOver, encode_carry_over, take_stored_record
from amqbroker.releases import STORED_STATE_RELEASE
from amqbroker.transfer.leases import SavedLease, leases_of


@final
class HandoverState:
    """The state of one queue at the end of `term`."""

    def __init__(self, term: i64) -> None:
        self.term: i64 = term
        self.offered_indexes: dict[int, int] = {}
        self.record = b""
        self.leases: list[SavedLease] = []

    def pack(self, queue_id: i64) -> Packer:
        """Encode a HANDOVER_STATE message."""
        packer = Packer()
        packer.number(queue_id)
        packer.number(self.term)
        packer.blob(self.record)
        packer.number(len(self.offered_indexes))
        for line_id, index in self.offered_indexes.items():
            packer.number(line_id)
            packer.number(index)
        packer.number(len(self.leases))
        for lease in self.leases:
            packer.text(lease.name)
            packer.number(lease.remaining_ms)
            packer.text(lease.user)
            packer.number(lease.login_expires_at_ms)
            packer.blob(lease.rows)
        return packer


def _read_state(unpacker: Unpacker) -> HandoverState:
    state = HandoverState(unpacker.number())
    state.record = unpacker.blob()
    for _ in range(unpacker.number()):
        line_id = unpacker.number()
        state.offered_indexes[line_id] = unpacker.number()
    for _ in range(unpacker.number()):
        name, remaining_ms, user = unpacker.text(), unpacker.number(), unpacker.text()
        expires_at_ms = unpacker.number()
        state.leases.append(SavedLease(name, remaining_ms, user, expires_at_ms, unpacker.blob()))
    return state


@final
class Inheritance:
    """A state that a new leader is applying."""

    def __init__(self, broker: Broker, queue: Queue, state: HandoverState) -> None:
        self._broker = broker
        self._queue = queue
        self._state = state
        self._carry_over = CarryOver(queue, state.record)

    def message_keys(self) -> list[tuple[int, int]]:
        """Return the line ids and indexes of the messages that must not become ready."""
        keys = [held.key for held in self._carry_over.delays]
        for lease in self._state.leases:
            keys.extend([held.key for held in lease.messages()])
        return keys

    def restore_leases(self, entries: dict[tuple[int, int], QueueEntry]) -> None:
        """Continue the leases, and remove their messages from `entries`. Call this before applying
        claims and settlements, which can only be older than a lease of the same message.
        """
        leases = leases_of(self._broker) if self._state.leases else None
        if leases is not None:
            for saved in self._state.leases:
                leases.restore(self._queue, saved, entries)

    def restore_queue(self, entries: dict[tuple[int, int], QueueEntry]) -> None:
        """Apply the rest of the state, and remove the delayed messages from `entries`."""
        for line in self._queue.lines():
            offered_index: i64 = self._state.offered_indexes.get(line.id, line.offered_index)
            line.offered_index = min(line.offered_index, offered_index)
        self._carry_over.restore(entries)


@final
class HandoverStates:
    """Sends the state of resigning leaders, and keeps it on their possible successors."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._states: dict[int, HandoverState] = {}

    def send(self, queue: Queue, placement: Placement) -> None:
        """Send the state of a queue that this node is about to stop serving, if it has any."""
        state = HandoverState(placement.term)
        if queue.needs_message_checks:
            for line in queue.lines():
                if line.ready.count > 0 and line.offered_index < line.next_index:
                    state.offered_indexes[line.id] = line.offered_index
        if self._nodes.find_older_node(STORED_STATE_RELEASE):
            state.record = encode_carry_over(queue)
        leases = leases_of(self._broker) if queue.unacked_count > 0 else None
        if leases is not None:
            state.leases = leases.save(queue)
        if not (state.offered_indexes or state.record or state.leases):
            return
        self._states[queue.id] = state
        body = state.pack(queue.id).take()
        for node in placement.in_sync:
            connection = self._nodes.connections.get(node)
            if connection is not None:
                connection.send(protocol.HANDOVER_STATE, body)

    def queue_recovered(self, queue: Queue, placement: Placement) -> None:
        """Keep the record that this node stored when it stopped as the queue's leader."""
        state = HandoverState(placement.term)
        state.record = take_stored_record(queue)
        if state.record:
            self._states[queue.id] = state

    def on_handover_state(self, _node: str, unpacker: Unpacker) -> None:
        """Keep a state, unless it has arrived too late. Raises PacketError."""
        queue = self._broker.queues_by_id.get(unpacker.number())
        state = _read_state(unpacker)
        if queue is not None and queue.role == REMOTE_LEADER:
            self._states[queue.id] = state
            self.discard_if_outdated(queue)

    def discard_if_outdated(self, queue: Queue) -> None:
        """Drop a queue's state if this node can no longer use it."""
        state, placement = self._states.get(queue.id), queue.placement
        if state is None or placement is None:
            return
        last_term = state.term + 1 if placement.leader == self._nodes.own_id else state.term
        if placement.term > last_term:
            self.forget(queue.id)

    def forget(self, queue_id: i64) -> None:
        self._states.pop(queue_id, None)

    def take(self, queue: Queue, term: i64) -> Inheritance | None:
        """Remove and return the state that the leader of `term` inherits, if there is one."""
        state = self._states.pop(queue.id, None)
        if state is None or state.term + 1 != term:
            return None
        return Inheritance(self._broker, queue, state)
