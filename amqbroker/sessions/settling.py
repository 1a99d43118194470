"""Handlers for basic.ack, basic.nack, basic.reject and basic.recover.

Source: RabbitMQ's `rabbit_channel` (`collect_acks`, `ack`, `reject`, `internal_reject`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.core.work import TurnOver
from amqbroker.errors import AmqpError, not_implemented, precondition_failed
from amqbroker.message import HELD_ELSEWHERE
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.unacked import forget_limited
from amqbroker.sessions import remote_sessions
from amqbroker.sessions.transaction_buffer import ACK, FAIL, REJECT, REQUEUE, TAKEN_BACK
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

# Large settlements are split into batches of this size, which may run in different turns.
SETTLED_AT_ONCE: Final = 512


def ack(channel: Channel, command: Ack) -> None:
    """Handle basic.ack."""
    if channel.transaction is not None:
        settle(channel, int(command.delivery_tag), command.multiple, ACK)
    elif command.multiple:
        _forget_revoked_below(channel, command.delivery_tag)
        command.delivery_tag = command.delivery_tag or channel.unacked.last_tag()
        _settle_in_batches(channel, command.delivery_tag, ACK)
        finish(channel, take(channel, command.delivery_tag, True), ACK)
    else:
        entry = channel.unacked.take(command.delivery_tag)
        if entry is None:
            check_forgiven(channel, command.delivery_tag)
            return
        channel.traffic.acknowledged += 1
        entry.line.queue.traffic.acknowledged += 1
        if entry.file == HELD_ELSEWHERE:
            remote_sessions.settle(channel, [entry], ACK)
            return
        entry.line.settle(entry)
        channel.settled(entry)


def nack(channel: Channel, frame: Frame) -> None:
    """Handle basic.nack."""
    method = cast("m.BasicNack", frame)
    outcome = REQUEUE if method.requeue else REJECT
    if method.multiple and channel.transaction is None:
        _forget_revoked_below(channel, method.delivery_tag)
        method.delivery_tag = method.delivery_tag or int(channel.unacked.last_tag())
        _settle_in_batches(channel, method.delivery_tag, outcome)
    settle(channel, method.delivery_tag, bool(method.multiple), outcome)


def reject(channel: Channel, frame: Frame) -> None:
    """Handle basic.reject. Unlike with basic.nack, a requeue counts as a failed delivery
    attempt.
    """
    method = cast("m.BasicReject", frame)
    outcome = FAIL if method.requeue else REJECT
    settle(channel, cast("int", method.delivery_tag), False, outcome)


def settle(channel: Channel, delivery_tag: int, multiple: bool, outcome: int) -> None:
    """Settle one delivery, or all up to `delivery_tag`. In a transaction, buffer the settlement."""
    transaction = channel.transaction
    if transaction is None:
        finish(channel, take(channel, delivery_tag, multiple), outcome)
        return
    if (
        channel.forgiven
        and outcome in (ACK, REJECT)
        and _covers_revoked(channel, delivery_tag, multiple)
    ):
        transaction.verdict = TAKEN_BACK
    transaction.settle(take(channel, delivery_tag, multiple), outcome)


def _covers_revoked(channel: Channel, delivery_tag: int, multiple: bool) -> bool:
    """Return whether a settlement covers a delivery that has been revoked."""
    if not multiple:
        return delivery_tag in channel.forgiven
    return delivery_tag == 0 or min(channel.forgiven) <= delivery_tag


def _forget_revoked_below(channel: Channel, delivery_tag: i64) -> None:
    """Forget the revoked tags below `delivery_tag` (all if it is 0) after a multiple ack or nack.

    The client has now settled them, so they must not fail a later commit.
    """
    if channel.forgiven:
        channel.forgiven = {tag: None for tag in channel.forgiven if 0 < delivery_tag <= tag}


def _settle_in_batches(channel: Channel, delivery_tag: i64, outcome: int) -> None:
    """Settle deliveries up to `delivery_tag` in batches, leaving the last batch to the caller.

    Raises TurnOver if the turn's budget runs out.
    """
    turn = channel.client.broker.turn
    work_max = turn.share()
    while entries := channel.unacked.take_part(delivery_tag, SETTLED_AT_ONCE):
        finish(channel, entries, outcome)
        if turn.work >= work_max:
            raise TurnOver


def finish(channel: Channel, entries: list[QueueEntry], outcome: int) -> None:
    """Apply `outcome` to entries already removed from the channel's unacknowledged deliveries."""
    if outcome == ACK:
        channel.traffic.acknowledged += len(entries)
        for entry in entries:
            entry.line.queue.traffic.acknowledged += 1
    if channel.client.broker.others is not None:
        entries = remote_sessions.settle(channel, entries, outcome)
        if not entries:
            return
    if outcome in (REQUEUE, FAIL):
        channel.requeue(entries, outcome == FAIL)
        return
    channel.client.broker.turn.work += len(entries)
    if outcome == ACK and not _have_one_consumer(entries):
        _ack_by_consumer(channel, entries)
        return
    for entry in entries:
        if outcome == REJECT:
            entry.line.queue.discard([entry], REJECTED)
        else:
            entry.line.settle(entry)
        channel.settled(entry)


