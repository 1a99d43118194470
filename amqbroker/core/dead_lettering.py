"""Routes dead letters to their target queues without losing them.

`Queue.discard` only records a message. At the end of the turn, `DeadLettering.route_discarded`
routes a limited number of them through the current dead-letter exchange, to queues that may discard
them again. The rest waits for the next turn, so long chains and wide fanouts can neither overflow
the stack nor prolong a turn.

Dead letters wait for a slow disk whenever publishers would (`must_wait_for_disk`). Meanwhile, queue
rules stop discarding messages that would need dead-lettering, and their queues wait in
`turn.stalled`. If the backlog still grows, because consumers reject messages or new messages
displace old ones, publishers are paused. Dead letters from a replicated queue also wait for its
mirrors (dead_letter_barrier.py). A target below `min-in-sync` is treated as full.

A persistent message leaves its source queue only once its targets have it on disk. Until then, and
while a full target rejects it (overflow `reject-publish`), it belongs to the source queue without
being ready or unacknowledged, and a crash restores it there. A queue stops delivering if it has too
many such messages (`Queue.is_suspended`) or too many that have not been routed yet
(`DeadLetterBacklog.is_full`).

A rejected dead letter is dropped in two cases: if the source queue's strategy is `at-most-once`,
and if a length limit discarded it, since keeping it would exceed the limit. RabbitMQ drops all
rejected dead letters except those from quorum queues with the `at-least-once` strategy.

Source: RabbitMQ's `rabbit_dead_letter`, `rabbit_fifo_dlx_worker`, and `dead_letter_publish` in
`rabbit_amqqueue_process`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.core.dead_letter_barrier import DeadLetterBarrier
from amqbroker.core.delay_queues import delay_queue_for
from amqbroker.core.names import exchange_resource, queue_resource
from amqbroker.core.unroutable import record_unroutable
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Exchange
from amqbroker.message import PENDING, Message
from amqbroker.queues import reasons
from amqbroker.queues.admission import IGNORE_LIMITS, RESENT
from amqbroker.queues.dead_letters import (
    BCC_FIELD,
    CC_FIELD,
    DeadLetter,
    DeadLetterBuilder,
    Death,
    extra_routing_keys,
    split_address,
    without_bcc,
)
from amqbroker.queues.delays import remaining_delay_ms, without_deadline_header
from amqbroker.queues.discard import (
    DEAD_LETTERS_PER_TURN,
    DROP_REASONS,
    MAXLEN,
    NODE_UNROUTED_MAX,
    PENDING_DEAD_LETTER_BYTES_MAX,
    PENDING_DEAD_LETTERS_MAX,
    REASONS,
    REJECTED,
    DiscardBatch,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.hidden_headers import may_have_hidden_headers
from amqbroker.queues.ledger import record
from amqbroker.queues.limits import REFUSED
from amqbroker.queues.link_ids import without_link_id
from amqbroker.queues.placement import SOLE_REPLICA
from amqbroker.queues.reasons import Reason
from amqbroker.queues.rules import REJECT_PUBLISH_DLX
from amqbroker.timers import TimerTarget
from amqbroker.wire.escaped_headers import may_have_escaped_headers
from amqbroker.wire.properties import EXPIRATION, flags_of, headers_of

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

# Dead-lettering pauses while this many messages have dead letters that are not yet on disk.
UNSYNCED_MAX: Final = 65_536
# The interval between retries of dead letters that a full queue has rejected. A retry happens
# sooner if that queue delivers a message.
RETRY_INTERVAL_S: Final = 1.0
# The maximum number of dead letters in one capacity request to another node.
CAPACITY_REQUEST_MAX: Final = 256
# The value of `PendingDeadLetter.position` once the entry has left its source queue.
REMOVED: Final = -1
# The maximum number of warnings that are remembered to avoid repeating them.
WARNINGS_MAX: Final = 1_000


@final
class PendingDeadLetter:
    """A discarded entry, which stays in its source queue until all its dead letters are stored.

    `copies_pending` is the number of dead letters that have not reached their target queue yet.
    `position` is the journal position at which the enqueued dead letters are durable, or REMOVED
    once the entry has left its source queue. `copies_accepted` counts the dead letters that a
    target has not refused. If there are none, the entry leaves its queue for `drop_reason`.
    """

    __slots__ = (
        "copies_accepted",
        "copies_pending",
        "drop_reason",
        "entry",
        "position",
        "queue",
        "sent_letter_keys",
    )

    def __init__(self, queue: Queue, entry: QueueEntry) -> None:
        self.queue = queue
        self.entry = entry
        self.copies_pending: i64 = 1
        self.copies_accepted: i64 = 0
        self.drop_reason = reasons.NO_DEAD_LETTER_TARGET
        self.position: i64 = 0
        self.sent_letter_keys: list[tuple[int, int]] = []

    def removal_reason(self) -> Reason:
        """Return the reason under which the source queue's ledger counts the entry."""
        if self.queue.is_delay_queue:
            # The exchange counts a delayed message that turns out to be unroutable.
            return reasons.MOVED
        return reasons.DEAD_LETTERED if self.copies_accepted > 0 else self.drop_reason


