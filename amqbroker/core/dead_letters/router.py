"""Routes dead letters to their target queues without losing them.

`Queue.discard` only records a message. At the end of the turn, `DeadLettering.route_discarded`
routes a limited number of them through the current dead-letter exchange, to queues that may discard
them again. The rest waits for the next turn, so long chains and wide fanouts can neither overflow
the stack nor prolong a turn. A dead letter with thousands of targets takes several turns, and later
ones wait behind it.

Dead letters wait for a slow disk whenever publishers would (`must_wait_for_disk`). Meanwhile, queue
rules stop discarding messages that would need dead-lettering, and their queues wait in
`DeadLetterInbox`. If the backlog still grows, because consumers reject messages or new messages
displace old ones, publishers are paused. Dead letters from a replicated queue also wait for its
mirrors (barrier.py).

A target below `min-in-sync` is treated as full, unless the source has no more replicas in sync, as
on the last running node. The target then gets the dead letter. If other disks have the original,
that is *retained* in its source until the target has enough replicas, so one disk cannot lose it.

A persistent message leaves its source queue only once its targets have it on disk. Until then, and
while a full target rejects it (overflow `reject-publish`), it belongs to the source queue without
being ready or unacknowledged, and a crash restores it there. A queue stops delivering if it has too
many such messages (`Queue.is_suspended`) or too many that have not been routed yet
(`DeadLetterBacklog.is_full`). Blocked dead letters keep their order, except that those which can
never fit their target wait apart until its rules change.

A rejected dead letter is dropped in two cases: if the source queue's strategy is `at-most-once`,
and if a length limit discarded it and the strategy is not `at-least-once`, since keeping it exceeds
the limit. RabbitMQ drops all rejected dead letters except those of that strategy.

A dead letter that reaches no queue is dropped too, unless that strategy is set explicitly
(unroutable.py). The progress of waiting dead letters is saved in a checkpoint
(queues/dead_letters/checkpoint.py).

Source: RabbitMQ's `rabbit_dead_letter`, `rabbit_fifo_dlx_worker`, and `dead_letter_publish` in
`rabbit_amqqueue_process`.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.cluster_api import is_stranded
from amqbroker.core.dead_letters.barrier import DeadLetterBarrier
from amqbroker.core.dead_letters.routes import cyclic_targets, next_hop, route_letter, vhost_of
from amqbroker.core.dead_letters.unroutable import FailedRoute, UnroutableLetters
from amqbroker.core.dead_letters.warnings import DeadLetterWarnings
from amqbroker.core.topology.delay_queues import is_shared
from amqbroker.message import PENDING, WRITTEN, Message
from amqbroker.queues import link_ids
from amqbroker.queues.dead_letters.public import (
    AWAITED,
    COPIED,
    DIED,
    NO_ATTEMPTS,
    DeadLetter,
    DeadLetterBacklog,
    DeadLetterBuilder,
    DeadLetterCheckpoint,
    Death,
    blocked_dead_letters,
    ensure_dead_letters,
    is_draining,
    loading_dead_letters,
    save_dead_letters,
    store_record,
)
from amqbroker.queues.discard import (
    DEAD_LETTER_COST,
    DROP_REASONS,
    MAXLEN,
    NODE_UNROUTED_MAX,
    REASONS,
    REJECTED,
    DiscardBatch,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import IGNORE_LIMITS, REFUSED, RESENT
from amqbroker.queues.limits.public import NEVER, expect_expiry, fits, verdict
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.statistics.reasons import Reason
from amqbroker.queues.waiting.public import attempts_of
from amqbroker.runtime.scheduler import (
    Budget,
    Phase,
)
from amqbroker.runtime.timers import TimerTarget
from amqbroker.wire import escaped_headers
from amqbroker.wire.properties import find_entry

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

# Dead-lettering pauses while this many messages have dead letters that are not yet on disk. One
# turn may have to settle all of them.
UNSYNCED_MAX: Final = 16_384
# The interval between retries of dead letters that a full queue has rejected. A retry happens
# sooner if that queue delivers a message.
RETRY_INTERVAL_S: Final = 1.0
# The maximum number of dead letters in one capacity request to another node.
CAPACITY_REQUEST_MAX: Final = 256
# The value of `PendingDeadLetter.position` once the entry has left its source queue.
REMOVED: Final = -1
# The values of `OutgoingLetter.stored_term` if the original is not retained, and if any new
# leader will have the copy, because that is replicated or still in flight.
NO_TERM: Final = -1
ANY_TERM: Final = -2
# The delay between a change of the waiting dead letters and the saving of their checkpoint.
CHECKPOINT_DELAY_S: Final = 0.25
# The maximum number of a queue's unroutable dead letters that a periodic checkpoint lists.
CHECKPOINT_UNROUTABLE_MAX: Final = 16_384
# The kinds of timers.
RETRY_TIMER: Final = 0
CHECKPOINT_TIMER: Final = 1

NO_IDS: Final[frozenset[int]] = frozenset()


@final
class PendingDeadLetter:
    """A discarded entry, which stays in its source queue until all its dead letters are stored.

    `copies_pending` is the number of dead letters that have not reached their target queue yet.
    `position` is the journal position at which the enqueued dead letters are durable, or REMOVED
    once the entry has left its source queue. `served` lists the queues that were given a copy, and
    `served_earlier` the ids of those that got one before a restart or from another leader. If
    there are none, the entry leaves its queue for `drop_reason`.
    """

    __slots__ = (
        "copies_pending",
        "drop_reason",
        "entry",
        "needs_receipt",
        "position",
        "queue",
        "reason",
        "sent_letter_keys",
        "served",
        "served_earlier",
    )

    def __init__(self, queue: Queue, entry: QueueEntry, reason: int) -> None:
        self.queue = queue
        self.entry = entry
        self.reason = reason
        self.served: list[Queue] = []
        restored = ensure_dead_letters(queue).restored
        self.served_earlier = (
            NO_IDS if restored is None else frozenset(restored.values_of(COPIED, entry))
        )
        # Whether it is at-least-once, and all its targets could be lost together.
        self.needs_receipt = False
        self.copies_pending: i64 = 1
        self.drop_reason = reasons.NO_DEAD_LETTER_TARGET
        self.position: i64 = 0
        self.sent_letter_keys: list[tuple[int, int]] = []

    def removal_reason(self) -> Reason:
        """Return the reason under which the source queue's ledger counts the entry."""
        if self.queue.is_delay_queue:
            # The exchange counts a delayed message that turns out to be unroutable.
            return reasons.MOVED
        return reasons.DEAD_LETTERED if self.served or self.served_earlier else self.drop_reason

    def is_at_least_once(self) -> bool:
        """Return whether it must never be dropped. A refused publish was never accepted."""
        return self.queue.rules.keeps_dead_letters and not self.entry.is_refused()

    def must_be_kept(self) -> bool:
        """Return whether the entry must stay in its source queue, because no queue has a copy.

        A copy for another node does not count once its target is deleted: it may not have arrived.
        """
        if not self.is_at_least_once() or self.queue.deleted:
            return False
        if (
            self.reason == MAXLEN
            and not ensure_dead_letters(self.queue).keeps_unroutable_overflow()
        ):
            return False
        return not self.served_earlier and all(
            target.deleted and not target.is_sole_replica() for target in self.served
        )


