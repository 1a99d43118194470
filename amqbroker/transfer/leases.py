"""Leases, which hand out messages for a limited time to callers without an AMQP connection.

A lease competes with a queue's other consumers for a batch of messages, and then stops consuming.
Its messages count as unacknowledged. If they are not settled before the lease expires, they are
requeued at their original positions. The same happens when the lease's user loses access, or when
the queue's leader fails. In a planned handover, the next leader continues the lease. So does the
next start after a clean stop.
"""

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.cluster_api import require_leader
from amqbroker.core.names import generate_name
from amqbroker.core.requesters import Requester
from amqbroker.core.topology.checks import refuse_on_stream
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import access_refused
from amqbroker.message import Message
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.held_messages import HeldMessage, decode_held, encode_held, take_ready
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics import reasons
from amqbroker.queues.stored_state import load_state, owns_state, save_state
from amqbroker.queues.unacked import ExternalHolder
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.access.permissions import locked_error
from amqbroker.sessions.monitoring.firehose import trace_lease
from amqbroker.sessions.transactions.buffer import ACK, FAIL, REJECT, REQUEUE

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# A lease stops taking messages at this total size. Its last message may take it over the limit.
LEASE_BYTES_MAX: Final = 16 * 1024 * 1024
ACCESS_CHECK_INTERVAL_S: Final = 0.5
# The state record in which a clean stop keeps the leases of an unreplicated queue.
RECORD: Final = "leases"
# An outcome besides those of transactions/buffer.py: the messages were never handed out.
UNSEEN: Final = -1


@final
class LeasedMessage:
    """A snapshot of a leased message, with its 1-based number within the lease."""

    __slots__ = ("deliveries", "message", "number", "redelivered")

    def __init__(self, number: int, entry: QueueEntry) -> None:
        self.number = number
        self.message: Message = entry.message
        self.redelivered = entry.redelivered
        self.deliveries = int(entry.deliveries)


@final
class SavedLease:
    """A lease on its way to the queue's next leader. `user` is a qualified name, or empty."""

    __slots__ = ("login_expires_at_ms", "name", "remaining_ms", "rows", "user")

    def __init__(
        self, name: str, remaining_ms: int, user: str, login_expires_at_ms: int, rows: bytes
    ) -> None:
        self.name = name
        self.remaining_ms = remaining_ms
        self.user = user
        self.login_expires_at_ms = login_expires_at_ms
        self.rows = rows

    def messages(self) -> list[HeldMessage]:
        """Decode the unsettled messages."""
        return decode_held(self.rows)


def leases_of(broker: Broker) -> Leases | None:
    """Return the broker's registry of leases, if it has one."""
    for holder in broker.context.holders.external:
        if isinstance(holder, Leases):
            return holder
    return None