@final
class OutgoingLetter:
    """One copy of a dead letter, addressed to the queue `target`.

    If the queue rejects the copy, the copy is retried if `may_wait` is set and dropped otherwise.
    `may_be_duplicate` is set if the queue may have received the copy before.
    """

    __slots__ = ("may_be_duplicate", "may_wait", "message", "pending", "target")

    def __init__(
        self, pending: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> None:
        self.pending = pending
        self.message = message
        self.target = target
        self.may_wait = may_wait
        self.may_be_duplicate = False


@final
class DeadLettering(TimerTarget):
    """The component that routes a node's dead letters and tracks them until they are stored."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._builder = DeadLetterBuilder()
        self._barrier = DeadLetterBarrier(broker)
        # Dead letters whose target queue is full or unreachable, keyed by the target's id.
        self.blocked_letters: dict[int, list[OutgoingLetter]] = {}
        self._timer_is_set = False
        # Dead letters rejected by a full `reject-publish-dlx` queue. They must now be routed to
        # that queue's own dead-letter exchange.
        self._overflowed_letters: list[OutgoingLetter] = []
        # Entries whose dead letters are not on disk yet, with the journal position to wait for.
        self._unsynced_entries: list[tuple[int, PendingDeadLetter]] = []
        # Unconfirmed dead letters sent to other nodes, keyed by `id(message)` and target queue id.
        self._sent_letters: dict[tuple[int, int], OutgoingLetter] = {}
        self._logged_warnings: dict[str, bool] = {}
        # Whether blocked dead letters should be retried, because a target may have capacity again.
        self.should_retry = False
        self.unsynced_max: i64 = UNSYNCED_MAX
        self.blocked_max: i64 = PENDING_DEAD_LETTERS_MAX
        self.blocked_bytes_max: i64 = PENDING_DEAD_LETTER_BYTES_MAX

    def route_discarded(self) -> None:
        """Dead-letter discarded messages, up to the limit for one turn."""
        turn = self._broker.turn
        discards = turn.discards
        budget: i64 = DEAD_LETTERS_PER_TURN
        if self.should_retry:
            budget -= self._retry_blocked(budget)
        done = 0
        while budget > 0 and not self.must_wait_for_disk():
            if self._overflowed_letters:
                letter = self._overflowed_letters.pop()
                budget -= self._send(
                    letter.target, letter.message, MAXLEN, letter.pending, letter.may_wait
                )
                continue
            if done == len(discards):
                break
            discard = discards[done]
            if not self._barrier.try_pass(discard.queue):
                break
            entry = discard.entries[discard.position]
            discard.position += 1
            turn.discarded_count -= 1
            discard.queue.ensure_dead_letters().mark_routed(entry)
            pending = PendingDeadLetter(discard.queue, entry)
            may_wait = discard.reason != MAXLEN and not discard.queue.rules.at_most_once
            budget -= self._send(discard.queue, entry.message, discard.reason, pending, may_wait)
            if discard.position == len(discard.entries):
                done += 1
        del discards[:done]
        if turn.stalled_queues and turn.discarded_count < NODE_UNROUTED_MAX:
            stalled = turn.stalled_queues
            turn.stalled_queues = {}
            for queue in stalled.values():
                queue.wake()

    def has_work(self) -> bool:
        """Return whether any dead letter can be routed or retried now."""
        discards = self._broker.turn.discards
        can_send = bool(discards) and not self._barrier.is_waiting(discards[0].queue)
        return (
            self.should_retry or can_send or bool(self._overflowed_letters)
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
            and not queue.refuses(letters[0].message)
        ):
            self.should_retry = True

    def on_journal_synced(self, position: i64) -> None:
        """Settle the entries whose dead letters are durable at this journal position."""
        done = 0
        for required_position, pending in self._unsynced_entries:
            if required_position > position:
                break
            if pending.copies_pending == 0 and pending.position == required_position:
                self._settle_source(pending)
            done += 1
        del self._unsynced_entries[:done]

    def entries(self) -> list[QueueEntry]:
        """Return the entries that are being dead-lettered. The list may contain duplicates."""
        entries = [pending.entry for _, pending in self._unsynced_entries]
        for discard in self._broker.turn.discards:
            entries.extend(discard.entries[discard.position :])
        entries.extend([letter.pending.entry for letter in self._overflowed_letters])
        for letters in self.blocked_letters.values():
            entries.extend([letter.pending.entry for letter in letters])
        return entries

    def abandon(self, queue: Queue) -> list[QueueEntry]:
        """Stop dead-lettering from a queue that another node now leads; return the affected
        entries.

        The new leader will dead-letter those entries again.
        """
        entries: list[QueueEntry] = []
        turn = self._broker.turn
        kept: list[DiscardBatch] = []
        for discard in turn.discards:
            if discard.queue is queue:
                unrouted = discard.entries[discard.position :]
                turn.discarded_count -= len(unrouted)
                self._barrier.reset()
                entries.extend(unrouted)
            else:
                kept.append(discard)
        turn.discards = kept
        unsynced = self._unsynced_entries
        self._unsynced_entries = [item for item in unsynced if item[1].queue is not queue]
        for _, pending in unsynced:
            if pending.queue is queue:
                entries.append(pending.entry)
                self._forget_sent(pending)
        for letters in [self._overflowed_letters, *self.blocked_letters.values()]:
            entries.extend(
                [letter.pending.entry for letter in letters if letter.pending.queue is queue]
            )
            letters[:] = [letter for letter in letters if letter.pending.queue is not queue]
        self.blocked_letters = {
            target: letters for target, letters in self.blocked_letters.items() if letters
        }
        entries.extend(queue.loading_dead_letters())
        # An entry appears once per target, so remove duplicates.
        return list({id(entry): entry for entry in entries}.values())

    def release(self) -> None:
        """Drop all references to entries, so that a stopped broker can be garbage-collected."""
        self.blocked_letters = {}
        self._overflowed_letters = []
        self._unsynced_entries = []
        self._broker.turn.discards = []

    def on_timer(self, kind: int, now: float) -> None:
        """Schedule a retry of blocked dead letters, in case a target was purged or deleted."""
        self._timer_is_set = False
        self.should_retry = True

    # Routing a single dead letter.

    def _send(
        self,
        queue: Queue,
        message: Message,
        reason: int,
        pending: PendingDeadLetter,
        may_wait: bool,
    ) -> i64:
        """Route a message that `queue` discarded. `pending` tracks the originally discarded entry.

        If a target rejects the dead letter, the letter is kept for a retry if `may_wait` is set,
        and dropped otherwise. `may_wait` reflects why the original entry was discarded, even if the
        letter has since overflowed a `reject-publish-dlx` queue.

        Return the work units used, which is the number of targets but at least 1.
        """
        if queue.is_delay_queue:
            return self._send_delayed(queue, message, pending)
        vhost = queue.vhost
        name = queue.rules.dead_letter_exchange
        if not isinstance(vhost, VirtualHost) or name is None:
            pending.drop_reason = DROP_REASONS[reason]
            self._copy_arrived(pending, 0)
            return 1
        exchange = vhost.exchanges.get(name)
        if exchange is None:
            self._warn_once(
                f"{queue.id} {name}",
                f"dead letters of {queue_resource(queue.name, vhost.name)} are dropped: there is "
                f"no {exchange_resource(name, vhost.name)}. Declare it, or change the queue's "
                "dead-letter exchange",
            )
            self._copy_arrived(pending, 0)
            return 1
        broker = self._broker
        death = Death(
            queue.name,
            REASONS[reason],
            broker.wall_ms() // 1000,
            name,
            queue.rules.dead_letter_key,
            broker.config.dead_letters.published_history == "believed",
        )
        if queue.has_hidden_headers:
            # A dead letter is a new message, so it must not inherit the link id.
            message = message.with_header(without_link_id(message.header))
        letter = self._builder.build(message, death)
        targets = self._route(vhost, exchange, letter)
        if reason != REJECTED and targets:
            targets = self._without_cycles(vhost, letter, targets)
            if not targets:
                pending.drop_reason = reasons.CYCLE
        position: i64 = 0
        for target in targets:
            if letter.has_bcc or may_have_escaped_headers(message.header):
                target.enable_header_hiding()
            position = max(position, self._deliver(pending, letter.message, target, may_wait))
        self._copy_arrived(pending, position)
        return max(len(targets), 1)

    def _send_delayed(self, queue: Queue, message: Message, pending: PendingDeadLetter) -> i64:
        """Forward a message from a delay queue, without adding an `x-death` record."""
        message, queues = self._next_hop(queue, message)
        position: i64 = 0
        for target in queues:
            position = max(position, self._deliver(pending, message, target, True))
        self._copy_arrived(pending, position)
        return max(len(queues), 1)

    def _next_hop(self, queue: Queue, message: Message) -> tuple[Message, list[Queue]]:
        """Return the message to forward from a delay queue, and its next targets."""
        vhost = queue.vhost
        assert isinstance(vhost, VirtualHost), queue.name
        exchange = vhost.exchanges.get(queue.rules.dead_letter_exchange or "")
        if exchange is None or not exchange.delays:
            return message, []
        remaining_ms = remaining_delay_ms(message, int(self._broker.wall_ms()))
        if remaining_ms > 0:
            return message, [delay_queue_for(self._broker, vhost, exchange, remaining_ms)]
        message = without_deadline_header(message)
        return message, self._route_delayed(vhost, exchange, message)

    def _route_delayed(
        self, vhost: VirtualHost, exchange: Exchange, message: Message
    ) -> list[Queue]:
        header = message.header
        bcc = extra_routing_keys(header, BCC_FIELD)
        keys = [split_address(message.address)[1], *extra_routing_keys(header, CC_FIELD), *bcc]
        header = without_bcc(header)
        result = vhost.find_queues(exchange, keys, dict(headers_of(header) or {}), header)
        queues = self._broker.target_queues(vhost, result)
        if not queues:
            record_unroutable(self._broker.turn, vhost, message, reasons.UNROUTABLE)
        for queue in queues:
            if bcc or may_have_hidden_headers(header):
                queue.enable_header_hiding()
            if flags_of(header) & EXPIRATION != 0:
                queue.enable_expiry_checks()
        return queues

    def _route(self, vhost: VirtualHost, exchange: Exchange, letter: DeadLetter) -> list[Queue]:
        """Return the queues that the dead letter's routing keys select."""
        message = letter.message
        if len(letter.keys) == 1:
            route = vhost.route(message.address)
            message.address = route.address
            if not route.needs_per_message_routing:
                return route.queues
        header = without_bcc(message.header)
        result = vhost.find_queues(exchange, letter.keys, dict(headers_of(header) or {}), header)
        return self._broker.target_queues(vhost, result)

    def _without_cycles(
        self, vhost: VirtualHost, letter: DeadLetter, targets: list[Queue]
    ) -> list[Queue]:
        """Return the targets that would not form a dead-letter cycle.

        A target forms a cycle if it has dead-lettered this message before and no consumer has
        rejected the message since.
        """
        allowed: list[Queue] = []
        for target in targets:
            if not letter.deaths.is_cycle(target.name):
                allowed.append(target)
                continue
            path = ", ".join([target.name, *letter.deaths.queues()])
            self._warn_once(
                path,
                f"dead letters are dropped in vhost '{vhost.name}', because they form a cycle and "
                f"no consumer rejected them. Change the dead-letter exchange of one of these "
                f"queues (most recent first): {path}",
            )
        return allowed

    def _deliver(
        self, pending: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> i64:
        """Offer a dead letter to one queue, and return the journal position to wait for.

        Return 0 if the queue does not accept the letter. The letter is then dead-lettered again,
        kept for a retry, or dropped.
        """
        letter = OutgoingLetter(pending, message, target, may_wait)
        under_replicated = self._is_under_replicated(target)
        needs_grant = self._needs_grant(target)
        if under_replicated and letter.may_wait:
            pending.copies_pending += 1
            self._warn_and_block(letter)
            return 0
        if needs_grant and may_wait and not self._refuses(target, message):
            pending.copies_pending += 1
            self.should_retry = self.should_retry or target.id not in self.blocked_letters
            self._block(letter)
            return 0
        if under_replicated or needs_grant or target.id not in self.blocked_letters:
            if self._refuses(target, message):
                # Delivering or expiring messages may free up capacity.
                target.catch_up()
            if not self._refuses(target, message):
                return self._enqueue(letter)
        rules = target.rules
        dead_letters_overflow = (
            rules.overflow == REJECT_PUBLISH_DLX and rules.dead_letter_exchange is not None
        )
        # `reject-publish-dlx` applies only if the target is really full. A missing leader or a
        # backlog of earlier dead letters does not trigger it.
        if dead_letters_overflow and (not may_wait or target.refuses(message)):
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
        cluster = self._broker.cluster
        return cluster is not None and cluster.needs_capacity_grant(target)

    def _is_under_replicated(self, target: Queue) -> bool:
        """Return whether some node can lead the queue but too few of its replicas are in sync."""
        cluster = self._broker.cluster
        if cluster is None or target.placement is None:
            return False
        return not cluster.accepts_publishes(target) and cluster.can_have_leader(target)

    def _refuses(self, target: Queue, message: Message) -> bool:
        """Return whether the queue is full or no cluster member can lead it."""
        cluster = self._broker.cluster
        if (
            cluster is not None
            and target.role != SOLE_REPLICA
            and not cluster.can_have_leader(target)
        ):
            return True
        return target.refuses(message)

    def _enqueue(self, letter: OutgoingLetter) -> i64:
        """Enqueue a dead letter in a target that has capacity, and return the journal position.

        The dead letter is marked as redelivered if a previous leader may also have sent it. In a
        cluster, it also inherits the redelivered flag of the source entry, unless that flag was set
        because a consumer requeued the message.
        """
        pending, message, target = letter.pending, letter.message, letter.target
        entry = pending.entry
        may_be_duplicate = (
            letter.may_be_duplicate
            or entry.is_from_earlier_term()
            or (pending.queue.is_delay_queue and entry.redelivered)
            or (self._broker.cluster is not None and entry.redelivered and entry.deliveries == 0)
        )
        flags: i64 = IGNORE_LIMITS if letter.may_wait else 0
        position = target.enqueue(message, flags | RESENT if may_be_duplicate else flags)
        if position == REFUSED:
            pending.drop_reason = reasons.DEAD_LETTER_REFUSED
        else:
            pending.copies_accepted += 1
        if target.role != SOLE_REPLICA:
            key = (id(message), int(target.id))
            self._sent_letters[key] = letter
            pending.sent_letter_keys.append(key)
        if may_be_duplicate and target.role == SOLE_REPLICA:
            target.mark_redelivered(message)
        return position

    def _copy_arrived(self, pending: PendingDeadLetter, position: i64) -> None:
        """Record that one copy of a dead letter has reached its target queue.

        Once all copies have arrived, the original entry is settled in its source queue. That
        settlement is never written to disk before the copies are.
        """
        pending.position = max(pending.position, position)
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
        """Settle the original entry in its source queue, now that its dead letters are stored."""
        self._forget_sent(pending)
        pending.entry.line.settle(pending.entry, pending.removal_reason())

    def _forget_sent(self, pending: PendingDeadLetter) -> None:
        pending.position = REMOVED
        for key in pending.sent_letter_keys:
            self._sent_letters.pop(key, None)

    def on_rejected(self, message: Message, target: Queue) -> None:
        """Hold a dead letter for a retry. Its target has rejected it, or lost a needed replica."""
        letter = self._sent_letters.pop((id(message), int(target.id)), None)
        if letter is None:
            return
        letter.pending.copies_accepted -= 1
        if letter.may_wait:
            letter.pending.copies_pending += 1
            letter.may_be_duplicate = True
            self._warn_and_block(letter)
        else:
            letter.pending.drop_reason = reasons.DEAD_LETTER_REFUSED

    # Rejected dead letters.

    def on_target_full(self, target: Queue) -> None:
        """Log a warning after another node has reported that the target is full."""
        letters = self.blocked_letters.get(target.id)
        if letters is not None:
            self._warn_blocked(letters[0])

    def _warn_and_block(self, letter: OutgoingLetter) -> None:
        self._warn_blocked(letter)
        self._block(letter)

    def _block(self, letter: OutgoingLetter) -> None:
        queue = letter.pending.queue
        target = letter.target
        if queue.groups is not None:
            # Release the entry's slot in its message group. Otherwise the dead letter could wait
            # forever, if the target is full of messages that are blocked behind this entry.
            queue.groups.free_slot(letter.pending.entry)
        queue.ensure_dead_letters().block(letter.message)
        if self._must_suspend(queue):
            queue.is_suspended = True
        self.blocked_letters.setdefault(target.id, []).append(letter)
        self._set_timer()

    def _warn_blocked(self, letter: OutgoingLetter) -> None:
        queue = letter.pending.queue
        target = letter.target
        assert target.vhost is not None
        self._warn_once(
            f"{queue.id} {target.id}",
            f"dead letters of {queue_resource(queue.name, target.vhost.name)} are held, because "
            f"{queue_resource(target.name, target.vhost.name)} is full or cannot be reached. "
            "Consume from that queue, raise its limit, or start the nodes of its replicas",
        )

    def _must_suspend(self, queue: Queue) -> bool:
        if queue.ensure_dead_letters().is_blocked_limit_reached(
            self.blocked_max, self.blocked_bytes_max
        ):
            return True
        return queue.retries is not None and queue.retries.is_full

    def _set_timer(self) -> None:
        if self.blocked_letters and not self._timer_is_set:
            self._timer_is_set = True
            self._broker.timers.set(self._broker.now + RETRY_INTERVAL_S, self, 0)

    def _retry_blocked(self, count_max: i64) -> i64:
        """Retry blocked dead letters in order, and return how many were delivered."""
        self.should_retry = False
        delivered: i64 = 0
        for target_id, letters in list(self.blocked_letters.items()):
            target = letters[0].target
            under_replicated = self._is_under_replicated(target)
            allowed = -1
            done = 0
            for letter in letters:
                if not target.deleted and (
                    (under_replicated and letter.may_wait) or self._refuses(target, letter.message)
                ):
                    break
                if delivered == count_max or done == allowed or self.must_wait_for_disk():
                    self.should_retry = True
                    break
                if done == 0:
                    allowed = self._granted_count(target, letters)
                    if allowed == 0:
                        break
                self._deliver_blocked(letter)
                done += 1
                delivered += 1
            del letters[:done]
            if not letters:
                del self.blocked_letters[target_id]
        self._set_timer()
        return delivered

    def _granted_count(self, target: Queue, letters: list[OutgoingLetter]) -> int:
        """Return how many of these dead letters the target's leader has granted capacity for."""
        cluster = self._broker.cluster
        if cluster is None or target.deleted or not cluster.needs_capacity_grant(target):
            return len(letters)
        return cluster.capacity_for(
            target, [letter.message for letter in letters[:CAPACITY_REQUEST_MAX]]
        )

    def _deliver_blocked(self, letter: OutgoingLetter) -> None:
        """Deliver a blocked dead letter, or drop it if its target was deleted."""
        queue = letter.pending.queue
        queue.ensure_dead_letters().unblock(letter.message)
        if queue.is_suspended and not self._must_suspend(queue):
            queue.is_suspended = False
            queue.wake()
        target = letter.target
        position: i64 = 0
        if not target.deleted:
            position = self._enqueue(letter)
        self._copy_arrived(letter.pending, position)

    def _warn_once(self, key: str, text: str) -> None:
        """Log a warning unless one with the same key was already logged."""
        if key not in self._logged_warnings:
            if len(self._logged_warnings) >= WARNINGS_MAX:
                self._logged_warnings = {}
            self._logged_warnings[key] = True
            self._broker.log(log.WARNING, text)
