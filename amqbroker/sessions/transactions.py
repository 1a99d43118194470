"""tx.select, tx.commit and tx.rollback.

A transaction keeps the channel's publishes, routed when they came, and its acks, nacks and rejects.
Commit publishes first, settles second, and answers once everything is durable. If a queue has no
room for its messages, or a consumer timeout has taken its input back, nothing happens, and the
channel is closed (commit_checks.py). Rollback drops the publishes and makes the settled deliveries
outstanding again.

On a single node a commit is atomic: one batch of the journal has all of it, and a crash leaves all
or nothing. A very large one is not: it goes in pieces, each behind those before.

In a cluster it settles only when its publishes are with all nodes that must have them. If a node
fails in between, the deliveries come again, and the publishes are there twice; neither is lost.
Only a failure lets a queue refuse a message after others have theirs: then nothing is settled.

Source: AMQP 0-9-1 class tx. RabbitMQ's `rabbit_channel` (`tx.commit`) settles also if a queue
refuses a message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker import log
from amqbroker.core.work import TurnOver
from amqbroker.errors import broken_journal, precondition_failed
from amqbroker.queues.dead_letters import has_bcc
from amqbroker.queues.limits import REFUSED
from amqbroker.queues.unacked import delivery_tag_of
from amqbroker.sessions.commit_checks import check, refusal, targets
from amqbroker.sessions.publishing import deliver, expect_expiry
from amqbroker.sessions.settling import SETTLED_AT_ONCE, finish
from amqbroker.sessions.transaction_buffer import HeldPublish, Transaction
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

# While a commit is carried out nothing is written, and nobody's publishes are confirmed. So one
# with more publishes and acks, or larger bodies, is not atomic.
ATOMIC_COUNT_MAX: Final = 65_536
ATOMIC_BYTES_MAX: Final = 64 * 1024 * 1024


def select(channel: Channel, frame: Frame) -> None:
    """tx.select."""
    if channel.confirms is not None:
        raise precondition_failed("cannot switch from confirm to tx mode")
    if channel.transaction is None:
        channel.transaction = Transaction()
    channel.send(m.TxSelectOk())


def commit(channel: Channel, frame: Frame) -> None:
    """tx.commit: publish first, then settle, then answer once all is durable. Raises TurnOver until
    all is done."""
    transaction = _transaction(channel)
    if not transaction.has_begun:
        if not check(channel, transaction, frame):
            return
        _begin(channel, transaction)
    if not carry_out(channel, transaction):
        # From here on what was settled goes back if the channel goes.
        transaction.has_begun = False
        if transaction.refused:
            raise refusal()
        if channel.client.broker.journal.broken:
            raise broken_journal()
        channel.committing = True
        channel.defer(Method(channel.number, frame))
        channel.wait(transaction.position)
        return
    channel.transaction = Transaction()
    position = transaction.position
    channel.committing = not channel.client.broker.is_durable(position)
    channel.reply_when_durable(position, m.TxCommitOk())


def _begin(channel: Channel, transaction: Transaction) -> None:
    """Begin a commit that has passed its checks."""
    broker = channel.client.broker
    count: i64 = len(transaction.publishes)
    for settle in transaction.settles:
        count += len(settle.entries)
    size: i64 = 0
    for publish in transaction.publishes:
        size += len(publish.message.body)
    if count <= ATOMIC_COUNT_MAX and size <= ATOMIC_BYTES_MAX:
        transaction.is_atomic = broker.others is None
    elif broker.others is None:
        broker.log(
            log.WARNING,
            f"connection {channel.client.name}, channel {channel.number}: a transaction is not "
            f"atomic: it has {count} publishes and acknowledgements and {size} bytes, and the "
            f"limits are {ATOMIC_COUNT_MAX} and {ATOMIC_BYTES_MAX}. After a crash some of it may "
            "be missing: use smaller transactions",
        )
    transaction.has_begun = True
    transaction.publishes.reverse()
    for settle in transaction.settles:
        settle.entries.sort(key=delivery_tag_of)
    if transaction.is_atomic:
        broker.journal.hold()


def carry_out(channel: Channel, transaction: Transaction) -> bool:
    """Do the work of a commit, as much as the turn has time for. Raises TurnOver if that is not
    all. False if the messages must stay outstanding: a queue refused a publish, or some nodes do
    not have all publishes yet."""
    broker = channel.client.broker
    turn = broker.turn
    # Everybody waits for one that the journal waits for.
    work_max = turn.work + turn.work_max if transaction.is_atomic else turn.share()
    while transaction.publishes:
        if turn.work >= work_max:
            raise TurnOver
        _publish(channel, transaction, transaction.publishes.pop())
    if transaction.refused:
        return False
    must_wait = transaction.settles and broker.others is not None
    if must_wait and not broker.is_durable(transaction.position):
        return False
    journal = broker.journal
    journal.replaces = transaction.position > 0 and broker.others is None
    is_over = _settle(channel, transaction, work_max)
    journal.replaces = False
    if not is_over:
        raise TurnOver
    if transaction.is_atomic:
        journal.go_on(is_whole=transaction.position > 0)
    return True


def _settle(channel: Channel, transaction: Transaction, work_max: i64) -> bool:
    """Settle what the turn has time for; whether that was all."""
    while transaction.settles:
        settle = transaction.settles[0]
        entries = settle.entries[:SETTLED_AT_ONCE]
        del settle.entries[:SETTLED_AT_ONCE]
        if not settle.entries:
            del transaction.settles[0]
        finish(channel, entries, settle.outcome)
        if channel.client.broker.turn.work >= work_max and transaction.settles:
            return False
    return True


def _publish(channel: Channel, transaction: Transaction, publish: HeldPublish) -> None:
    queues = targets(channel, publish)
    expect_expiry(publish.message, queues)
    if has_bcc(publish.message.header):
        for queue in queues:
            queue.expect_bcc()
    turn = channel.client.broker.turn
    turn.room_is_known = transaction.has_room
    needed = deliver(channel, publish.message, queues)
    turn.room_is_known = False
    transaction.position = max(transaction.position, needed)
    if needed == REFUSED:
        transaction.refused = True
        transaction.publishes = []


def rollback(channel: Channel, frame: Frame) -> None:
    """tx.rollback: what was settled is outstanding again, neither requeued nor redelivered."""
    channel.unacked.restore(_transaction(channel).taken())
    channel.transaction = Transaction()
    channel.send(m.TxRollbackOk())


def _transaction(channel: Channel) -> Transaction:
    if channel.transaction is None:
        raise precondition_failed("channel is not transactional")
    return channel.transaction