@final
class Leases(ExternalHolder):
    """The registry of a broker's leases, by name."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        # The number of unsettled leased messages.
        self.leased_count = 0
        # The number of leases that are waiting for messages.
        self.waiting_count = 0
        self._leases: dict[str, Lease] = {}
        self.owners: dict[tuple[str, int, str, str], LeaseOwner] = {}
        broker.context.holders.add(self)
        self._resume_stored()

    def store(self) -> None:
        """Store the leases of the unreplicated queues, because the node is stopping."""
        by_queue: dict[Queue, list[list[object]]] = {}
        for lease in self._leases.values():
            saved = lease.save() if lease.queue.placement is None else None
            if saved is not None:
                by_queue.setdefault(lease.queue, []).append(
                    [
                        saved.name,
                        saved.remaining_ms,
                        saved.user,
                        saved.login_expires_at_ms,
                        saved.rows.hex(),
                    ]
                )
        for queue, rows in by_queue.items():
            save_state(queue, RECORD, json.dumps(rows).encode())

    def _resume_stored(self) -> None:
        for queue in self.broker.all_queues():
            record = load_state(queue, RECORD)
            if not record:
                continue
            save_state(queue, RECORD, b"")
            for row in json.loads(record) if owns_state(queue) else []:
                saved = SavedLease(row[0], row[1], row[2], row[3], bytes.fromhex(row[4]))
                entries = take_ready(queue, saved.messages())
                self.restore(queue, saved, entries)
                if entries:
                    queue.make_ready(list(entries.values()))

    def exists(self, name: str) -> bool:
        """Return whether a lease with this name exists."""
        return name in self._leases

    def open(
        self,
        name: str,
        vhost: VirtualHost,
        queue: Queue,
        count: int,
        on_ready: Callable[[], None],
        requester: Requester | None = None,
    ) -> Lease:
        """Open a lease for up to `count` messages from a queue.

        `on_ready` is called when the first message arrives, or when the lease ends without a
        message. The lease ends if `requester` loses access to the queue. Raises AmqpError if the
        queue would refuse a consumer.
        """
        if queue.owner != 0:
            raise locked_error(queue.name, vhost.name)
        refuse_on_stream(queue, vhost.name, "leasing", "lease messages from")
        require_leader(queue)
        if queue.consumers.has_exclusive():
            raise access_refused(f"queue '{queue.name}' in vhost '{vhost.name}' in exclusive use")
        lease = Lease(self, name, vhost, queue, count, on_ready)
        self._register(lease, requester)
        queue.consumers.add(lease.consumer)
        # Deliver now, so that a caller that does not wait still gets the ready messages.
        queue.serve()
        return lease

    def _register(self, lease: Lease, requester: Requester | None) -> None:
        self._leases[lease.name] = lease
        if requester is not None:
            lease.owner = self._owner_for(requester)
            lease.owner.leases[lease.name] = lease

    def save(self, queue: Queue) -> list[SavedLease]:
        """Describe the leases that have handed out messages of a queue, for its next leader."""
        saved = [lease.save() for lease in self._leases.values() if lease.queue is queue]
        return [each for each in saved if each is not None]

    def restore(
        self, queue: Queue, saved: SavedLease, entries: dict[tuple[int, int], QueueEntry]
    ) -> None:
        """Continue a lease of the previous leader, and remove its messages from `entries`."""
        broker = self.broker
        user = broker.authenticators.find_user(saved.user) if saved.user else None
        if saved.name in self._leases or (saved.user and user is None):
            return
        assert queue.vhost is not None, queue.name
        vhost = broker.vhosts[queue.vhost.name]
        requester: Requester | None = None
        if user is not None:
            requester = Requester(broker, user, saved.login_expires_at_ms, vhost.name, queue.name)
        lease = Lease(self, saved.name, vhost, queue, 0, _ignore)
        self._register(lease, requester)
        lease.resume(saved, entries)

    def _owner_for(self, requester: Requester) -> LeaseOwner:
        owner = self.owners.get(requester.key())
        # The existing owner may be a deleted user of the same name.
        if owner is None or not owner.check_access():
            owner = LeaseOwner(self, requester)
            self.owners[requester.key()] = owner
        return owner

    def settle(self, queue: Queue, name: str, number: int, outcome: int) -> bool:
        """Settle one leased message, or the whole lease if `number` is 0.

        Return False if the lease or the message is no longer outstanding.
        """
        lease = self._leases.get(name)
        if lease is None or lease.queue is not queue:
            return False
        if number == 0:
            lease.end(outcome)
            return True
        return lease.settle(number, outcome)

    @override
    def surrender(self, queue: Queue) -> list[QueueEntry]:
        """Abort the leases on a queue that this node no longer leads, and return their entries."""
        entries: list[QueueEntry] = []
        for lease in list(self._leases.values()):
            if lease.queue is queue:
                entries.extend(lease.abort())
        return entries

    def unregister(self, lease: Lease) -> None:
        """Unregister an empty lease, unless a newer lease has taken over its name."""
        if self._leases.get(lease.name) is lease:
            del self._leases[lease.name]
            if lease.owner is not None:
                del lease.owner.leases[lease.name]

    @override
    def held_entries(self) -> list[QueueEntry]:
        return [entry for lease in self._leases.values() for entry in lease.entries.values()]

    @override
    def release_entries(self) -> None:
        self._leases = {}


def _ignore() -> None:
    """Stand in for the callback of a lease that no caller waits for."""


@final
class LeaseOwner(TimerTarget):
    """The leases of one login on one queue, which share a periodic check of its access."""

    def __init__(self, registry: Leases, requester: Requester) -> None:
        self.leases: dict[str, Lease] = {}
        # Why the leases were ended, or "".
        self.refusal = ""
        self._registry = registry
        self.requester = requester
        self._schedule_check()

    def check_access(self) -> bool:
        """Return whether the user still has access. If not, requeue the leased messages."""
        self.refusal = self.refusal or self.requester.refusal()
        if self.refusal:
            for lease in list(self.leases.values()):
                lease.end(REQUEUE if lease.is_handed_out() else UNSEEN)
        return not self.refusal

    @override
    def on_timer(self, kind: int, now: float) -> None:
        owners, key = self._registry.owners, self.requester.key()
        if self.leases and self.check_access():
            self._schedule_check()
        elif owners.get(key) is self:
            del owners[key]

    def _schedule_check(self) -> None:
        broker = self._registry.broker
        broker.timers.set(broker.now + ACCESS_CHECK_INTERVAL_S, self, 0)


@final
class Lease(TimerTarget):
    """A batch of messages leased from one queue.

    The lease collects messages until its expiry timer is started or it is ended.
    """

    def __init__(
        self,
        leases: Leases,
        name: str,
        vhost: VirtualHost,
        queue: Queue,
        count: int,
        on_ready: Callable[[], None],
    ) -> None:
        self.name = name
        self.vhost = vhost
        self.queue = queue
        # The unsettled entries, by their number within the lease.
        self.entries: dict[int, QueueEntry] = {}
        # Every message that the lease has received, until it hands them out.
        self.received_messages: list[LeasedMessage] = []
        # The total size of the received messages.
        self.bytes: i64 = 0
        self.is_waiting = True
        # None if the lease was opened through the control socket, without a user.
        self.owner: LeaseOwner | None = None
        self._leases = leases
        self._on_ready = on_ready
        self._timer: Timer | None = None
        leases.waiting_count += 1
        self.consumer = LeaseConsumer(self, generate_name("amq.lease", leases.broker.random), count)

    def add_entry(self, entry: QueueEntry) -> None:
        """Add a message that the queue has delivered to the lease."""
        queue = self.queue
        entry.line.record_delivery(entry, self._leases, self.consumer.tag)
        for traffic in (queue.traffic, self.vhost.traffic):
            traffic.gets += 1
            if entry.redelivered:
                traffic.redelivered += 1
        leased = LeasedMessage(len(self.received_messages) + 1, entry)
        self._hold(leased.number, entry)
        self.bytes += entry.message.cost
        self.received_messages.append(leased)
        if leased.number == 1:
            self._on_ready()
        if self.vhost.is_traced:
            trace_lease(
                self._leases.broker, self.vhost, queue.name, leased.message, leased.redelivered
            )

    def _hold(self, number: int, entry: QueueEntry) -> None:
        entry.consumer = None
        entry.outstanding = True
        self.queue.add_unacked(entry)
        self.entries[number] = entry
        self._leases.leased_count += 1

    def save(self) -> SavedLease | None:
        """Describe the lease, or return None if it has not handed out its messages yet."""
        if self._timer is None:
            return None
        remaining_ms = int((self._timer.deadline - self._leases.broker.now) * 1000)
        login = ("", 0, "", "") if self.owner is None else self.owner.requester.key()
        rows = b"".join([encode_held(entry, number) for number, entry in self.entries.items()])
        return SavedLease(self.name, remaining_ms, login[0], login[1], rows)

    def resume(self, saved: SavedLease, entries: dict[tuple[int, int], QueueEntry]) -> None:
        """Take over the messages of a saved lease. The handover does not count towards its time,
        because nothing could be settled meanwhile.
        """
        self.is_waiting = False
        self._leases.waiting_count -= 1
        for held in saved.messages():
            entry = held.take_from(entries)
            if entry is not None:
                self._hold(held.value, entry)
        self.start_expiry(saved.remaining_ms / 1000)

    def is_awaiting_disk(self) -> bool:
        """Return whether the lease is empty only because the next message is still being paged
        in, or waits for the write of its horizon.
        """
        queue = self.queue
        consumers = queue.consumers
        if (
            self.received_messages
            or not self.is_waiting
            or consumers.is_paused
            or queue.ready_count() == 0
        ):
            return False
        is_eligible = not consumers.is_single_active or consumers.active_consumer is self.consumer
        line = queue.first_line()
        is_held_back = line.horizon is not None and line.horizon.holds_back_head()
        return is_eligible and (is_held_back or not line.is_head_loaded())

    def refusal(self) -> str:
        """End the lease if its user has lost access, and return the reason. Otherwise return ""."""
        return "" if self.owner is None or self.owner.check_access() else self.owner.refusal

    def start_expiry(self, seconds: float) -> list[LeasedMessage]:
        """Stop collecting, start the expiry timer, and return the unsettled messages."""
        self.stop_collecting()
        if self.entries:
            broker = self._leases.broker
            self._timer = broker.timers.set(broker.now + seconds, self, 0)
        else:
            self._leases.unregister(self)
        # These snapshots would keep the bodies from being paged out.
        received, self.received_messages = self.received_messages, []
        return [leased for leased in received if leased.number in self.entries]

    def advance_clock(self, seconds: float) -> None:
        """Bring the expiry forward."""
        timer = self._timer
        if timer is not None:
            timers = self._leases.broker.timers
            timers.cancel(timer)
            self._timer = timers.set(timer.deadline - seconds, self, 0)

    def settle(self, number: int, outcome: int) -> bool:
        """Settle one message. Return False if it is no longer outstanding."""
        entry = self.entries.pop(number, None)
        if entry is None:
            return False
        self._apply_outcome([entry], outcome)
        if not self.entries and not self.is_waiting:
            self._close()
        return True

    def end(self, outcome: int) -> None:
        """Stop collecting and settle all remaining messages with `outcome`."""
        was_waiting = self.is_waiting
        self.stop_collecting()
        entries = list(self.entries.values())
        self.entries = {}
        self._apply_outcome(entries, outcome)
        self._close()
        if was_waiting:
            self._on_ready()

    def is_handed_out(self) -> bool:
        """Return whether a client has received the messages."""
        return self._timer is not None

    def give_back(self) -> None:
        """End a lease whose messages have reached nobody, and leave them as they were."""
        self.end(UNSEEN)

    def abort(self) -> list[QueueEntry]:
        """Abort the lease after a leader change, and return its unsettled entries."""
        entries = list(self.entries.values())
        for entry in entries:
            entry.outstanding = False
        self.entries = {}
        self._leases.leased_count -= len(entries)
        self._close()
        if self.is_waiting:
            self.is_waiting = False
            self._leases.waiting_count -= 1
            self._on_ready()
        return entries

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Requeue the unsettled messages when the lease expires."""
        self._timer = None
        self.end(FAIL)

    def queue_deleted(self) -> None:
        """Stop collecting and wake the caller, because the queue was deleted."""
        self.stop_collecting()
        self._on_ready()

    def stop_collecting(self) -> None:
        """Remove the lease's consumer from the queue."""
        if not self.is_waiting:
            return
        self.is_waiting = False
        self._leases.waiting_count -= 1
        self.queue.consumers.remove(self.consumer)
        self._leases.broker.on_consumer_removed(self.vhost, self.queue)

    def _close(self) -> None:
        if self._timer is not None:
            self._leases.broker.timers.cancel(self._timer)
        self._leases.unregister(self)

    def _apply_outcome(self, entries: list[QueueEntry], outcome: int) -> None:
        queue = self.queue
        self._leases.leased_count -= len(entries)
        self._leases.broker.budget.charge(len(entries))
        for entry in entries:
            entry.outstanding = False
            queue.remove_unacked(entry)
        if outcome == ACK:
            for entry in entries:
                queue.traffic.acknowledged += 1
                self.vhost.traffic.acknowledged += 1
                entry.line.settle(entry, reasons.ACKNOWLEDGED)
        elif outcome == REJECT:
            queue.discard(entries, REJECTED)
        elif outcome == UNSEEN and not queue.deleted:
            queue.make_ready(entries)
        elif entries:
            queue.requeue(entries, outcome == FAIL)


