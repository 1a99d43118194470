"""Handlers for basic.ack, basic.nack, basic.reject and basic.recover.

Source: RabbitMQ's `rabbit_channel` (`collect_acks`, `ack`, `reject`, `internal_reject`).
"""

from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.errors import AmqpError, not_implemented, precondition_failed
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.statistics import reasons
from amqbroker.queues.unacked import clear_global_prefetch_flags
from amqbroker.runtime.scheduler import TurnExhausted
from amqbroker.sessions.consume.ack_timeouts import report_uncommitted
from amqbroker.sessions.remote import remote_sessions, signals
from amqbroker.sessions.remote.barriers import reply_after_leaders
from amqbroker.sessions.remote.shared_prefetch import share_prefetch
from amqbroker.sessions.transactions.buffer import ACK, FAIL, REJECT, REQUEUE, Transaction
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Rejection

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

# An ack or nack of many deliveries is applied in batches of this size, over several turns if
# needed.
SETTLE_BATCH_SIZE: Final = 512


def ack(channel: Channel, command: Ack) -> None:
    """Handle basic.ack."""
    if command.multiple:
        command.delivery_tag = _begin_multiple(channel, command.delivery_tag, ACK)
        _settle_multiple(channel, command.delivery_tag, ACK)
    elif channel.transaction is not None or channel.client.broker.context.is_cut_off:
        _settle_one(channel, command.delivery_tag, ACK)
    else:
        entry = channel.unacked.take(command.delivery_tag)
        if entry is None:
            require_revoked_tag(channel, command.delivery_tag)
            return
        channel.traffic.acknowledged += 1
        entry.line.queue.traffic.acknowledged += 1
        if entry.file == ON_REMOTE_NODE:
            remote_sessions.settle(channel, [entry], ACK)
            return
        entry.line.settle(entry, reasons.ACKNOWLEDGED)
        channel.on_settled(entry)


def nack(channel: Channel, frame: Frame) -> None:
    """Handle basic.nack."""
    method = cast("m.BasicNack", frame)
    outcome = REQUEUE if method.requeue else REJECT
    if channel.client.proxy_for and signals.is_listed_tag(method):
        state = channel.in_cluster()
        if state.listed_tags is None:
            state.listed_tags = []
        state.listed_tags.append(method.delivery_tag)
    elif method.multiple:
        method.delivery_tag = int(_begin_multiple(channel, method.delivery_tag, outcome))
        _settle_multiple(channel, method.delivery_tag, outcome)
    else:
        _settle_one(channel, method.delivery_tag, outcome)


def reject(channel: Channel, frame: Frame) -> None:
    """Handle basic.reject. Unlike basic.nack, it records a failed delivery attempt on requeue."""
    method = cast("m.BasicReject", frame)
    outcome = FAIL if method.requeue else REJECT
    _settle_one(channel, cast("int", method.delivery_tag), outcome)


def reject_directly(channel: Channel | None, command: Rejection) -> bool:
    """Handle a rejection and return True, unless its channel may have to defer or drop it."""
    if channel is None or channel.closing or channel.wait is not None:
        return False
    if channel.cluster_state is not None and channel.cluster_state.effects_position != 0:
        return False
    requeue = REQUEUE if command.is_nack else FAIL
    _settle_one(channel, command.delivery_tag, requeue if command.requeue else REJECT)
    return True


def _settle_one(channel: Channel, delivery_tag: i64, outcome: int) -> None:
    transaction = channel.transaction
    if transaction is not None and delivery_tag in channel.revoked_tags:
        transaction.settle_revoked(outcome)
    state = channel.cluster_state
    if state is None or state.listed_tags is None:
        entries = take_deliveries(channel, delivery_tag, False)
    else:
        listed, state.listed_tags = state.listed_tags, None
        entries = _take_listed(channel, [*listed, int(delivery_tag)])
    _settle(channel, entries, outcome, transaction)


def _take_listed(channel: Channel, tags: list[int]) -> list[QueueEntry]:
    """Remove and return the deliveries with these tags. Raises 406 for an unknown tag."""
    entries: list[QueueEntry] = []
    try:
        for tag in tags:
            entries.extend(take_deliveries(channel, tag, False))
    except AmqpError:
        # The channel closes, and requeues only the deliveries that it holds.
        channel.unacked.restore(entries)
        raise
    return entries


def _begin_multiple(channel: Channel, delivery_tag: i64, outcome: int) -> i64:
    """Settle the revoked deliveries that a `multiple` ack or nack covers, and return its last tag.

    The caller stores that tag in the command. If the command resumed with tag 0 in a later turn,
    it would also settle the deliveries made in between.
    """
    revoked = channel.revoked_tags
    if revoked:
        if channel.transaction is None:
            # The client has settled these deliveries, so they must not fail a later commit.
            channel.revoked_tags = {tag: None for tag in revoked if 0 < delivery_tag <= tag}
        elif delivery_tag == 0 or min(revoked) <= delivery_tag:
            channel.transaction.settle_revoked(outcome)
    return delivery_tag or channel.unacked.last_tag()


def _settle_multiple(channel: Channel, delivery_tag: i64, outcome: int) -> None:
    """Settle all deliveries up to `delivery_tag`. Raises TurnExhausted."""
    transaction = channel.transaction
    _settle_in_batches(channel, delivery_tag, outcome, transaction)
    _settle(channel, take_deliveries(channel, delivery_tag, True), outcome, transaction)


