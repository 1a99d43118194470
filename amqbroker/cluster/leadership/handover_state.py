"""The state that a resigning leader passes on to its successor, and that is not replicated.

- The index from which each line's messages have not been offered to consumers. The successor offers
  them before they can expire, so that a TTL of 0 drops nothing that a consumer waits for.
- The `redelivered` flags (queues/replication/marks.py), and the publish numbers. If the successor
  has these numbers, it recognises every resent publish, and need not mark the others.
- The time for which deliveries have been held, if they have a consumer timeout.
- Leases, whose holders have no connection through which they could claim their messages.

The successor is not known yet, so every replica gets the state, and keeps it over a clean restart.
Only the leader of the very next term uses it, because an intermediate leader may have served the
queue.
"""

from typing import final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.leader import QueueLeader
from amqbroker.cluster.replication.publish_numbers import PublishNumbers
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.core.recovery.carry_over import CarryOver, take_stored_record
from amqbroker.core.transient_storage import holders_of
from amqbroker.message import TERM_BITS
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.record import QueueRecord
from amqbroker.queues.replication.marks import Marks, marks_of
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import attach
from amqbroker.queues.streams.public import stream_of
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.consume.ack_timeouts import AckWatch
from amqbroker.transfer.leases import SavedLease, leases_of


@final
class HandoverState:
    """The state of one queue at the end of `term`."""

    def __init__(self, term: i64) -> None:
        self.term: i64 = term
        self.offered_indexes: dict[int, int] = {}
        # Retry delays and used tokens, if release 0.5 stored this state.
        self.record = b""
        self.leases: list[SavedLease] = []
        # By line id. Empty if the state comes from release 0.5.
        self.marks: dict[int, Marks] = {}
        # In a stream, the offset from which no message has been delivered, by consumer name.
        self.delivered_offsets: dict[str, int] = {}
        # By line id and index.
        self.delivery_ages_ms: dict[tuple[int, int], int] = {}
        self.exact_since_term: i64 = term + 1
        self.publish_numbers: dict[int, int] = {}

    def pack(self, queue_id: i64) -> Packer:
        """Encode a HANDOVER_STATE message."""
        packer = Packer()
        packer.number(queue_id)
        packer.number(self.term)
        packer.blob(self.record)
        packer.pairs(list(self.offered_indexes.items()))
        packer.number(len(self.leases))
        for lease in self.leases:
            packer.text(lease.name)
            packer.number(lease.remaining_ms)
            packer.text(lease.user)
            packer.number(lease.login_expires_at_ms)
            packer.blob(lease.rows)
        self.pack_history(packer)
        return packer

    def pack_history(self, packer: Packer) -> None:
        packer.number(self.exact_since_term)
        packer.pairs(list(self.publish_numbers.items()))
        packer.number(len(self.marks))
        for line_id, marks in self.marks.items():
            packer.number(line_id)
            packer.pairs(marks.held)
            packer.pairs(marks.unmarked)
            packer.number(marks.doubtful_until)
        packer.number(len(self.delivered_offsets))
        for name, offset in self.delivered_offsets.items():
            packer.text(name)
            packer.number(offset)
        packer.pairs(list(self.delivery_ages_ms))
        for age_ms in self.delivery_ages_ms.values():
            packer.number(age_ms)

    def read_history(self, unpacker: Unpacker) -> None:
        self.exact_since_term = unpacker.number()
        self.publish_numbers = dict(unpacker.pairs())
        for _ in range(unpacker.number()):
            line_id, held, unmarked = (unpacker.number(), unpacker.pairs(), unpacker.pairs())
            self.marks[line_id] = Marks(held, unmarked, unpacker.number())
        for _ in range(unpacker.number()):
            name = unpacker.text()
            self.delivered_offsets[name] = unpacker.number()
        for key in unpacker.pairs():
            self.delivery_ages_ms[key] = unpacker.number()


def _ack_watches(broker: Broker, queue: Queue) -> list[AckWatch]:
    channels = [holder for holder in holders_of(broker, queue) if isinstance(holder, Channel)]
    return [
        each for channel in channels for each in channel.ack_watches.values() if each.queue is queue
    ]


def _stored_state(queue: Queue) -> QueueRecord:
    return QueueRecord(queue, "handover", is_replicated=False)


