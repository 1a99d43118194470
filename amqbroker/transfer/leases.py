"""Messages that are lent to somebody without a connection, for some time.

A lease takes up to so many messages of one queue, as a consumer in turn with the others, and
consumes no more once it has some. They are outstanding, like those that a channel has delivered. If
they are not settled in time, they go back to their places.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.core.cluster_api import must_lead
from amqbroker.core.names import made_up_name
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import access_refused
from amqbroker.message import Message
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.unacked import Lender
from amqbroker.sessions.access import locked
from amqbroker.sessions.tracing import trace_loan
from amqbroker.sessions.transaction_buffer import ACK, FAIL, REJECT
from amqbroker.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# One lease takes no more than this, and one message.
LEASE_BYTES_MAX: Final = 16 * 1024 * 1024


@final
class Lent:
    """A message as it was when it was taken, and its number in the lease."""

    __slots__ = ("deliveries", "message", "number", "redelivered")

    def __init__(self, number: int, entry: QueueEntry) -> None:
        self.number = number
        self.message: Message = entry.message
        self.redelivered = entry.redelivered
        self.deliveries = int(entry.deliveries)


@final
class Leases(Lender):
    """All leases of a broker, by their names."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        # Messages that are out, and leases that wait for some.
        self.lent = 0
        self.waiting = 0
        self._leases: dict[str, Lease] = {}
        broker.lenders.append(self)

    def knows(self, name: str) -> bool:
        """Whether there is a lease of this name."""
        return name in self._leases

    def open(
        self, name: str, vhost: VirtualHost, queue: Queue, count: int, heard: Callable[[], None]
    ) -> Lease:
        """Take up to so many messages of a queue. `heard` is called when the first one has come, or
        when none will. Raises AmqpError where a consumer would not be let in."""
        if queue.owner != 0:
            raise locked(queue.name, vhost.name)
        must_lead(queue)
        if queue.consumers.has_exclusive():
            raise access_refused(f"queue '{queue.name}' in vhost '{vhost.name}' in exclusive use")
        lease = Lease(self, name, vhost, queue, count, heard)
        self._leases[name] = lease
        queue.consumers.add(lease.taker)
        # Who asks without waiting is answered by what is there.
        queue.serve()
        return lease

    def settle(self, queue: Queue, name: str, number: int, outcome: int) -> bool:
        """Settle a message of this queue, or with number 0 all of a lease; False if it is not out
        any more."""
        lease = self._leases.get(name)
        if lease is None or lease.queue is not queue:
            return False
        if number == 0:
            lease.end(outcome)
            return True
        return lease.settle(number, outcome)

    def leave(self, queue: Queue) -> list[QueueEntry]:
        """End all leases of a queue that another node leads now; the messages that were out."""
        found: list[QueueEntry] = []
        for lease in list(self._leases.values()):
            if lease.queue is queue:
                found.extend(lease.give_up())
        return found

    def forget(self, lease: Lease) -> None:
        """Forget a lease that has no messages any more. Another one may have its name by now."""
        if self._leases.get(lease.name) is lease:
            del self._leases[lease.name]

    def held(self) -> list[QueueEntry]:
        return [entry for lease in self._leases.values() for entry in lease.entries.values()]

    def loaded(self) -> list[QueueEntry]:
        return [entry for entry in self.held() if not entry.message.is_absent()]

    def let_go(self) -> None:
        self._leases = {}


