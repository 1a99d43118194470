"""basic.ack, nack, reject and recover.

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

# Of more deliveries than this some are settled after the others, perhaps in another turn.
SETTLED_AT_ONCE: Final = 512


def ack(channel: Channel, command: Ack) -> None:
    """basic.ack."""
    if channel.transaction is not None:
        settle(channel, int(command.delivery_tag), command.multiple, ACK)
    elif command.multiple:
        _forget_late_below(channel, command.delivery_tag)
        command.delivery_tag = command.delivery_tag or channel.unacked.last_tag()
        _finish_part(channel, command.delivery_tag, ACK)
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
    """basic.nack: requeue, or drop."""
    method = cast("m.BasicNack", frame)
    outcome = REQUEUE if method.requeue else REJECT
    if method.multiple and channel.transaction is None:
        _forget_late_below(channel, method.delivery_tag)
        method.delivery_tag = method.delivery_tag or int(channel.unacked.last_tag())
        _finish_part(channel, method.delivery_tag, outcome)
    settle(channel, method.delivery_tag, bool(method.multiple), outcome)


def reject(channel: Channel, frame: Frame) -> None:
    """basic.reject: requeue, or drop. Unlike a nack it says that the message was the reason."""
    method = cast("m.BasicReject", frame)
    outcome = FAIL if method.requeue else REJECT
    settle(channel, cast("int", method.delivery_tag), False, outcome)


def settle(channel: Channel, delivery_tag: int, multiple: bool, outcome: int) -> None:
    """Settle one delivery or all up to it; a transaction holds that back."""
    transaction = channel.transaction
    if transaction is None:
        finish(channel, take(channel, delivery_tag, multiple), outcome)
        return
    if channel.forgiven and outcome in (ACK, REJECT) and _is_late(channel, delivery_tag, multiple):
        transaction.verdict = TAKEN_BACK
    transaction.settle(take(channel, delivery_tag, multiple), outcome)


def _is_late(channel: Channel, delivery_tag: int, multiple: bool) -> bool:
    """Whether an answer is about a delivery that a consumer timeout has taken back."""
    if not multiple:
        return delivery_tag in channel.forgiven
    return delivery_tag == 0 or min(channel.forgiven) <= delivery_tag


def _forget_late_below(channel: Channel, delivery_tag: i64) -> None:
    """Forget the timed-out deliveries below the tag of a multiple ack or nack; all, for the tag 0.
    They are answered now, and must not fail a later commit."""
    if channel.forgiven:
        channel.forgiven = {tag: None for tag in channel.forgiven if 0 < delivery_tag <= tag}


def _finish_part(channel: Channel, delivery_tag: i64, outcome: int) -> None:
    """Settle the first of the deliveries up to this tag, until few are left. Raises TurnOver if
    they are more than the turn has time for."""
    turn = channel.client.broker.turn
    work_max = turn.share()
    while entries := channel.unacked.take_part(delivery_tag, SETTLED_AT_ONCE):
        finish(channel, entries, outcome)
        if turn.work >= work_max:
            raise TurnOver


def finish(channel: Channel, entries: list[QueueEntry], outcome: int) -> None:
    """Settle or requeue deliveries that are not outstanding any more."""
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
        _acknowledge_apart(channel, entries)
        return
    for entry in entries:
        if outcome == REJECT:
            entry.line.queue.discard([entry], REJECTED)
        else:
            entry.line.settle(entry)
        channel.settled(entry)


def _have_one_consumer(entries: list[QueueEntry]) -> bool:
    """Whether all of these messages went to the same consumer."""
    first = entries[0].consumer if entries else None
    return all(entry.consumer is first for entry in entries)


def _acknowledge_apart(channel: Channel, entries: list[QueueEntry]) -> None:
    """Acknowledge deliveries of several consumers one after the other, by queue and tag, as
    RabbitMQ's channel does. Each consumer gets the messages that it has room for before the next
    one has any."""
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
    """Remove deliveries from the outstanding ones. Raises 406 for a tag that is not among them."""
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
    """Raise 406 for a tag that is not outstanding, unless its delivery went back to the queue
    because this answer was late."""
    if not channel.forgiven or delivery_tag not in channel.forgiven:
        raise unknown_delivery_tag(delivery_tag)
    # After a rollback the client may answer again.
    if channel.transaction is None:
        del channel.forgiven[delivery_tag]


def unknown_delivery_tag(delivery_tag: i64) -> AmqpError:
    """Make the error 406 for a delivery tag that is not outstanding on this channel."""
    unsigned = int(delivery_tag) & 0xFFFFFFFFFFFFFFFF
    return precondition_failed(f"unknown delivery tag {unsigned}")


def recover(channel: Channel, frame: Frame) -> None:
    """basic.recover."""
    recover_async(channel, frame)
    channel.send(m.BasicRecoverOk())


def recover_async(channel: Channel, frame: Frame) -> None:
    """basic.recover-async: requeue all that is outstanding on the channel."""
    if not cast("m.BasicRecover", frame).requeue:
        raise not_implemented("requeue=false")
    if channel.recovers_until == 0:
        channel.recovers_until = channel.unacked.last_tag()
    _finish_part(channel, channel.recovers_until, REQUEUE)
    entries = channel.unacked.take_below(channel.recovers_until + 1)
    channel.recovers_until = 0
    finish(channel, entries, REQUEUE)
