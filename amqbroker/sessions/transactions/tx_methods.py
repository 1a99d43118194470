"""Handlers for tx.select, tx.commit and tx.rollback.

A transaction buffers the channel's publishes, which are routed on arrival, and its acks, nacks and
rejects. A commit applies the publishes, then the settlements, and replies once everything is
durable. If a queue is full or a delivery has been revoked, nothing is applied and the channel is
closed (commit_checks.py). A rollback discards the publishes and makes the settled deliveries
unacknowledged again.

On a single node a commit is atomic, because it is written as one journal batch. A very large commit
is written as several batches, in order, and is not atomic.

In a cluster, the settlements are applied only after the publishes have reached all required nodes.
If a node fails between the two steps, the input is redelivered and the output may be duplicated,
but nothing is lost. Only a failure can make one queue reject a message after others have accepted
theirs, and in that case nothing is settled. The reply waits until the leaders have applied the
settlements (sessions/remote/settlement_waits.py).

Source: AMQP 0-9-1 class tx. RabbitMQ's `rabbit_channel` (`tx.commit`) differs: it applies the
settlements even if a queue rejects a message.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.errors import journal_failed_error, partial_commit_error, precondition_failed
from amqbroker.queues.feature import CAPACITY_CHECKED, REFUSED
from amqbroker.queues.hidden_headers import may_have_hidden_headers
from amqbroker.queues.limits.public import expect_expiry
from amqbroker.runtime import log
from amqbroker.runtime.scheduler import (
    TurnExhausted,
)
from amqbroker.sessions.consume.ack_timeouts import report_rollback
from amqbroker.sessions.consume.settling import SETTLE_BATCH_SIZE, apply_outcome
from amqbroker.sessions.publish.publishing import deliver
from amqbroker.sessions.remote.settlement_waits import SettlementWait
from amqbroker.sessions.transactions.buffer import BufferedPublish, Transaction
from amqbroker.sessions.transactions.commit_checks import check, current_targets
from amqbroker.sessions.waits import Wait
from amqbroker.wire import methods as m
from amqbroker.wire import shared_frames
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

# The size limits for an atomic commit, in operations and in body bytes. A larger commit is not
# atomic, because an atomic commit stalls journal writes and so delays every client's confirms.
ATOMIC_COUNT_MAX: Final = 65_536
ATOMIC_BYTES_MAX: Final = 64 * 1024 * 1024


def select(channel: Channel, frame: Frame) -> None:
    """Handle tx.select."""
    if channel.confirms is not None:
        raise precondition_failed("cannot switch from confirm to tx mode")
    if channel.transaction is None:
        channel.transaction = Transaction()
    channel.send(m.TxSelectOk())


def commit(channel: Channel, frame: Frame) -> None:
    """Handle tx.commit.

    A large commit raises TurnExhausted, and continues when it is called again in the next turn.
    """
    transaction = _require_transaction(channel)
    if channel.client.is_dismissed and not transaction.has_effects():
        # The close that is about to follow rolls the transaction back.
        channel.suspend(Wait())
        return
    if not transaction.commit_started:
        if not check(channel, transaction, frame):
            return
        _begin_commit(channel, transaction)
    if not apply_commit(channel, transaction):
        # If the channel closes during the wait, the deliveries must be requeued rather than
        # settled.
        transaction.commit_started = False
        if transaction.has_refused_publish:
            raise partial_commit_error()
        if channel.client.broker.journal.broken:
            raise journal_failed_error()
        channel.suspend(Wait(transaction.position, is_commit=True), Method(channel.number, frame))
        return
    state = channel.cluster_state
    settling = SettlingCommit(channel) if state is not None and state.awaited_queues else None
    if settling is not None and settling.ask_leaders():
        channel.suspend(settling.wait, Method(channel.number, frame))
        return
    channel.transaction = Transaction()
    channel.reply_when_durable(transaction.position, shared_frames.TX_COMMIT_OK, is_commit=True)


@final
class SettlingCommit(SettlementWait):
    """An applied commit whose reply waits for the leaders of the messages that it settled."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._channel = channel
        self.wait = Wait(is_commit=True)

    @override
    def has_given_up(self) -> bool:
        """Return whether the channel has closed."""
        return self._channel.wait is not self.wait

    @override
    def finish(self) -> None:
        """Execute tx.commit again, which now has nothing left to apply."""
        if not self.has_given_up():
            self._channel.in_cluster().awaited_queues = None
            self._channel.resume(self.wait)