def _settle_in_batches(
    channel: Channel, delivery_tag: i64, outcome: int, transaction: Transaction | None
) -> None:
    """Settle deliveries up to `delivery_tag` in batches, leaving the last batch to the caller.

    Raises TurnExhausted if the turn's budget runs out.
    """
    budget = channel.client.broker.budget
    work_max = budget.command_limit()
    while entries := channel.unacked.take_batch_before(delivery_tag, SETTLE_BATCH_SIZE):
        if transaction is not None:
            budget.charge(len(entries))
        _settle(channel, entries, outcome, transaction)
        if budget.used >= work_max:
            raise TurnExhausted


def _settle(
    channel: Channel, entries: list[QueueEntry], outcome: int, transaction: Transaction | None
) -> None:
    """Apply an outcome, or buffer it until the transaction commits."""
    if transaction is None:
        apply_outcome(channel, entries, outcome)
    else:
        if channel.client.remote_sessions:
            report_uncommitted(channel, entries)
        transaction.settle(entries, outcome)


def apply_outcome(channel: Channel, entries: list[QueueEntry], outcome: int) -> None:
    """Ack, reject or requeue entries that the caller has removed from `channel.unacked`."""
    if outcome == ACK:
        channel.traffic.acknowledged += len(entries)
        for entry in entries:
            entry.line.queue.traffic.acknowledged += 1
    if channel.client.broker.cluster is not None:
        entries = remote_sessions.settle(channel, entries, outcome)
        if not entries:
            return
    if outcome in (REQUEUE, FAIL):
        channel.requeue(entries, outcome == FAIL)
        return
    channel.client.broker.budget.charge(len(entries))
    if outcome == ACK and not _have_one_consumer(entries):
        _ack_by_consumer(channel, entries)
        return
    for entry in entries:
        if outcome == REJECT:
            entry.line.queue.discard([entry], REJECTED)
        else:
            entry.line.settle(entry, reasons.ACKNOWLEDGED)
        channel.on_settled(entry)


def _have_one_consumer(entries: list[QueueEntry]) -> bool:
    """Return whether all the entries were delivered to the same consumer."""
    first = entries[0].consumer if entries else None
    return all(entry.consumer is first for entry in entries)


def _ack_by_consumer(channel: Channel, entries: list[QueueEntry]) -> None:
    """Acknowledge deliveries one consumer at a time, ordered by queue name and consumer tag.

    As in RabbitMQ, each consumer's queue delivers new messages before the next consumer's
    deliveries are acknowledged.
    """
    by_consumer: dict[tuple[str, str], list[QueueEntry]] = {}
    for entry in entries:
        consumer = entry.consumer
        key = (entry.line.queue.name, "" if consumer is None else consumer.tag)
        by_consumer.setdefault(key, []).append(entry)
    counted = clear_global_prefetch_flags(entries)
    was_stalled = bool(channel.stalled_queues)
    if not was_stalled:
        channel.release_prefetch(counted)
    for key in sorted(by_consumer):
        for entry in by_consumer[key]:
            entry.line.settle(entry, reasons.ACKNOWLEDGED)
            channel.release_delivery(entry)
        by_consumer[key][0].line.queue.serve()
    if was_stalled:
        channel.release_prefetch(counted)


def take_deliveries(channel: Channel, delivery_tag: i64, multiple: bool) -> list[QueueEntry]:
    """Remove and return the deliveries that an ack or nack covers. Raises 406 for an unknown
    tag.
    """
    if not multiple:
        entry = channel.unacked.take(delivery_tag)
        if entry is None:
            require_revoked_tag(channel, delivery_tag)
            return []
        return [entry]
    if delivery_tag == 0:
        return channel.unacked.take_all()
    entries = channel.unacked.take_until(delivery_tag)
    if entries is None:
        require_revoked_tag(channel, delivery_tag)
        return channel.unacked.take_below(delivery_tag)
    return entries


def require_revoked_tag(channel: Channel, delivery_tag: i64) -> None:
    """Raise 406 (unknown delivery tag) unless the tag belongs to a revoked delivery."""
    if not channel.revoked_tags or delivery_tag not in channel.revoked_tags:
        raise unknown_delivery_tag(delivery_tag)
    # In a transaction, keep the tag: the client may settle it again after a rollback.
    if channel.transaction is None:
        del channel.revoked_tags[delivery_tag]


def unknown_delivery_tag(delivery_tag: i64) -> AmqpError:
    """Return the 406 error for a tag that matches no unacknowledged delivery."""
    unsigned = int(delivery_tag) & 0xFFFFFFFFFFFFFFFF
    return precondition_failed(f"unknown delivery tag {unsigned}")


def recover(channel: Channel, frame: Frame) -> None:
    """Handle basic.recover."""
    _requeue_all(channel, frame)
    reply_after_leaders(channel, m.BasicRecoverOk(), holds_deliveries=True)


def recover_async(channel: Channel, frame: Frame) -> None:
    """Handle basic.recover-async, which requeues all unacknowledged deliveries on the channel."""
    _requeue_all(channel, frame)
    share_prefetch(channel)


def _requeue_all(channel: Channel, frame: Frame) -> None:
    if not cast("m.BasicRecover", frame).requeue:
        raise not_implemented("requeue=false")
    if channel.recover_last_tag == 0:
        channel.recover_last_tag = channel.unacked.last_tag()
    _settle_in_batches(channel, channel.recover_last_tag, REQUEUE, None)
    entries = channel.unacked.take_below(channel.recover_last_tag + 1)
    apply_outcome(channel, entries, REQUEUE)
    channel.recover_last_tag = 0