def _read_state(unpacker: Unpacker) -> HandoverState:
    state = HandoverState(unpacker.number())
    state.record = unpacker.blob()
    state.offered_indexes = dict(unpacker.pairs())
    for _ in range(unpacker.number()):
        name, remaining_ms, user = unpacker.text(), unpacker.number(), unpacker.text()
        expires_at_ms = unpacker.number()
        state.leases.append(SavedLease(name, remaining_ms, user, expires_at_ms, unpacker.blob()))
    if unpacker.has_more():
        state.read_history(unpacker)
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

    def inherit_marks(self, led: QueueLeader, publish_numbers: dict[int, int]) -> dict[int, Marks]:
        """Return the marks by line id. `publish_numbers` is a snapshot from the term's start."""
        state = self._state
        if (stream := stream_of(self._queue)) is not None:
            for name, bookmark in stream.checkpoint.bookmarks.items():
                bookmark.repeats_until = state.delivered_offsets.get(name, bookmark.repeats_until)
        if not state.marks:
            return {}
        if all(publish_numbers.get(key, 0) >= last for key, last in state.publish_numbers.items()):
            led.exact_since_term = state.exact_since_term
        for line in self._queue.lines():
            duplicates = [
                index
                for line_id, index, first_term in led.early_resends
                if line_id == line.id and first_term < led.exact_since_term
            ]
            marks = state.marks.setdefault(line.id, Marks([], [], 0))
            marks.add_arrivals(led.placement.term << TERM_BITS, line.next_index - 1, duplicates)
        return state.marks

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
        if self._state.delivery_ages_ms:
            for watch in _ack_watches(self._broker, self._queue):
                watch.backdate(self._state.delivery_ages_ms)


@final
class HandoverStates:
    """Sends the state of resigning leaders, and keeps it on their possible successors."""

    def __init__(self, broker: Broker, nodes: Nodes, numbers: PublishNumbers) -> None:
        self._publish_numbers = numbers
        self._broker = broker
        self._nodes = nodes
        self._states: dict[int, HandoverState] = {}

    def send(self, led: QueueLeader) -> None:
        """Send the state of a queue that this node is about to stop serving."""
        queue, placement = led.queue, led.placement
        state = HandoverState(placement.term)
        if queue.needs_message_checks:
            for line in queue.lines():
                if line.ready.count > 0 and line.offered_index < line.next_index:
                    state.offered_indexes[line.id] = line.offered_index
        leases = leases_of(self._broker) if queue.unacked_count > 0 else None
        if leases is not None:
            state.leases = leases.save(queue)
        if (stream := stream_of(queue)) is None:
            state.marks = self._collect_marks(led)
            for watch in _ack_watches(self._broker, queue):
                watch.add_ages(state.delivery_ages_ms)
        else:
            for name, bookmark in stream.checkpoint.bookmarks.items():
                state.delivered_offsets[name] = bookmark.delivered_until()
        state.exact_since_term = led.exact_since_term
        state.publish_numbers = dict(self._publish_numbers.last_numbers_of(queue.id))
        self._states[queue.id] = state
        body = state.pack(queue.id).take()
        for node in placement.replicas:
            connection = self._nodes.connections.get(node)
            if connection is not None:
                connection.send(protocol.HANDOVER_STATE, body)

    def _collect_marks(self, led: QueueLeader) -> dict[int, Marks]:
        broker, queue = self._broker, led.queue
        features = queue.context.features.all
        marked = [entry for each in features for entry in each.redelivered_entries(queue)]
        if broker.dead_letters.count_in_flight(queue) > 0:
            for entry in marked:
                entry.line.doubt(entry.index)
        for holder in holders_of(broker, queue):
            marked.extend(holder.entries_to_mark())
        return {
            int(line.id): marks_of(line, attach(line, led).indexes(), marked)
            for line in queue.lines()
        }

    def store_all(self) -> None:
        """Store the states that no leader has used yet, because this node is stopping."""
        self.forget_unknown_queues()
        for queue_id, state in self._states.items():
            # This process's publishes are never resent, and their numbers are not stored.
            state.publish_numbers.pop(self._publish_numbers.own_source_id, None)
            _stored_state(self._broker.queues_by_id[queue_id]).save(state.pack(queue_id).take())

    def queue_recovered(self, queue: Queue, placement: Placement) -> None:
        """Keep the state that this node stored when it stopped."""
        stored = _stored_state(queue).take()
        if stored:
            unpacker = Unpacker(stored)
            queue_id = unpacker.number()
            self._states[queue_id] = _read_state(unpacker)
        state = HandoverState(placement.term)
        state.record = take_stored_record(queue)
        if state.record:
            self._states[queue.id] = state

    def on_handover_state(self, node: str, unpacker: Unpacker) -> None:
        """Keep a state, unless it has arrived too late. Raises PacketError."""
        queue_id = unpacker.number()
        queue, state = self._broker.queues_by_id.get(queue_id), _read_state(unpacker)
        if queue is None and node in self._nodes.stopping:
            # The state may have overtaken the queue's declaration, which the controller sends.
            self._states[queue_id] = state
        elif queue is not None and not queue.is_served():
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

    def forget_unknown_queues(self) -> None:
        known = self._broker.queues_by_id
        self._states = {key: state for key, state in self._states.items() if key in known}

    def take(self, queue: Queue, term: i64) -> Inheritance | None:
        """Remove and return the state that the leader of `term` inherits, if there is one."""
        state = self._states.pop(queue.id, None)
        if state is None or state.term + 1 != term:
            return None
        return Inheritance(self._broker, queue, state)