@final
class Lease(TimerTarget):
    """Messages of one queue that somebody takes at once. The lease waits for messages until `begin`
    or `end`."""

    def __init__(
        self,
        leases: Leases,
        name: str,
        vhost: VirtualHost,
        queue: Queue,
        count: int,
        heard: Callable[[], None],
    ) -> None:
        self.name = name
        self.vhost = vhost
        self.queue = queue
        # Those that are out, by their numbers; all that came; and what they take.
        self.entries: dict[int, QueueEntry] = {}
        self.taken: list[Lent] = []
        self.bytes: i64 = 0
        self.is_waiting = True
        self._leases = leases
        self._heard = heard
        self._timer: Timer | None = None
        leases.waiting += 1
        self.taker = Taker(self, made_up_name("amq.lease", leases.broker.random), count)

    def came(self, entry: QueueEntry) -> None:
        """Take a message of the queue."""
        queue = self.queue
        entry.line.is_taken(entry)
        for traffic in (queue.traffic, self.vhost.traffic):
            traffic.got += 1
            if entry.redelivered:
                traffic.redelivered += 1
        lent = Lent(len(self.taken) + 1, entry)
        entry.consumer = None
        entry.outstanding = True
        queue.hand_out(entry)
        self.bytes += entry.message.cost
        self.entries[lent.number] = entry
        self.taken.append(lent)
        self._leases.lent += 1
        if lent.number == 1:
            self._heard()
        if self.vhost.traced:
            trace_loan(self._leases.broker, self.vhost, queue.name, lent.message, lent.redelivered)

    def must_come(self) -> bool:
        """Whether nothing came yet only because the next message is on disk."""
        queue = self.queue
        consumers = queue.consumers
        if self.taken or not self.is_waiting or consumers.is_paused or queue.ready_count() == 0:
            return False
        is_served = not consumers.single_active or consumers.active is self.taker
        return is_served and not queue.first_line().is_loaded()

    def begin(self, seconds: float) -> list[Lent]:
        """Take no more. The messages are out for this time, and then go back."""
        self._leave()
        if self.entries:
            broker = self._leases.broker
            self._timer = broker.timers.set(broker.now + seconds, self, 0)
        else:
            self._leases.forget(self)
        return [lent for lent in self.taken if lent.number in self.entries]

    def settle(self, number: int, outcome: int) -> bool:
        """Settle one message; False if it is not out any more."""
        entry = self.entries.pop(number, None)
        if entry is None:
            return False
        self._finish([entry], outcome)
        if not self.entries and not self.is_waiting:
            self._close()
        return True

    def end(self, outcome: int) -> None:
        """Take no more, and settle all that is out."""
        was_waiting = self.is_waiting
        self._leave()
        entries = list(self.entries.values())
        self.entries = {}
        self._finish(entries, outcome)
        self._close()
        if was_waiting:
            self._heard()

    def give_up(self) -> list[QueueEntry]:
        """End the lease, as the queue has no consumers here any more; the messages that were
        out."""
        entries = list(self.entries.values())
        for entry in entries:
            entry.outstanding = False
        self.entries = {}
        self._leases.lent -= len(entries)
        self._close()
        if self.is_waiting:
            self.is_waiting = False
            self._leases.waiting -= 1
            self._heard()
        return entries

    def on_timer(self, kind: int, now: float) -> None:
        """Return all messages that are still out, as their time is over."""
        self._timer = None
        self.end(FAIL)

    def queue_deleted(self) -> None:
        """End the wait: nothing will come."""
        self._leave()
        self._heard()

    def _leave(self) -> None:
        """Stop consuming."""
        if not self.is_waiting:
            return
        self.is_waiting = False
        self._leases.waiting -= 1
        self.queue.consumers.remove(self.taker)
        self._leases.broker.consumer_left(self.vhost, self.queue)

    def _close(self) -> None:
        if self._timer is not None:
            self._leases.broker.timers.cancel(self._timer)
        self._leases.forget(self)

    def _finish(self, entries: list[QueueEntry], outcome: int) -> None:
        queue = self.queue
        self._leases.lent -= len(entries)
        self._leases.broker.turn.work += len(entries)
        for entry in entries:
            entry.outstanding = False
            queue.hand_in(entry)
        if outcome == ACK:
            for entry in entries:
                queue.traffic.acknowledged += 1
                self.vhost.traffic.acknowledged += 1
                entry.line.settle(entry)
        elif outcome == REJECT:
            queue.discard(entries, REJECTED)
        elif entries:
            queue.requeue(entries, outcome == FAIL)


@final
class Taker(Consumer):
    """The consumer of a lease that waits."""

    def __init__(self, lease: Lease, tag: str, count: int) -> None:
        super().__init__(lease.queue, tag, False, False, 0, count, {})
        self._lease = lease
        self._count = count

    def can_take(self) -> bool:
        """Whether the lease may have one more."""
        return len(self._lease.taken) < self._count and self._lease.bytes < LEASE_BYTES_MAX

    def must_wait(self, publisher: int) -> bool:
        """Let all messages of one turn come together."""
        return True

    def send(self, entry: QueueEntry) -> None:
        """Take a message for the lease."""
        self.unacked += 1
        self._lease.came(entry)

    def pass_on(self, message: Message) -> None:
        """Do nothing: a lease only takes messages that somebody settles."""
        raise AssertionError(self.tag)

    def became_blocked(self) -> None:
        """Do nothing: the lease has enough messages, and its consumer leaves soon."""

    def rules_changed(self) -> None:
        """Do nothing: a lease has a time of its own."""

    def queue_deleted(self) -> None:
        """End the wait for more messages."""
        self._lease.queue_deleted()
