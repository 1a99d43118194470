"""Moves the messages of many queues with a limited number of shovels.

Every queue with ready messages needs a shovel. While other queues are waiting, a shovel that has
caught up yields its slot to the queue that has waited longest. Queues are visited repeatedly,
because consumers requeue messages and dead-lettering moves them between the queues of the source.

Once a queue's consumers have switched, its messages must not wait at the source: any of them can
have an `expiration`, which no broker reports. Such a queue has a *standing* shovel, which needs no
slot, and keeps running between `--follow` and the next run.
"""

import secrets
import signal
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Set
from contextlib import contextmanager
from itertools import islice
from time import monotonic, sleep
from typing import Final, NamedTuple, final

from amqbroker.console.client import EXIT_USAGE, BrokerError
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.record import (
    CHECKSUMS,
    HOLDINGS,
    INTERRUPTIONS,
    LEDGERS,
    LOSSES,
    MARKS,
    OFFSETS,
    ROLLBACK_OFFSETS,
    STANDING,
    Record,
)
from amqbroker.migration.messages.proof import Account
from amqbroker.migration.messages.queue_progress import QueueProgress
from amqbroker.migration.messages.shovels import STANDING_SHOVELS_MAX, Shovels
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, QueueState

# The time between two shovels for a queue, if the first has failed.
RETRY_S: Final = 2.0
# The time within which a node reports a shovel that it has paused.
REPORT_S: Final = 1.0
# A paused shovel waits for its confirms without a limit, so it is deleted after this long.
STOP_TIMEOUT_S: Final = 30.0
STOP_POLL_S: Final = 0.05
# Standing shovels restart in batches of this size, so that each queue is unread only briefly.
RESTART_BATCH_SIZE: Final = 25
# The text in the error with which either broker refuses a connection because of a limit.
CONNECTION_LIMIT_TEXT: Final = "connection limit"
_LIMIT_REACHED: Final = (
    "another interruption would exceed its delivery limit: raise the limit, or use --force"
)


class MoverOptions(NamedTuple):
    """With `follow`, streams are copied without an end, and shovels yield to consumers."""

    shovels_max: int
    follow: bool
    force: bool