def _begin_commit(channel: Channel, transaction: Transaction) -> None:
    """Start a commit that has passed its checks. An atomic commit suspends journal writes."""
    broker = channel.client.broker
    count = len(transaction.publishes) + transaction.settled_count()
    size = transaction.body_bytes
    if count <= ATOMIC_COUNT_MAX and size <= ATOMIC_BYTES_MAX:
        transaction.is_atomic = broker.cluster is None
    elif broker.cluster is None:
        broker.log(
            log.WARNING,
            f"connection {channel.client.name}, channel {channel.number}: a transaction is not "
            f"atomic: it has {count} publishes and acknowledgements and {size} bytes, and the "
            f"limits are {ATOMIC_COUNT_MAX} and {ATOMIC_BYTES_MAX}. A crash may leave it partly "
            "applied: use smaller transactions",
        )
    transaction.commit_started = True
    transaction.publishes.reverse()
    for settlement in transaction.settlements:
        settlement.sort()
    transaction.advances_name = broker.cluster is None and transaction.settles_for_a_name()
    if transaction.is_atomic:
        broker.journal.hold()


def apply_commit(channel: Channel, transaction: Transaction) -> bool:
    """Apply a commit's publishes, then its settlements, and return True if both were applied.

    Return False, without settling anything, if a queue rejected a publish or the publishes have not
    yet reached all required nodes. Raises TurnExhausted if the turn's work budget runs out.
    """
    broker = channel.client.broker
    budget = broker.budget
    # An atomic commit gets a whole turn's budget, because it stalls the journal for all clients.
    work_max = budget.used + budget.size if transaction.is_atomic else budget.command_limit()
    while transaction.publishes:
        _apply_publish(channel, transaction, transaction.publishes.pop())
        if budget.used >= work_max and transaction.publishes:
            raise TurnExhausted
    if transaction.has_refused_publish:
        return False
    if transaction.settlements and broker.cluster is not None:
        if not broker.is_durable(transaction.position):
            return False
        broker.cluster.flush_changes()
    journal = broker.journal
    if transaction.advances_name or (transaction.position > 0 and broker.cluster is None):
        journal.begin_replacing()
        try:
            is_complete = _apply_settlements(channel, transaction, work_max)
        finally:
            journal.end_replacing()
    else:
        is_complete = _apply_settlements(channel, transaction, work_max)
    if not is_complete:
        raise TurnExhausted
    if transaction.advances_name:
        transaction.position = max(transaction.position, journal.barrier_position())
    if transaction.is_atomic:
        journal.end_hold(is_atomic=transaction.position > 0)
    return True


def _apply_settlements(channel: Channel, transaction: Transaction, work_max: i64) -> bool:
    """Apply settlements until the turn's budget is used up. Return whether all were applied."""
    while transaction.settlements:
        batch = transaction.take_settlement(SETTLE_BATCH_SIZE)
        apply_outcome(channel, batch.entries, batch.outcome)
        if channel.client.broker.budget.used >= work_max and transaction.settlements:
            return False
    return True


def _apply_publish(channel: Channel, transaction: Transaction, publish: BufferedPublish) -> None:
    queues = current_targets(channel, publish)
    if publish.is_remainder and not queues:
        return
    count_max = int(channel.client.broker.context.fan_out_count(publish.message))
    if len(queues) > count_max:
        for start in reversed(range(count_max, len(queues), count_max)):
            remainder = queues[start : start + count_max]
            transaction.publishes.append(BufferedPublish(publish.message, remainder, True))
        queues = queues[:count_max]
    expect_expiry(publish.message, queues)
    if may_have_hidden_headers(publish.message.header):
        for queue in queues:
            queue.enable_header_hiding()
    flags: i64 = CAPACITY_CHECKED if transaction.capacity_checked else 0
    position = deliver(channel, publish.message, queues, flags)
    transaction.position = max(transaction.position, position)
    if position == REFUSED:
        transaction.has_refused_publish = True
        transaction.discard_publishes(channel.client.broker.context)


def rollback(channel: Channel, frame: Frame) -> None:
    """Handle tx.rollback. Deliveries settled in the transaction become unacknowledged again."""
    transaction = _require_transaction(channel)
    if transaction.settlements:
        report_rollback(channel)
    channel.roll_back(transaction)
    channel.transaction = Transaction()
    channel.send(m.TxRollbackOk())


def _require_transaction(channel: Channel) -> Transaction:
    if channel.transaction is None:
        raise precondition_failed("channel is not transactional")
    return channel.transaction