@final
class OutgoingLetter:
    """One copy of a dead letter, addressed to the queue `target`.

    If the queue rejects the copy, the copy is retried if `may_wait` is set and dropped otherwise.
    `may_be_duplicate` is set if the queue may have received the copy before. `stored_term` is the
    term in which the queue was sent a copy whose original is retained.
    """

    __slots__ = (
        "may_be_duplicate",
        "may_wait",
        "message",
        "pending",
        "sequence",
        "stored_term",
        "target",
    )

    def __init__(
        self, pending: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> None:
        self.pending = pending
        self.message = message
        self.target = target
        self.may_wait = may_wait
        self.may_be_duplicate = False
        self.stored_term: i64 = NO_TERM
        self.sequence: i64 = 0  # The order in which copies were blocked.

    def must_arrive(self) -> bool:
        """Return whether it must stay in its source while its target may be lost with a node."""
        return self.may_wait and self.pending.needs_receipt

    def is_oversized(self) -> bool:
        return not self.target.deleted and verdict(self.target, self.message, 0, 0) == NEVER


@final
class LetterFanOut:
    """A dead letter that has more targets than one turn serves, and the offset of the next one.

    The remaining targets count as one of `pending.copies_pending`.
    """

    __slots__ = ("may_wait", "message", "offset", "pending", "targets")

    def __init__(
        self, pending: PendingDeadLetter, message: Message, targets: list[Queue], may_wait: bool
    ) -> None:
        self.pending = pending
        self.message = message
        self.targets = targets
        self.may_wait = may_wait
        self.offset = 0

    def is_finished(self) -> bool:
        return self.offset >= len(self.targets)

    def take_targets(self, count: int) -> list[Queue]:
        """Return the next targets, without those that have been deleted meanwhile."""
        start = self.offset
        self.offset += count
        targets = [target for target in self.targets[start : self.offset] if not target.deleted]
        # A queue that has been empty since the routing has turned its expiry checks off again.
        expect_expiry(self.message, targets)
        return targets


@final
class DeadLettering(TimerTarget):
    """The component that routes a node's dead letters and tracks them until they are stored."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._builder = DeadLetterBuilder()
        self._barrier = DeadLetterBarrier(broker)
        # Dead letters whose target queue is full or unreachable, keyed by the target's id.
        self.blocked_letters: dict[int, list[OutgoingLetter]] = {}
        # Likewise, those that the target would refuse even if it were empty.
        self._oversized_letters: dict[int, list[OutgoingLetter]] = {}
        # Likewise, those that are long in flight, or that the target has on too few replicas.
        self._retained_letters: dict[int, list[OutgoingLetter]] = {}
        self._last_sequence: i64 = 0
        self._is_stopping = False
        self._timer_is_set = False
        self.unroutable = UnroutableLetters()
        # The queues whose checkpoints are out of date, by id. A timer is set while there are any.
        self._unsaved_queues: dict[int, Queue] = {}
        # Dead letters rejected by a full `reject-publish-dlx` queue. They must now be routed to
        # that queue's own dead-letter exchange.
        self._overflowed_letters: list[OutgoingLetter] = []
        # The dead letter whose fan-out is in progress.
        self._fan_out: LetterFanOut | None = None
        # Entries whose dead letters are not on disk yet, with the journal position to wait for.
        self._unsynced_entries: list[tuple[int, PendingDeadLetter]] = []
        # Unconfirmed dead letters sent to other nodes, keyed by `id(message)` and target queue id.
        self._sent_letters: dict[tuple[int, int], OutgoingLetter] = {}
        self._warnings = DeadLetterWarnings()
        # Whether blocked dead letters should be retried, because a target may have capacity again.
        self.should_retry = False
        self.unsynced_max: i64 = UNSYNCED_MAX

    def route_discarded(self, budget: Budget) -> None:
        """Dead-letter discarded messages, as far as the budget allows."""
        inbox = self._broker.context.dead_letters
        discards = inbox.batches
        if self.should_retry:
            self._retry_blocked(budget)
        if self.unroutable.has_work():
            self.unroutable.sweep(budget)
        done = 0
        while not budget.is_spent() and not self.must_wait_for_disk():
            if self._fan_out is not None:
                self._continue_fan_out(self._fan_out)
                break
            if self._overflowed_letters:
                budget.charge(
                    DEAD_LETTER_COST * self._send_overflowed(self._overflowed_letters.pop())
                )
                continue
            if done == len(discards):
                break
            discard = discards[done]
            if not self._barrier.try_pass(discard.queue):
                break
            entry = discard.entries[discard.position]
            discard.position += 1
            inbox.count -= 1
            ensure_dead_letters(discard.queue).mark_routed(entry)
            copies = self._send(PendingDeadLetter(discard.queue, entry, discard.reason))
            budget.charge(DEAD_LETTER_COST * (copies + vhost_of(discard.queue).take_routing_work()))
            if discard.position == len(discard.entries):
                done += 1
        del discards[:done]
        if inbox.stalled_queues and inbox.count < NODE_UNROUTED_MAX:
            stalled = inbox.stalled_queues
            inbox.stalled_queues = {}
            for queue in stalled.values():
                queue.wake()

    def has_work(self) -> bool:
        """Return whether any dead letter can be routed or retried now."""
        discards = self._broker.context.dead_letters.batches
        can_send = bool(discards) and not self._barrier.is_waiting(discards[0].queue)
        return (
            self.should_retry
            or can_send
            or self._fan_out is not None
            or bool(self._overflowed_letters)
            or self.unroutable.has_work()
        ) and not self.must_wait_for_disk()

    def must_wait_for_disk(self) -> bool:
        """Return whether dead-lettering must pause until disk writes have caught up."""
        return len(self._unsynced_entries) >= self.unsynced_max or self._broker.is_disk_behind()

    def check_capacity(self, queue: Queue) -> None:
        """Schedule a retry if `queue` can now accept the dead letters that are waiting for it."""
        letters = self.blocked_letters.get(queue.id)
        if (
            letters is not None
            and not self._needs_grant(queue)
            and fits(queue, letters[0].message, is_published=False)
        ):
            self.should_retry = True

    def rules_changed(self, queue: Queue) -> None:
        """Retry the dead letters that wait in or for a queue whose rules have changed."""
        self.unroutable.request_sweep(queue)
        if blocked_dead_letters(queue) > 0:
            # What the checkpoint records depends on the strategy.
            self._request_checkpoint(queue)
        self._review_blocked(queue)

    def placement_changed(self, target: Queue) -> None:
        """Note that a target has enough replicas again, before a handover can end its term."""
        cluster, letters = self._broker.cluster, self._retained_letters.get(target.id)
        if letters and cluster is not None and cluster.accepts_publishes(target):
            self.should_retry = True
            for letter in letters:
                if letter.stored_term == _term_of(target):
                    letter.stored_term = ANY_TERM

    def queue_deleted(self, queue: Queue) -> int:
        """Drop the waiting dead letters of a queue that is being deleted, and return their number.
        Without `at-least-once`, those that have a target are still routed.
        """
        if (backlog := queue.find(DeadLetterBacklog)) is not None:
            backlog.stop_draining()
        if queue.rules.keeps_dead_letters:
            entries = self._take_waiting(queue)
        else:
            entries = self.unroutable.take_all(queue)
        for entry in entries:
            entry.line.settle(entry, reasons.QUEUE_DELETED)
        store_record(queue, b"")
        if oversized := self._oversized_letters.pop(queue.id, []):
            self.blocked_letters.setdefault(queue.id, []).extend(oversized)
        self.should_retry = self.should_retry or queue.id in self.blocked_letters
        return len(entries)

    def count_in_flight(self, queue: Queue) -> int:
        """Return the number of a queue's dead letters that wait for routing or for disks.

        The count is approximate if a target queue is full, but 0 always means none in flight.
        """
        backlog = queue.find(DeadLetterBacklog)
        if backlog is None:
            return 0
        waiting = int(backlog.blocked_dead_letters + backlog.postponed_count)
        count = count_in(queue, DEAD_LETTERING) - waiting - self.unroutable.count_of(queue)
        is_busy = (
            backlog.loader is not None
            or backlog.unrouted_count > backlog.postponed_count
            or (self._fan_out is not None and self._fan_out.pending.queue is queue)
            or not self._broker.is_durable(backlog.copies_position)
        )
        return max(count, 1 if is_busy else 0)

    def drain_all(self) -> bool:
        """Drain the dead letters of all queues, because the node is stopping. Return whether none
        is in flight.
        """
        self._is_stopping = True
        is_drained = not self.has_work() and not self._unsynced_entries
        for queue in self._broker.all_queues():
            if queue.is_served() and queue.rules.dead_letter_exchange is not None:
                ensure_dead_letters(queue).is_draining = True
                self.route_refused(queue)
                is_drained = is_drained and self.count_in_flight(queue) == 0
        return is_drained

    def count_to_delete(self, queue: Queue) -> int:
        """Return the number of dead letters that `queue_deleted` would drop."""
        count = self.unroutable.count_of(queue)
        if queue.rules.keeps_dead_letters and blocked_dead_letters(queue) > 0:
            letters = self._all_blocked()
            count += len({each.pending for each in letters if each.pending.queue is queue})
        return count

    def awaited_targets(self, queue: Queue) -> dict[QueueEntry, list[str] | None]:
        """Map a queue's blocked dead letters to their targets, or to None if one has its copy."""
        found: dict[QueueEntry, list[str] | None] = {}
        for letter in self._all_blocked() if blocked_dead_letters(queue) > 0 else []:
            pending = letter.pending
            if pending.queue is queue:
                names = [*(found.get(pending.entry) or []), letter.target.name]
                found[pending.entry] = None if pending.served or pending.served_earlier else names
        return found

    def purge(self, queue: Queue) -> int:
        """Drop a queue's waiting dead letters, unless they are `at-least-once`. Return their
        number.
        """
        if queue.rules.keeps_dead_letters:
            return 0
        entries = self._take_waiting(queue)
        for entry in entries:
            entry.line.settle(entry, reasons.PURGED)
        return len(entries)

    def _take_waiting(self, queue: Queue) -> list[QueueEntry]:
        if (backlog := queue.find(DeadLetterBacklog)) is None:
            return []
        # The next leader would make the postponed dead letters ready again.
        backlog.schedule_postponed()
        entries = self.unroutable.take_all(queue)
        taken: dict[PendingDeadLetter, bool] = {}
        for letter in self._take_blocked(queue):
            self._unblock(letter)
            if self._fan_out is not None and self._fan_out.pending is letter.pending:
                # The remaining targets still get their copies.
                letter.pending.copies_pending -= 1
            else:
                taken[letter.pending] = True
        if taken:
            self._overflowed_letters = [
                letter for letter in self._overflowed_letters if letter.pending not in taken
            ]
            self._unsynced_entries = [
                item for item in self._unsynced_entries if item[1] not in taken
            ]
        for pending in taken:
            self._forget_sent(pending)
            entries.append(pending.entry)
        self._request_checkpoint(queue)
        return entries

    def on_journal_synced(self, position: i64) -> None:
        """Settle the entries whose dead letters are durable at this journal position."""
        done = 0
        for required_position, pending in self._unsynced_entries:
            if required_position > position:
                break
            if pending.copies_pending == 0 and pending.position == required_position:
                self._settle_source(pending)
            done += 1
        if done > 0:
            del self._unsynced_entries[:done]

    def entries(self) -> list[QueueEntry]:
        """Return the entries that are being dead-lettered. The list may contain duplicates."""
        entries = [pending.entry for _, pending in self._unsynced_entries]
        for discard in self._broker.context.dead_letters.batches:
            entries.extend(discard.entries[discard.position :])
        for postponed in self._broker.context.dead_letters.postponed.values():
            entries.extend([entry for discard in postponed for entry in discard.entries])
        if self._fan_out is not None:
            entries.append(self._fan_out.pending.entry)
        entries.extend([letter.pending.entry for letter in self._overflowed_letters])
        entries.extend([letter.pending.entry for letter in self._all_blocked()])
        return entries

    def route_refused(self, queue: Queue) -> None:
        """Route the publishes that a queue has refused while draining, just before its handover.

        They need not pass the barrier, because the next leader does not have them.
        """
        backlog = queue.find(DeadLetterBacklog)
        if backlog is not None:
            for entry in backlog.take_refused():
                backlog.mark_routed(entry)
                self.finish_fan_out()
                self._send(PendingDeadLetter(queue, entry, MAXLEN))
                self.finish_fan_out()

    def finish_fan_out(self) -> None:
        """Complete the fan-out that is in progress, regardless of the turn's budget."""
        while self._fan_out is not None:
            self._continue_fan_out(self._fan_out)

    def abandon(self, queue: Queue) -> list[QueueEntry]:
        """Stop dead-lettering from a queue that another node now leads; return the affected
        entries.

        The new leader will dead-letter those entries again.
        """
        entries: list[QueueEntry] = []
        inbox = self._broker.context.dead_letters
        if (backlog := queue.find(DeadLetterBacklog)) is not None:
            backlog.schedule_postponed()
        kept: list[DiscardBatch] = []
        for discard in inbox.batches:
            if discard.queue is queue:
                unrouted = discard.entries[discard.position :]
                inbox.count -= len(unrouted)
                self._barrier.reset()
                entries.extend(unrouted)
            else:
                kept.append(discard)
        inbox.batches = kept
        unsynced = self._unsynced_entries
        self._unsynced_entries = [item for item in unsynced if item[1].queue is not queue]
        for _, pending in unsynced:
            if pending.queue is queue:
                entries.append(pending.entry)
                self._forget_sent(pending)
        for letter in _take_letters(self._overflowed_letters, queue) + self._take_blocked(queue):
            entries.append(letter.pending.entry)
            self._forget_sent(letter.pending)
        fan_out = self._fan_out
        if fan_out is not None and fan_out.pending.queue is queue:
            self._fan_out = None
            entries.append(fan_out.pending.entry)
            self._forget_sent(fan_out.pending)
        entries.extend([entry for each in loading_dead_letters(queue) for entry in each])
        entries.extend(self.unroutable.take_all(queue))
        self._unsaved_queues.pop(queue.id, None)
        # An entry appears once per target, so remove duplicates.
        return list({id(entry): entry for entry in entries}.values())

    def _take_blocked(self, queue: Queue) -> list[OutgoingLetter]:
        """Remove and return the blocked dead letters whose source is `queue`."""
        taken: list[OutgoingLetter] = []
        for by_target in (self.blocked_letters, self._oversized_letters, self._retained_letters):
            for target_id, letters in list(by_target.items()):
                taken.extend(_take_letters(letters, queue))
                if not letters:
                    del by_target[target_id]
        # The dead letters that waited behind the removed ones may fit now.
        self.should_retry = self.should_retry or bool(taken)
        return taken

    def release(self) -> None:
        """Drop all references to entries, so that a stopped broker can be garbage-collected."""
        self.blocked_letters = {}
        self._oversized_letters = {}
        self._retained_letters = {}
        self._overflowed_letters = []
        self._fan_out = None
        self._unsynced_entries = []
        self._broker.context.dead_letters.batches = []
        self._broker.context.dead_letters.postponed.clear()

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Save the checkpoints, or retry blocked dead letters in case a target has recovered."""
        if kind == CHECKPOINT_TIMER:
            self._save_checkpoints(None)
        else:
            self._timer_is_set = False
            self.should_retry = True

    # Checkpoints.

    def _request_checkpoint(self, queue: Queue) -> None:
        if not self._unsaved_queues:
            self._broker.timers.set(self._broker.now + CHECKPOINT_DELAY_S, self, CHECKPOINT_TIMER)
        self._unsaved_queues[queue.id] = queue

    def _save_checkpoints(self, ending: Queue | None) -> None:
        """Save the checkpoints that are out of date. That of `ending` has no size limit."""
        queues, self._unsaved_queues = self._unsaved_queues, {}
        if not queues:
            return
        checkpoints = {
            queue_id: self._new_checkpoint(queue, queue is ending)
            for queue_id, queue in queues.items()
        }
        blocked: dict[PendingDeadLetter, list[Queue]] = {}
        for letter in self._all_blocked():
            if letter.pending.queue.id in checkpoints:
                awaited = blocked.setdefault(letter.pending, [])
                # A planned end must not repeat the copy of a retained original, as a crash does.
                if letter.pending.queue is not ending or not self._is_stored(letter):
                    awaited.append(letter.target)
        for pending, awaited in blocked.items():
            self._record_progress(pending, awaited, checkpoints[pending.queue.id])
        for queue_id, queue in queues.items():
            if not queue.deleted:
                store_record(queue, checkpoints[queue_id].encode())

    def _is_stored(self, letter: OutgoingLetter) -> bool:
        cluster = self._broker.cluster
        if cluster is None or letter.stored_term == NO_TERM:
            return False
        return not cluster.has_delayed_letters(letter.target)

    def save_waiting(self, queue: Queue) -> None:
        """Save a queue's waiting dead letters, because this node is about to stop serving it.

        A stop may remove a transient exchange or target. Those letters would then be dropped as
        unroutable, so they become ready again instead.
        """
        if self.unroutable.count_of(queue) > 0 or blocked_dead_letters(queue) > 0:
            self._unsaved_queues[queue.id] = queue
        if queue.id in self._unsaved_queues:
            self._save_checkpoints(queue)
            self._unsaved_queues.pop(queue.id, None)
        if blocked_dead_letters(queue) == 0 or queue.vhost is None:
            return
        exchanges = self._broker.vhosts[queue.vhost.name].exchanges
        exchange = exchanges.get(queue.rules.dead_letter_exchange or "")
        is_durable = exchange is None or exchange.durable
        blocked = [
            each.pending
            for each in sorted(self._all_blocked(), key=_sequence_of)
            if not self._is_stopping or (is_durable and each.target.durable)
        ]
        stored = [e for e in blocked if e.queue is queue and e.entry.state in (PENDING, WRITTEN)]
        save_dead_letters(queue, {e.entry: e.reason for e in stored})

    def _new_checkpoint(self, queue: Queue, is_final: bool) -> DeadLetterCheckpoint:
        """Return a checkpoint of a queue's restored and unroutable dead letters."""
        backlog = ensure_dead_letters(queue)
        record = b""
        if backlog.restored is not None:
            backlog.restored.prune(queue)
            record = backlog.restored.encode()
        if not record:
            backlog.restored = None
        checkpoint = DeadLetterCheckpoint(record)
        kept = self.unroutable.by_queue.get(queue.id)
        if kept is not None:
            kept.add_to(checkpoint, kept.entries.count if is_final else CHECKPOINT_UNROUTABLE_MAX)
        return checkpoint

    def _record_progress(
        self, pending: PendingDeadLetter, awaited: list[Queue], checkpoint: DeadLetterCheckpoint
    ) -> None:
        """Add a blocked dead letter to a checkpoint, with those of its copies that are durable."""
        entry = pending.entry
        if entry.state not in (PENDING, WRITTEN):
            return
        if pending.queue.rules.keeps_dead_letters:
            checkpoint.add(DIED, entry, pending.reason)
            for target in awaited:
                if _has_lasting_id(target):
                    checkpoint.add(AWAITED, entry, target.id)
        if not self._broker.is_durable(pending.position):
            self._request_checkpoint(pending.queue)
            return
        for target in pending.served:
            if _has_lasting_id(target) and target not in awaited:
                checkpoint.add(COPIED, entry, target.id)
            else:
                entry.line.doubt(entry.index)

    # Routing a single dead letter.

    def _send(self, pending: PendingDeadLetter) -> i64:
        """Route a discarded entry. Return the number of targets, but at least 1."""
        queue, reason = pending.queue, pending.reason
        if queue.is_delay_queue:
            return self._send_delayed(queue, pending.entry.message, pending)
        attempts = attempts_of(queue, pending.entry, reason)
        letter = self._build(queue, pending.entry.message, reason, attempts)
        restored = ensure_dead_letters(queue).restored
        if letter is None:
            was_kept = restored is not None and bool(restored.values_of(DIED, pending.entry))
            if was_kept and not queue.deleted:
                self._keep(pending, FailedRoute(queue, reason, [], []))
                return 1
            pending.drop_reason = DROP_REASONS[reason]
            self._copy_arrived(pending, 0)
            return 1
        routed = route_letter(self._broker, queue, letter)
        cyclic = [] if reason == REJECTED else cyclic_targets(letter, routed)
        targets = self._drop_cyclic(pending, letter, routed, cyclic)
        if restored is not None:
            # The route may have gone since the dead letter began to wait for these targets.
            awaited = restored.awaited_targets(pending.entry, vhost_of(queue).queues)
            targets = list(dict.fromkeys(targets + awaited))
        if not targets and pending.must_be_kept():
            names = [target.name for target in cyclic]
            self._keep(pending, FailedRoute(queue, reason, letter.keys, names))
            return 1
        may_wait = pending.is_at_least_once() or (reason != MAXLEN and not queue.rules.at_most_once)
        return self._deliver_all(pending, letter, targets, may_wait)

    def _send_overflowed(self, refused: OutgoingLetter) -> i64:
        """Route a dead letter that a full `reject-publish-dlx` queue dead-letters in turn. Whether
        it may wait still depends on its original queue. Return the same count as `_send`.
        """
        pending, queue = refused.pending, refused.target
        letter = self._build(queue, refused.message, MAXLEN, NO_ATTEMPTS)
        routed = [] if letter is None else route_letter(self._broker, queue, letter)
        cyclic = [] if letter is None else cyclic_targets(letter, routed)
        if len(cyclic) == len(routed) and pending.must_be_kept():
            self._warn_and_block(refused)
        elif letter is None:
            pending.drop_reason = reasons.DEAD_LETTER_REFUSED
            self._copy_arrived(pending, 0)
        else:
            targets = self._drop_cyclic(pending, letter, routed, cyclic)
            return self._deliver_all(pending, letter, targets, refused.may_wait)
        return 1

    def _build(
        self, queue: Queue, message: Message, reason: int, attempts: i64
    ) -> DeadLetter | None:
        """Build a dead letter. Return None if the queue no longer has a dead-letter exchange."""
        exchange = queue.rules.dead_letter_exchange
        if exchange is None or queue.vhost is None:
            return None
        broker = self._broker
        death = Death(
            queue.name,
            REASONS[reason],
            broker.wall_ms() // 1000,
            exchange,
            queue.rules.dead_letter_key,
            broker.config.dead_letters.published_history == "believed",
            attempts,
        )
        if find_entry(message.header, link_ids.ENTRY_PREFIX) >= 0:
            # A dead letter is a new message, so it must not inherit the link id.
            message = message.with_header(link_ids.without_link_id(message.header))
        return self._builder.build(message, death)

    def _deliver_all(
        self, pending: PendingDeadLetter, letter: DeadLetter, targets: list[Queue], may_wait: bool
    ) -> i64:
        """Offer a dead letter to its targets, and return the same count as `_send`. A copy that a
        target rejects is kept for a retry if `may_wait` is set, and dropped otherwise.
        """
        if letter.has_bcc or find_entry(letter.message.header, escaped_headers.ENTRY_PREFIX) >= 0:
            for target in targets:
                target.enable_header_hiding()
        return self._start_delivery(pending, letter.message, targets, may_wait)

    def _start_delivery(
        self, pending: PendingDeadLetter, message: Message, targets: list[Queue], may_wait: bool
    ) -> i64:
        if pending.is_at_least_once():
            cluster = self._broker.cluster
            nodes = {each.leader for each in targets}
            pending.needs_receipt = len(nodes) == 1 or all(is_stranded(cluster, x) for x in targets)
        if len(targets) <= self._broker.context.fan_out_count(message):
            return self._deliver_now(pending, message, targets, may_wait)
        self._fan_out = LetterFanOut(pending, message, targets, may_wait)
        return 1

    def _continue_fan_out(self, fan_out: LetterFanOut) -> None:
        targets = fan_out.take_targets(self._broker.context.fan_out_count(fan_out.message))
        if fan_out.is_finished():
            self._fan_out = None
        else:
            fan_out.pending.copies_pending += 1
        self._deliver_now(fan_out.pending, fan_out.message, targets, fan_out.may_wait)

    def _deliver_now(
        self, pending: PendingDeadLetter, message: Message, targets: list[Queue], may_wait: bool
    ) -> i64:
        position: i64 = 0
        for target in targets:
            position = max(position, self._deliver(pending, message, target, may_wait))
        self._copy_arrived(pending, position)
        return max(len(targets), 1)

    def _keep(self, pending: PendingDeadLetter, route: FailedRoute) -> None:
        """Keep a dead letter that reaches no queue."""
        queue = pending.queue
        if route.exchange is not None and not route.cyclic:
            self._warnings.no_route(queue, route.keys)
        self._begin_waiting(pending)
        self.unroutable.keep(queue, pending.entry, route)

    def _send_delayed(self, queue: Queue, message: Message, pending: PendingDeadLetter) -> i64:
        """Forward a message from a delay queue, without adding an `x-death` record."""
        message, queues = next_hop(self._broker, queue, message)
        return self._start_delivery(pending, message, queues, True)

    def _drop_cyclic(
        self,
        pending: PendingDeadLetter,
        letter: DeadLetter,
        routed: list[Queue],
        cyclic: list[Queue],
    ) -> list[Queue]:
        """Give up the copies for the cyclic targets, log their paths, and return the others."""
        if not cyclic:
            return routed
        if len(cyclic) == len(routed):
            pending.drop_reason = reasons.CYCLE
        for target in cyclic:
            self._warnings.cycle(pending.queue, letter, target)
        dropped = set(cyclic)
        return [target for target in routed if target not in dropped]

    def _deliver(
        self, pending: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> i64:
        """Offer a dead letter to one queue, and return the journal position to wait for.

        Return 0 if the queue does not accept the letter. The letter is then dead-lettered again,
        kept for a retry, or dropped.
        """
        if pending.served_earlier and target.id in pending.served_earlier:
            return 0
        letter = OutgoingLetter(pending, message, target, may_wait)
        under_replicated = self._is_under_replicated(target)
        needs_grant = self._needs_grant(target)
        if under_replicated and self._awaits_replicas(letter):
            pending.copies_pending += 1
            self._warn_and_block(letter)
            return 0
        if needs_grant and may_wait and not self._refuses(letter):
            pending.copies_pending += 1
            self.should_retry = self.should_retry or target.id not in self.blocked_letters
            self._block(letter)
            return 0
        may_overtake = needs_grant or (under_replicated and not may_wait)
        if may_overtake or target.id not in self.blocked_letters:
            if self._refuses(letter):
                # Delivering or expiring messages may free up capacity.
                target.catch_up()
            if not self._refuses(letter):
                return self._enqueue(letter)
        # `reject-publish-dlx` applies only if the target is really full. A missing leader or a
        # backlog of earlier dead letters does not trigger it.
        if target.rules.dead_letters_refusals() and not (
            may_wait and fits(target, message, is_published=False)
        ):
            record(target, reasons.REFUSED, 1)
            pending.copies_pending += 1
            self._overflowed_letters.append(letter)
        elif may_wait:
            pending.copies_pending += 1
            self._warn_and_block(letter)
        else:
            record(target, reasons.REFUSED, 1)
            pending.drop_reason = reasons.DEAD_LETTER_REFUSED
        return 0

    def _needs_grant(self, target: Queue) -> bool:
        """Return whether the target's remote leader must grant capacity for dead letters."""
        rules = target.rules
        return not target.is_served() and rules.may_refuse() and not rules.dead_letters_refusals()

    def _is_under_replicated(self, target: Queue) -> bool:
        """Return whether some node can lead the queue but too few of its replicas are in sync."""
        cluster = self._broker.cluster
        if cluster is None or target.placement is None:
            return False
        return not cluster.accepts_publishes(target) and cluster.can_have_leader(target)

    def _awaits_replicas(self, letter: OutgoingLetter) -> bool:
        """Return whether a letter must not be sent to its under-replicated target yet."""
        cluster = self._broker.cluster
        assert cluster is not None
        is_safer = len(cluster.holders(letter.pending.queue)) > len(cluster.holders(letter.target))
        return letter.may_wait and (is_safer or cluster.awaits_catch_up(letter.target))

    def _refuses(self, letter: OutgoingLetter) -> bool:
        """Return whether the target is full or no cluster member can lead it."""
        cluster, target = self._broker.cluster, letter.target
        if is_stranded(cluster, target):
            gate = None if cluster is None or not letter.may_wait else cluster.gate
            return letter.must_arrive() or (gate is not None and gate.is_full(target))
        if (
            cluster is not None
            and not target.is_sole_replica()
            and not cluster.can_have_leader(target)
            # The cluster buffers a letter that cannot wait in its source for a silent node.
            and (letter.may_wait or not (target.durable and cluster.awaits_leader(target)))
        ):
            return True
        return not fits(target, letter.message, is_published=False)

    def _enqueue(self, letter: OutgoingLetter) -> i64:
        """Enqueue a dead letter in a target that has capacity, and return the journal position.

        The dead letter is marked as redelivered if a previous leader may also have sent it. In a
        cluster, it also inherits the redelivered flag of the source entry, unless that flag was set
        because a consumer requeued the message.
        """
        pending, message, target = letter.pending, letter.message, letter.target
        entry = pending.entry
        inherits_flag = pending.queue.is_delay_queue or (
            self._broker.cluster is not None and entry.deliveries == 0
        )
        # A horizon clears the flag of a message that may have been dead-lettered before a crash.
        is_flagged = entry.redelivered or entry.index < entry.line.recovered_until
        may_be_duplicate = letter.may_be_duplicate or (
            entry.index < entry.line.doubtful_until
            and (entry.is_from_earlier_term() or (is_flagged and inherits_flag))
        )
        flags: i64 = IGNORE_LIMITS if letter.may_wait else 0
        if not target.is_sole_replica():
            key = (id(message), int(target.id))
            self._sent_letters[key] = letter
            pending.sent_letter_keys.append(key)
        position = target.enqueue(message, flags | RESENT if may_be_duplicate else flags)
        if position == REFUSED:
            pending.drop_reason = reasons.DEAD_LETTER_REFUSED
        else:
            pending.served.append(target)
            if self._is_under_replicated(target):
                self.on_under_replicated(message, target)
        if may_be_duplicate and target.is_sole_replica():
            target.mark_redelivered(message)
        return position

    def _copy_arrived(self, pending: PendingDeadLetter, position: i64) -> None:
        """Record that one copy of a dead letter has reached its target queue.

        Once all copies have arrived, the original entry is settled in its source queue. That
        settlement is never written to disk before the copies are.
        """
        pending.position = max(pending.position, position)
        backlog = pending.queue.find(DeadLetterBacklog)
        if backlog is not None:
            backlog.copies_position = max(backlog.copies_position, position)
        pending.copies_pending -= 1
        if pending.copies_pending > 0:
            return
        entry = pending.entry
        position = pending.position
        is_unwritten = entry.state == PENDING and self._broker.cluster is None
        if position == 0 or is_unwritten or self._broker.is_durable(position):
            # An unwritten entry can be settled at once, because its settlement cannot reach the
            # disk before its copies. That does not hold in a cluster, where a node could receive
            # the settlement without the copies.
            self._settle_source(pending)
        else:
            self._unsynced_entries.append((position, pending))

    def _settle_source(self, pending: PendingDeadLetter) -> None:
        """Settle the original entry in its source queue, now that its dead letters are stored.
        If it must be kept because all its targets were deleted, route it again instead.
        """
        self._forget_sent(pending)
        if pending.must_be_kept():
            ensure_dead_letters(pending.queue).route([pending.entry], pending.reason)
            return
        line = pending.entry.line
        if line.traced is not None:
            line.traced.dead_letter_stored(pending.entry, pending.served)
        line.settle(pending.entry, pending.removal_reason())

    def _forget_sent(self, pending: PendingDeadLetter) -> None:
        pending.position = REMOVED
        for key in pending.sent_letter_keys:
            self._sent_letters.pop(key, None)

    def must_arrive(self, message: Message, target: Queue) -> bool:
        letter = self._sent_letters.get((id(message), int(target.id)))
        return letter is not None and letter.must_arrive()

    def cannot_wait(self, message: Message, target: Queue) -> bool:
        """Return whether a message is a dead letter that a rejection would drop."""
        letter = self._sent_letters.get((id(message), int(target.id)))
        return letter is not None and not letter.may_wait

    def on_rejected(self, message: Message, target: Queue) -> None:
        """Hold a dead letter for a retry, because its target has rejected it."""
        letter = self._sent_letters.pop((id(message), int(target.id)), None)
        if letter is None:
            return
        if target in letter.pending.served:
            letter.pending.served.remove(target)
        if letter.stored_term != NO_TERM:
            letter.stored_term = NO_TERM
        elif letter.may_wait:
            letter.pending.copies_pending += 1
            letter.may_be_duplicate = True
            letter.pending.entry.line.doubt(letter.pending.entry.index)
            self._warn_and_block(letter)
        else:
            letter.pending.drop_reason = reasons.DEAD_LETTER_REFUSED

    def on_under_replicated(self, message: Message, target: Queue) -> None:
        """Retain a dead letter's original if it is safer than the copy that the target has."""
        letter = self._sent_letters.get((id(message), int(target.id)))
        replicator = None if letter is None else letter.pending.queue.replicator
        if letter and replicator and not replicator.has_only_copy(letter.pending.entry):
            self._retain(letter, _term_of(target))

    def on_delayed(self, message: Message, target: Queue) -> None:
        """Retain a dead letter's original, because no position covers the copy in flight."""
        letter = self._sent_letters.get((id(message), int(target.id)))
        if letter is not None:
            self._retain(letter, ANY_TERM)

    def _retain(self, letter: OutgoingLetter, term: i64) -> None:
        if letter.may_wait and letter.stored_term == NO_TERM:
            letter.pending.copies_pending += 1
            letter.pending.entry.line.doubt(letter.pending.entry.index)
            letter.may_be_duplicate, letter.stored_term = True, term
            self._block(letter)

    # Rejected dead letters.

    def on_target_full(self, target: Queue) -> None:
        """Log a warning after another node has reported that the target is full."""
        letters = self.blocked_letters.get(target.id)
        if letters is not None:
            self._warnings.target_refuses(letters[0].pending.queue, target)

    def _warn_and_block(self, letter: OutgoingLetter) -> None:
        if not letter.is_oversized():
            self._warnings.target_refuses(letter.pending.queue, letter.target)
        self._block(letter)

    def _begin_waiting(self, pending: PendingDeadLetter) -> None:
        queue = pending.queue
        for waiting in queue.waiting_lists():
            # Release the entry's slot in its message group. Otherwise the dead letter could wait
            # forever, if the target is full of messages that are blocked behind this entry.
            waiting.set_aside(pending.entry)
        self._request_checkpoint(queue)

    def _block(self, letter: OutgoingLetter) -> None:
        queue = letter.pending.queue
        self._begin_waiting(letter.pending)
        ensure_dead_letters(queue).block(letter.message)
        self._last_sequence += 1
        letter.sequence = self._last_sequence
        self._add_blocked(letter)

    def _add_blocked(self, letter: OutgoingLetter) -> None:
        if letter.stored_term != NO_TERM:
            self._retained_letters.setdefault(letter.target.id, []).append(letter)
            self._set_timer()
        elif letter.is_oversized():
            self._warnings.too_large(letter.pending.queue, letter.target, len(letter.message.body))
            self._oversized_letters.setdefault(letter.target.id, []).append(letter)
        else:
            self.blocked_letters.setdefault(letter.target.id, []).append(letter)
            self._set_timer()

    def _review_blocked(self, target: Queue) -> None:
        """Decide again which dead letters can fit a target with new rules, and retry them."""
        oversized = self._oversized_letters.pop(target.id, [])
        for letter in sorted(self.blocked_letters.pop(target.id, []) + oversized, key=_sequence_of):
            self._add_blocked(letter)
            self.should_retry = True

    def _all_blocked(self) -> list[OutgoingLetter]:
        kinds = (self.blocked_letters, self._oversized_letters, self._retained_letters)
        return [letter for kind in kinds for letters in kind.values() for letter in letters]

    def _set_timer(self) -> None:
        if (self.blocked_letters or self._retained_letters) and not self._timer_is_set:
            self._timer_is_set = True
            self._broker.timers.set(self._broker.now + RETRY_INTERVAL_S, self, RETRY_TIMER)

    def _retry_blocked(self, budget: Budget) -> None:
        """Retry blocked dead letters in order."""
        self.should_retry = False
        self._release_retained(budget)
        for target_id, letters in list(self.blocked_letters.items()):
            target = letters[0].target
            under_replicated = self._is_under_replicated(target)
            allowed = -1
            done = 0
            for letter in letters:
                if is_draining(letter.pending.queue):
                    break
                if not target.deleted and (
                    (under_replicated and self._awaits_replicas(letter)) or self._refuses(letter)
                ):
                    break
                if budget.is_spent() or done == allowed or self.must_wait_for_disk():
                    self.should_retry = True
                    break
                if done == 0:
                    allowed = self._granted_count(target, letters)
                    if allowed == 0:
                        break
                self._deliver_blocked(letter)
                done += 1
                budget.charge(DEAD_LETTER_COST)
            del letters[:done]
            if not letters:
                del self.blocked_letters[target_id]
        self._set_timer()

    def _release_retained(self, budget: Budget) -> None:
        """Settle the originals whose copies are on enough replicas now. A new leader may lack the
        copy, and gets another.
        """
        cluster = self._broker.cluster
        for target_id, letters in list(self._retained_letters.items()):
            assert cluster is not None
            target, done = letters[0].target, 0
            is_safe = cluster.accepts_publishes(target) and not cluster.has_delayed_letters(target)
            if not (is_safe or target.deleted):
                continue
            while done < len(letters) and budget.take_one():
                letter, done = letters[done], done + 1
                if letter.stored_term in (ANY_TERM, _term_of(target)):
                    self._unblock(letter)
                    self._copy_arrived(letter.pending, 0)
                else:
                    letter.stored_term = NO_TERM
                    self._add_blocked(letter)
            del letters[:done]
            self.blocked_letters.get(target_id, []).sort(key=_sequence_of)
            if letters:
                self.should_retry = True
            else:
                del self._retained_letters[target_id]

    def _granted_count(self, target: Queue, letters: list[OutgoingLetter]) -> int:
        """Return how many of these dead letters the target's leader has granted capacity for."""
        cluster = self._broker.cluster
        if cluster is None or target.deleted or not self._needs_grant(target):
            return len(letters)
        return cluster.capacity_for(
            target, [letter.message for letter in letters[:CAPACITY_REQUEST_MAX]]
        )

    def _deliver_blocked(self, letter: OutgoingLetter) -> None:
        """Deliver a blocked dead letter, or give up that copy if its target was deleted."""
        self._unblock(letter)
        target, cluster = letter.target, self._broker.cluster
        position: i64 = 0 if target.deleted else self._enqueue(letter)
        is_dropped = (
            target.deleted and target.ends_with_node() and not letter.pending.must_be_kept()
        )
        if is_dropped and cluster is not None and not cluster.is_member(target.leader):
            # A queue that is declared again in place of a dead node's may still take it.
            cluster.queues.forward(target, letter.message, IGNORE_LIMITS)
        self._copy_arrived(letter.pending, position)

    def _unblock(self, letter: OutgoingLetter) -> None:
        queue = letter.pending.queue
        ensure_dead_letters(queue).unblock(letter.message)
        self._request_checkpoint(queue)


@final
class DeadLetterPhase(Phase):
    """Routes dead letters whenever the disk, the mirrors and the targets allow it."""

    def __init__(self, router: DeadLettering) -> None:
        self._router = router

    @override
    def run(self, budget: Budget) -> None:
        if self._router.has_work():
            self._router.route_discarded(budget)

    @override
    def has_work(self) -> bool:
        return self._router.has_work()


def _term_of(queue: Queue) -> i64:
    return 0 if queue.placement is None else queue.placement.term


def _sequence_of(letter: OutgoingLetter) -> int:
    return letter.sequence


def _has_lasting_id(queue: Queue) -> bool:
    """Return whether no other queue can have this queue's id after a restart."""
    return queue.durable and is_shared(queue.name)


def _take_letters(letters: list[OutgoingLetter], queue: Queue) -> list[OutgoingLetter]:
    """Remove from a list, and return, the dead letters whose source is `queue`."""
    taken = [letter for letter in letters if letter.pending.queue is queue]
    if taken:
        letters[:] = [letter for letter in letters if letter.pending.queue is not queue]
    return taken