def _have_one_consumer(entries: list[QueueEntry]) -> bool:
    """Return whether all the entries were delivered to the same consumer."""
    first = entries[0].consumer if entries else None
    return all(entry.consumer is first for entry in entries)


def _ack_by_consumer(channel: Channel, entries: list[QueueEntry]) -> None:
    """Acknowledge deliveries one consumer at a time, ordered by queue name and consumer tag.

    As in RabbitMQ, each consumer is refilled before the next one's deliveries are acknowledged.
    """
    parts: dict[tuple[str, str], list[QueueEntry]] = {}
    for entry in entries:
        consumer = entry.consumer
        key = (entry.line.queue.name, "" if consumer is None else consumer.tag)
        parts.setdefault(key, []).append(entry)
    counted = forget_limited(entries)
    was_stopped = bool(channel.stopped)
    if not was_stopped:
        channel.release(counted)
    for key in sorted(parts):
        for entry in parts[key]:
            entry.line.settle(entry)
            channel.returned(entry)
        parts[key][0].line.queue.serve()
    if was_stopped:
        channel.release(counted)


def take(channel: Channel, delivery_tag: i64, multiple: bool) -> list[QueueEntry]:
    """Remove and return unacknowledged deliveries. Raises 406 for an unknown tag."""
    if not multiple:
        entry = channel.unacked.take(delivery_tag)
        if entry is None:
            check_forgiven(channel, delivery_tag)
            return []
        return [entry]
    if delivery_tag == 0:
        return channel.unacked.take_all()
    entries = channel.unacked.take_until(delivery_tag)
    if entries is None:
        check_forgiven(channel, delivery_tag)
        return channel.unacked.take_below(delivery_tag)
    return entries


def check_forgiven(channel: Channel, delivery_tag: i64) -> None:
    """Raise 406 for an unknown delivery tag, unless it belongs to a revoked delivery."""
    if not channel.forgiven or delivery_tag not in channel.forgiven:
        raise unknown_delivery_tag(delivery_tag)
    # In a transaction, keep the tag: the client may settle it again after a rollback.
    if channel.transaction is None:
        del channel.forgiven[delivery_tag]


def unknown_delivery_tag(delivery_tag: i64) -> AmqpError:
    """Return the 406 error for a tag that matches no unacknowledged delivery."""
    unsigned = int(delivery_tag) & 0xFFFFFFFFFFFFFFFF
    return precondition_failed(f"unknown delivery tag {unsigned}")


def recover(channel: Channel, frame: Frame) -> None:
    """Handle basic.recover."""
    recover_async(channel, frame)
    channel.send(m.BasicRecoverOk())


def recover_async(channel: Channel, frame: Frame) -> None:
    """Handle basic.recover-async, which requeues all unacknowledged deliveries on the channel."""
    if not cast("m.BasicRecover", frame).requeue:
        raise not_implemented("requeue=false")
    if channel.recovers_until == 0:
        channel.recovers_until = channel.unacked.last_tag()
    _settle_in_batches(channel, channel.recovers_until, REQUEUE)
    entries = channel.unacked.take_below(channel.recovers_until + 1)
    channel.recovers_until = 0
    finish(channel, entries, REQUEUE)