@final
class LeaseConsumer(Consumer):
    """The consumer through which a lease collects its messages."""

    def __init__(self, lease: Lease, tag: str, count: int) -> None:
        super().__init__(lease.queue, tag, False, False, 0, count, {})
        self._lease = lease
        self._count = count

    @override
    def can_take(self) -> bool:
        """Return whether the lease is below its count and size limits."""
        return (
            len(self._lease.received_messages) < self._count and self._lease.bytes < LEASE_BYTES_MAX
        )

    @override
    def must_defer_delivery(self, publisher: int) -> bool:
        """Return True, so that the lease receives all of a turn's messages as one batch at the end
        of the turn.
        """
        return True

    @override
    def send(self, entry: QueueEntry) -> None:
        """Add the entry to the lease."""
        self.unacked += 1
        self._lease.add_entry(entry)

    @override
    def send_direct(self, message: Message) -> None:
        """Never called, because a lease does not consume in no-ack mode."""
        raise AssertionError(self.tag)

    @override
    def became_blocked(self) -> None:
        """Do nothing: the lease is full, and this consumer is about to be removed."""

    @override
    def rules_changed(self) -> None:
        """Do nothing: leases have their own expiry time and ignore consumer timeouts."""

    @override
    def queue_deleted(self) -> None:
        self._lease.queue_deleted()