@final
class Mover:
    """The shovels of a migration."""

    def __init__(self, shovels: Shovels, record: Record, options: MoverOptions) -> None:
        self.queues: dict[QueueKey, QueueProgress] = {}
        self._shovels = shovels
        self._record = record
        self._options = options
        self._offsets = ROLLBACK_OFFSETS if shovels.is_rollback else OFFSETS
        self._has_checked_source = shovels.is_rollback
        self._is_leaving = False
        # The queues whose standing shovels the previous run has left.
        self.inherited: dict[QueueKey, QueueProgress] = {}

    def add(self, queue: QueueProgress, status: Item | None) -> None:
        """Include a queue, with the status of the shovel that the previous run has left."""
        key, record = queue.key, self._record
        self.queues[key] = queue
        # A ledger that a killed cutover has left describes the source of a rollback.
        ledger = None if self._shovels.is_rollback else record.get(LEDGERS, key)
        queue.account = Account(record.get(LOSSES, key, {}), ledger, record.get(HOLDINGS, key))
        queue.was_left_running = status is not None
        queue.end.is_required = not self._options.follow
        queue.interruptions = record.get(INTERRUPTIONS, key, 0)
        queue.count_source()
        if record.get(STANDING, key) == self._shovels.name_of(key):
            queue.had_new_consumers = queue.was_left_running
            queue.account.was_unread = status is None or status["state"] in ("paused", "terminated")
            if queue.is_switched:
                self.inherited[key] = queue
                queue.has_shovel = queue.was_left_running
        if not queue.source.is_stream:
            return
        if queue.destination is None or queue.destination.is_empty_stream:
            # Whatever was copied to or from an earlier stream of this name has to be copied again.
            for table in (*CHECKSUMS, *CHECKSUMS.values(), MARKS):
                record.put(table, key, None)
        record.put(MARKS, key, record.get(MARKS, key) or secrets.token_hex(4))
        queue.offset = record.get(self._offsets, key, 0)

    def update_source(self, source_queues: Queues) -> None:
        """Record the current state of the source. A deleted queue counts as empty."""
        for key, queue in self.queues.items():
            deleted = QueueState(delayed_exchange=queue.source.delayed_exchange)
            before, queue.source = queue.source, source_queues.get(key, deleted)
            queue.is_deleted = key not in source_queues and not deleted.delayed_exchange
            if before.ledger and before.ledger["since"] != (queue.source.ledger or {}).get("since"):
                queue.account.is_count_exact = False
            if queue.source.gets > before.gets:
                queue.had_new_consumers = False
            queue.count_source()

    def update_destination(self, destination_queues: Queues, now: float) -> None:
        """Record the current state of the destination, and judge its drops."""
        record = self._record
        for key, queue in self.queues.items():
            queue.note_destination(destination_queues.get(key), now)
            account = queue.account
            if account.update(queue.moved, queue.source, queue.destination, now):
                queue.count_interruption(has_happened=queue.has_shovel or queue.was_left_running)
            queue.was_left_running = False
            has_new_losses = account.losses != Counter(record.get(LOSSES, key, {}))
            if has_new_losses or not queue.has_shovel:
                record.put(LEDGERS, key, account.ledger if queue.has_shovel else None)
            record.put(LOSSES, key, dict(account.losses))
            record.put(INTERRUPTIONS, key, 0 if queue.is_complete else queue.interruptions)
        standing = self.standing()
        for key, queue in self.queues.items():
            queue.needs_standing_shovel = key in standing
            is_covered = key in standing and queue.has_shovel
            record.put(STANDING, key, is_covered and self._shovels.name_of(key))
        record.save()

    def standing(self) -> dict[QueueKey, QueueProgress]:
        """Return the queues that need standing shovels, those with the tightest limits first."""
        found = [
            queue
            for key, queue in self.queues.items()
            if queue.is_switched
            and (self._options.follow or queue.source.needs_consumer or key in self.inherited)
        ]
        found.sort(key=lambda queue: queue.source.headroom)
        return {queue.key: queue for queue in found[:STANDING_SHOVELS_MAX]}

    def with_shovels(self) -> list[QueueKey]:
        """Return the queues that have a shovel."""
        return [key for key, queue in self.queues.items() if queue.has_shovel]

    def check_again(self) -> None:
        """Mark all queues for another check, because the source may have restarted."""
        for queue in self.queues.values():
            queue.is_at_end = False
            queue.account.was_interrupted = True

    def moved(self) -> int:
        """Return the number of messages that this run has moved."""
        return sum(queue.moved for queue in self.queues.values())

    def remaining(self) -> int:
        """Return the number of messages that are still to be moved, not counting streams."""
        return sum(queue.known_length for queue in self._movable())

    def is_complete(self) -> bool:
        """Return whether all queues that can be moved were empty at the last poll."""
        return all(queue.is_complete for queue in self._movable())

    def has_only_future_messages(self) -> bool:
        """Return whether all remaining messages are scheduled, or wait for a retry."""
        left = [queue.source for queue in self._movable() if not queue.is_complete]
        return all(0 < each.scheduled + each.waiting_retries == each.messages for each in left)

    def poll(self, now: float) -> None:
        """Read the status of the shovels, and replace those that have caught up."""
        self._observe(now)
        queues, unread = [], []
        lacks_connections = self._lacks_connections()
        for queue in self._movable():
            if not queue.needs_standing_shovel:
                queues.append(queue)
            elif self._is_waiting(queue, now) and (queue.has_work or not lacks_connections):
                unread.append(queue)
        self._start_all(unread)
        # A stream with publishers may never catch up, so streams have separate shovel slots.
        self._assign_shovels([queue for queue in queues if not queue.source.is_stream], now)
        self._assign_shovels([queue for queue in queues if queue.source.is_stream], now)

    def stop_all(self, spared: Collection[QueueKey] = ()) -> None:
        """Stop the shovels of all runs, except those of the `spared` queues."""
        own = {self._shovels.identity(key) for key in self.queues}
        self._remove_others(self._shovels.statuses().keys() - own)
        self._stop_and_wait([queue for key, queue in self.queues.items() if key not in spared])

    def restart(self, queues: Iterable[QueueProgress]) -> None:
        """Replace the shovels of these queues, and record the final counts of the old ones."""
        remaining = iter(queues)
        while batch := list(islice(remaining, RESTART_BATCH_SIZE)):
            with _signals_deferred():
                self._stop_and_wait(batch, restarts=True)

    def leave(self) -> None:
        """Keep only the standing shovels. They yield, in case consumers return to the source."""
        self._is_leaving = True
        standing = self.standing()
        self.stop_all(spared=standing)
        self.restart(standing.values())

    def _remove_others(self, shovels: Set[tuple[str, str]]) -> None:
        """Drain and delete shovels that do not belong to this run."""
        for vhost, name in shovels:
            self._shovels.pause(vhost, name)
        deadline = monotonic() + STOP_TIMEOUT_S
        while shovels and monotonic() < deadline:
            if all(
                _is_quiet(row) for key, row in self._shovels.statuses().items() if key in shovels
            ):
                break
            sleep(STOP_POLL_S)
        for vhost, name in shovels:
            self._shovels.delete(vhost, name)

    def _stop_and_wait(self, queues: list[QueueProgress], *, restarts: bool = False) -> None:
        while queues:
            statuses, now = self._shovels.statuses(), monotonic()
            for queue in queues:
                status = statuses.get(self._shovels.identity(queue.key))
                queue.has_shovel = status is not None
                if status is not None:
                    queue.note_failure(status)
                    self._stop(queue, now)
                    self._continue_stopping(queue, status, now)
            stopped = [each for each in queues if not (each.has_shovel or each.is_deleted)]
            queues = [each for each in queues if each.has_shovel]
            if restarts:
                # A shovel that is slow to stop must not leave the other queues unread.
                self._start_all([each for each in stopped if not each.is_at_delivery_limit])
            if queues:
                sleep(STOP_POLL_S)

    def _start_all(self, queues: list[QueueProgress]) -> None:
        # The record is rewritten as a whole, so the first start saves the entries of all.
        for queue in queues:
            self._record.put(LEDGERS, queue.key, queue.account.ledger)
            self._record.put(STANDING, queue.key, self._shovels.name_of(queue.key))
        for queue in queues:
            self._start(queue, monotonic())

    def _movable(self) -> list[QueueProgress]:
        return [queue for queue in self.queues.values() if not queue.obstacle]

    def _assign_shovels(self, queues: list[QueueProgress], now: float) -> None:
        waiting = [queue for queue in queues if self._is_waiting(queue, now)]
        # Queues with messages go before those that only need to be checked.
        waiting.sort(key=lambda queue: (queue.busy_at, not queue.source.ready))
        active = [queue for queue in queues if queue.has_shovel and queue.stopped_at is None]
        replaceable = [queue for queue in active if queue.has_caught_up]
        if self._options.follow and any(queue.lacks_history for queue in waiting):
            replaceable = [queue for queue in active if not queue.lacks_history]
        free_count = self._options.shovels_max - len(active)
        for queue in waiting:
            if free_count > 0:
                free_count -= 1
            elif replaceable:
                self._stop(replaceable.pop(), now)
            else:
                break
            self._start(queue, now)

    def _is_waiting(self, queue: QueueProgress, now: float) -> bool:
        # A consumer may yet attach at the source, or be waiting there for the dead letters.
        is_needed_there = (
            queue.had_old_consumers or queue.source.may_be_read or queue.source.can_drop
        )
        has_stayed = self._must_yield(queue) and not queue.is_switched
        queue.is_left_alone = has_stayed and is_needed_there
        if queue.needs_shovel and queue.is_at_delivery_limit and not self._options.force:
            queue.obstacle = _LIMIT_REACHED
        is_due = not queue.error or now - queue.started_at >= RETRY_S
        return queue.needs_shovel and is_due and not queue.is_left_alone

    def _must_yield(self, queue: QueueProgress) -> bool:
        is_consumed = queue.destination is not None and queue.destination.consumers > 0
        needs_relief = queue.is_overloaded and queue.source.may_have_consumers
        return (
            self._options.follow
            and not queue.source.is_stream
            and (needs_relief or not is_consumed)
        )

    def _observe(self, now: float) -> None:
        statuses = self._shovels.statuses()
        is_connected = any(status["state"] == "running" for status in statuses.values())
        for queue in self.queues.values():
            status = statuses.pop(self._shovels.identity(queue.key), None)
            queue.has_shovel = status is not None
            if status is None:
                queue.stopped_at = None
            elif queue.stopped_at is not None or status["state"] == "paused":
                self._stop(queue, now)
                self._continue_stopping(queue, status, now)
            else:
                queue.observe(status, now)
                queue.note_failure(status)
                is_running = status["state"] == "running"
                needs_end = queue.end.is_required or queue.lacks_history
                if queue.source.is_stream and is_running and needs_end:
                    queue.end.search(self._shovels, queue.key, statuses, now)
                if self._should_stop(queue, status):
                    self._stop(queue, now)
        for vhost, name in statuses:
            self._shovels.delete(vhost, name)
        self._stop_obstructing_shovels(now)
        if is_connected and not self._has_checked_source:
            self._has_checked_source = True
            if local.has_migration_consumer():
                text = "the source's AMQP address leads to this broker: correct it with --amqp"
                raise BrokerError("bad-argument", EXIT_USAGE, text)

    def _should_stop(self, queue: QueueProgress, status: Item) -> bool:
        if status["details"].get("refused"):
            queue.obstacle = queue.error
            return True
        if queue.source.delivery_limit is not None and status["state"] == "terminated":
            return True
        if queue.is_at_delivery_limit and not self._options.force:
            return True
        if self._must_yield(queue):
            is_outdated = not queue.yields
        else:
            # Yielding matters only if the queue has other consumers or is federated.
            has_effect = bool(status["details"].get("yielding")) or queue.source.is_federated
            is_outdated = queue.yields and has_effect
        return queue.has_passed_end or queue.is_left_alone or is_outdated

    def _stop_obstructing_shovels(self, now: float) -> None:
        """Stop stuck or idle shovels if other queues need their slots or connections."""
        active = [queue for queue in self.queues.values() if queue.has_shovel]
        lacks_places = any(self._is_waiting(queue, now) for queue in self._movable())
        lacks_connections = self._lacks_connections()
        for queue in active:
            if (lacks_places and queue.is_stuck(now)) or (lacks_connections and queue.is_idle):
                self._stop(queue, now)

    def _lacks_connections(self) -> bool:
        return any(CONNECTION_LIMIT_TEXT in queue.error for queue in self._movable())

    def _start(self, queue: QueueProgress, now: float) -> None:
        key, record = queue.key, self._record
        record.put(LEDGERS, key, queue.account.ledger)
        record.save()
        keys: Item = {}
        if queue.source.is_stream:
            marks = record.marks(key)
            mark, skipped = reversed(marks) if self._shovels.is_rollback else marks
            keys = {"dest-mark": mark, "src-skip-mark": skipped, "src-resume-offset": queue.offset}
            if checksum := record.get(CHECKSUMS[self._offsets], key):
                keys["src-resume-checksum"] = checksum
        is_here = not self._shovels.is_rollback
        if is_here and (queue.destination or queue.source).has_any("message-deduplication"):
            keys["dest-accept-known-ids"] = True
        if not is_here and queue.source.may_be_rejected_by(queue.destination):
            # RabbitMQ could accept a later message after it has rejected an earlier one.
            keys["src-prefetch-count"] = 1
        if queue.needs_standing_shovel and queue.source.is_federated:
            # Federation fetches nothing for a consumer with a negative priority.
            keys["src-consumer-args"] = {"x-priority": 0}
        if self._is_leaving:
            # Between two runs, the shovel has to reconnect by itself.
            keys["reconnect-delay"] = 1
        queue.yields = self._is_leaving or self._must_yield(queue)
        queue.is_connected, queue.stopped_at = False, None
        queue.forwarded, queue.moved_at_start = 0, queue.moved
        queue.is_idle, queue.started_at, queue.busy_at = False, now, now
        self._shovels.start(key, queue.source, queue.yields, keys)
        queue.has_shovel = True

    def _stop(self, queue: QueueProgress, now: float) -> None:
        if queue.stopped_at is None:
            self._shovels.pause(*self._shovels.identity(queue.key))
            queue.stopped_at = now

    def _continue_stopping(self, queue: QueueProgress, status: Item, now: float) -> None:
        """Delete a shovel once it has reported its final counts."""
        assert queue.stopped_at is not None
        is_quiet = _is_quiet(status)
        is_final = is_quiet and bool(status["node"])
        # No node reports a shovel that had not started, or whose node has restarted since.
        if not is_final and now - queue.stopped_at < (REPORT_S if is_quiet else STOP_TIMEOUT_S):
            return
        if status["node"] and queue.forwarded is not None:
            queue.count_forwarded(status["forwarded"])
        if not is_final:
            queue.account.is_count_exact = False
        queue.count_return(status)
        self._record.put(INTERRUPTIONS, queue.key, queue.interruptions)
        if queue.source.is_stream:
            queue.note_position(status)
            self._record.put(self._offsets, queue.key, queue.offset)
            self._record.put(CHECKSUMS[self._offsets], queue.key, queue.checksum)
        self._record.save()
        self._shovels.delete(*self._shovels.identity(queue.key))
        queue.has_shovel, queue.pending, queue.stopped_at = False, 0, None


def _is_quiet(status: Item) -> bool:
    return status["state"] == "paused" and not status["reason"]


@contextmanager
def _signals_deferred() -> Iterator[None]:
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM, signal.SIGHUP))
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
