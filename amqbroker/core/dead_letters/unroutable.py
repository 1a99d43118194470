"""Keeps the dead letters of `at-least-once` queues while they have no route.

Such a dead letter stays in its source queue, and delays nothing else. There is no limit on their
number, so their bodies are paged out under memory pressure (core/resources/page_out.py).

Dead letters that failed for the same cause share a `FailedRoute`. After a change of exchanges,
bindings, queues or rules, a *sweep* tests each failed route once, without reading any message.
The dead letters whose route may now work are routed again, in queue order and a slice at a time.
Those that still reach no queue come back here.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.dead_letters.public import DIED, DeadLetterCheckpoint, ensure_dead_letters
from amqbroker.queues.discard import DEAD_LETTER_COST
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.runtime.scheduler import (
    Budget,
)
from amqbroker.runtime.timers import TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# A queue's sweeps are separated by this interval for each route and dead letter that the last one
# examined, so that constant changes of the routes cannot keep the node busy. A sweep of at most one
# slice causes no pause.
PAUSE_PER_ITEM_S: Final = 0.000_05


@final
class FailedRoute:
    """The routing inputs that led some dead letters to no queue.

    `exchange` and `key` are the queue's dead-letter settings at the time, and `keys` are the
    resulting routing keys. `cyclic` names the queues that were excluded because of a cycle.
    """

    __slots__ = ("count", "cyclic", "exchange", "key", "keys", "may_work", "number", "reason")

    def __init__(self, queue: Queue, reason: int, keys: list[str], cyclic: list[str]) -> None:
        self.exchange = queue.rules.dead_letter_exchange
        self.key = queue.rules.dead_letter_key
        self.reason = reason
        self.keys = keys
        self.cyclic = cyclic
        self.number: i64 = 0
        # The number of dead letters that wait for this route.
        self.count: i64 = 0
        # The result of the latest sweep.
        self.may_work = False

    def identity(self) -> str:
        """Return a value that is equal for equal routing inputs."""
        return repr((self.exchange, self.key, self.reason, self.keys, self.cyclic))

    def has_changed(self, queue: Queue, vhost: VirtualHost) -> bool:
        """Return whether routing one of the dead letters again could have another result."""
        rules = queue.rules
        if rules.dead_letter_exchange is None:
            # Keep waiting: the policy may be absent only because it is being replaced.
            return False
        if (
            not rules.keeps_dead_letters
            or rules.dead_letter_exchange != self.exchange
            or rules.dead_letter_key != self.key
        ):
            return True
        exchange = vhost.exchanges.get(self.exchange or "")
        if exchange is None:
            return False
        result = vhost.find_queues(exchange, self.keys, None)
        return result.depends_on_headers or any(
            queue.name not in self.cyclic for queue in result.queues
        )


@final
class KeptLetters(WaitingMessages):
    """The unroutable dead letters of one queue."""

    def __init__(self, queue: Queue, vhost: VirtualHost) -> None:
        super().__init__(DEAD_LETTERING)
        self.queue = queue
        self.vhost = vhost
        # Whether a route may have changed since the latest sweep began.
        self.needs_sweep = False
        self._routes: dict[int, FailedRoute] = {}
        self._routes_by_identity: dict[str, FailedRoute] = {}
        self._last_number: i64 = 0
        # The state of a sweep: the routes still to test, and the next position to scan.
        self._untested_routes: list[FailedRoute] = []
        self._is_scanning = False
        self._line_id: i64 = 0
        self._index: i64 = 0
        self._examined_count: i64 = 0
        self.paused_until = 0.0

    def keep(self, entry: QueueEntry, failed: FailedRoute) -> None:
        """Add a dead letter."""
        route = self._routes_by_identity.setdefault(failed.identity(), failed)
        if route is failed:
            self._last_number += 1
            route.number = self._last_number
            self._routes[route.number] = route
        route.count += 1
        entry.set_route_number(route.number)
        self.add_entry(entry)

    def is_sweeping(self) -> bool:
        return self._is_scanning or bool(self._untested_routes)

    def can_advance(self) -> bool:
        """Return whether a sweep can begin or continue now.

        A slice waits for the queue's earlier dead letters, so that it does not fill their backlog.
        """
        queue = self.queue
        if not self.is_sweeping():
            return self.needs_sweep and queue.context.now >= self.paused_until
        backlog = ensure_dead_letters(queue)
        slice_size = queue.context.budget.share(DEAD_LETTER_COST)
        is_busy = backlog.loader is not None or backlog.unrouted_count >= slice_size
        return not is_busy and not queue.is_suspended

    def advance(self, budget: Budget) -> None:
        """Perform one slice of a sweep."""
        if not self.is_sweeping():
            self.needs_sweep = False
            self._untested_routes = list(self._routes.values())
            self._line_id, self._index = self.queue.lines()[0].id, 0
            self._examined_count = 0
        if self._untested_routes:
            for _ in range(budget.take_share(len(self._untested_routes), DEAD_LETTER_COST)):
                route = self._untested_routes.pop()
                route.may_work = route.has_changed(self.queue, self.vhost)
                self._is_scanning = self._is_scanning or route.may_work
                self._examined_count += 1
        else:
            # One more visit finds the end.
            self._retry_slice(budget.take_share(self.entries.count + 1, DEAD_LETTER_COST))
        if not self.is_sweeping() and self._examined_count > budget.share(DEAD_LETTER_COST):
            self.paused_until = (
                self.queue.context.now + int(self._examined_count) * PAUSE_PER_ITEM_S
            )

    def _retry_slice(self, count: i64) -> None:
        backlog = ensure_dead_letters(self.queue)
        for _ in range(count):
            entry = self.entries.first_from(self._line_id, self._index)
            if entry is None:
                self._is_scanning = False
                return
            self._line_id, self._index = entry.queue_id, entry.index + 1
            self._examined_count += 1
            route = self._routes[entry.route_number()]
            if route.may_work:
                self._take(entry, route)
                backlog.route([entry], route.reason)

    def _take(self, entry: QueueEntry, route: FailedRoute) -> None:
        self.remove_entry(entry)
        route.count -= 1
        if route.count == 0:
            del self._routes[route.number]
            del self._routes_by_identity[route.identity()]

    def add_to(self, checkpoint: DeadLetterCheckpoint, count_max: i64) -> None:
        """Add up to `count_max` dead letters to a checkpoint, with the reasons for their deaths."""
        for entry in self.entries.first_n(count_max):
            checkpoint.add(DIED, entry, self._routes[entry.route_number()].reason)

    @override
    def release_entries(self) -> None:
        self.remove_all_entries()


@final
class UnroutableLetters(TimerTarget):
    """The unroutable dead letters of a node's queues, and the scheduling of their sweeps."""

    def __init__(self) -> None:
        self.by_queue: dict[int, KeptLetters] = {}
        # The `routing_version` that was last seen in each virtual host with such dead letters.
        self._versions: dict[VirtualHost, int] = {}
        # The members of `by_queue` that need a sweep or are in one.
        self._active: dict[int, KeptLetters] = {}

    def keep(self, queue: Queue, entry: QueueEntry, route: FailedRoute) -> None:
        """Keep a dead letter in its queue until its route changes."""
        kept = self.by_queue.get(queue.id)
        if kept is None:
            vhost = queue.vhost
            assert isinstance(vhost, VirtualHost), queue.name
            kept = self.by_queue[queue.id] = KeptLetters(queue, vhost)
            queue.context.holders.add(kept)
            ensure_dead_letters(queue).unroutable = kept
            self._versions.setdefault(vhost, int(vhost.routing_version))
        kept.keep(entry, route)

    def count_of(self, queue: Queue) -> int:
        """Return the number of a queue's unroutable dead letters."""
        kept = self.by_queue.get(queue.id)
        return 0 if kept is None else int(kept.entries.count)

    def take_all(self, queue: Queue) -> list[QueueEntry]:
        """Remove and return a queue's unroutable dead letters."""
        kept = self._remove(queue)
        return [] if kept is None else kept.remove_all_entries()

    def detach_entries(self, queue: Queue) -> SortedEntries:
        """Remove a queue's unroutable dead letters from it altogether, and return them."""
        kept = self._remove(queue)
        if kept is None:
            return SortedEntries()
        for line in queue.lines():
            line.forget_kept_dead_letters()
        return kept.detach_entries()

    def _remove(self, queue: Queue) -> KeptLetters | None:
        kept = self.by_queue.pop(queue.id, None)
        if kept is not None:
            self._active.pop(queue.id, None)
            queue.context.holders.remove(kept)
            ensure_dead_letters(queue).unroutable = None
        return kept

    def request_sweep(self, queue: Queue) -> None:
        """Schedule a sweep of a queue, if it has unroutable dead letters."""
        kept = self.by_queue.get(queue.id)
        if kept is not None and not kept.needs_sweep:
            kept.needs_sweep = True
            self._active[queue.id] = kept
            self._wake_after_pause(kept)

    def has_work(self) -> bool:
        """Return whether `sweep` would make progress."""
        if not self.by_queue:
            return False
        return self._have_routes_changed() or any(
            kept.can_advance() for kept in self._active.values()
        )

    def _have_routes_changed(self) -> bool:
        return any(vhost.routing_version != seen for vhost, seen in self._versions.items())

    def sweep(self, budget: Budget) -> None:
        """Notice changes of the routes, and advance one queue's sweep. Queues take turns."""
        if self._have_routes_changed():
            seen, self._versions = self._versions, {}
            for kept in self.by_queue.values():
                self._versions[kept.vhost] = int(kept.vhost.routing_version)
                if kept.vhost.routing_version != seen[kept.vhost]:
                    self.request_sweep(kept.queue)
        for kept in self._active.values():
            if kept.can_advance():
                self._advance(kept, budget)
                return

    def _advance(self, kept: KeptLetters, budget: Budget) -> None:
        queue_id = kept.queue.id
        del self._active[queue_id]
        kept.advance(budget)
        if kept.is_sweeping():
            self._active[queue_id] = kept
        elif kept.entries.count == 0:
            self._remove(kept.queue)
        elif kept.needs_sweep:
            self._active[queue_id] = kept
            self._wake_after_pause(kept)

    def _wake_after_pause(self, kept: KeptLetters) -> None:
        context = kept.queue.context
        if kept.paused_until > context.now:
            context.timers.set(kept.paused_until, self, 0)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Do nothing: the turn that follows the timer finds the work."""
