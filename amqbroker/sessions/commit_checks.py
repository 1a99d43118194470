"""Decides whether a transaction can be committed, before any of it takes effect.

A commit fails if the broker has taken back a delivery that it acknowledges, or if a queue would
refuse one of its messages. In a cluster the leaders of the queues are asked first
(cluster/clients/commit_checks.py). A leader that agrees keeps its word: the deliveries no longer
time out, and the messages come in even if other publishers have filled the queue meanwhile.

A leader is asked about a delivery only if it can time out, or if the session or the term in which
it was made has ended.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from pamqp.base import Frame

from amqbroker.core.cluster_api import ClusterApi, Committer, Question
from amqbroker.errors import AmqpError, precondition_failed
from amqbroker.message import HELD_ELSEWHERE, Message
from amqbroker.queues.limits import have_room
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.rules import DROP_HEAD, NO_LIMIT
from amqbroker.sessions.ack_timeouts import timeout_ms
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.sessions.remote_sessions import OTHER_NODE, is_claimed
from amqbroker.sessions.transaction_buffer import (
    ACCEPTED,
    ACK,
    NO_ROOM,
    REJECT,
    TAKEN_BACK,
    UNDECIDED,
)
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.transaction_buffer import HeldPublish, Transaction

# The first release whose nodes can be asked.
CHECKS_SINCE: Final = 4
TAKEN_BACK_TEXT: Final = (
    "transaction not committed: a delivery that it settles was returned to its queue, after a "
    "consumer timeout or a failure in the cluster"
)


def refusal() -> AmqpError:
    """Make RabbitMQ's error for a commit whose message a queue refuses."""
    return precondition_failed("partial tx completion")


def check(channel: Channel, transaction: Transaction, frame: Frame) -> bool:
    """Return True if the commit can begin. With False the channel waits for other nodes, and then
    runs `frame` again. Raises 406 if the commit fails."""
    if transaction.verdict == TAKEN_BACK:
        raise precondition_failed(TAKEN_BACK_TEXT)
    if transaction.verdict == NO_ROOM:
        raise refusal()
    outputs = _outputs(channel, transaction)
    for output in outputs:
        if output.queue.role != ELSEWHERE and not has_room(output.queue, output.messages):
            raise refusal()
    others = channel.client.broker.others
    if others is None or transaction.verdict == ACCEPTED:
        return True
    questions: list[Question] = []
    # A node that is cut off may have stalled, and not know yet that its deliveries were requeued.
    if not (transaction.settles and others.is_cut_off()):
        questions = _questions(channel, transaction, others, outputs)
        if not questions:
            transaction.verdict = ACCEPTED
            return True
    channel.committing = True
    channel.waiting_position = OTHER_NODE
    channel.defer(Method(channel.number, frame))
    others.check_commit(WaitingCommit(channel, transaction), questions)
    return False


def targets(channel: Channel, publish: HeldPublish) -> list[Queue]:
    """The queues of a publish, found by their names again: one may have gone since, or come
    again."""
    present = channel.vhost.queues
    return [
        present.get(queue.name, queue)
        for queue in publish.queues
        if queue.name in present or queue.delays
    ]


def has_room(queue: Queue, messages: list[Message]) -> bool:
    """Whether a queue that this node leads takes all of these. Duplicates need no room."""
    if not messages or not _rejects(queue):
        return True
    seen = queue.seen
    if seen is None:
        return have_room(queue, messages)
    new: list[Message] = []
    ids: dict[bytes, bool] = {}
    for message in messages:
        message_id = seen.id_of(message)
        if not message_id or not (message_id in ids or seen.is_duplicate(message)):
            ids[message_id] = True
            new.append(message)
    return have_room(queue, new)


def _rejects(queue: Queue) -> bool:
    """Whether the queue refuses messages when it is full."""
    rules = queue.rules
    has_limit = rules.max_length != NO_LIMIT or rules.max_length_bytes != NO_LIMIT
    return has_limit and rules.overflow != DROP_HEAD


def _outputs(channel: Channel, transaction: Transaction) -> list[Question]:
    """Sort the publishes by queue."""
    by_queue: dict[int, Question] = {}
    for publish in transaction.publishes:
        for queue in targets(channel, publish):
            _about(by_queue, queue).messages.append(publish.message)
    return list(by_queue.values())


def _about(questions: dict[int, Question], queue: Queue) -> Question:
    found = questions.get(queue.id)
    if found is None:
        found = Question(queue)
        questions[queue.id] = found
    return found


def _questions(
    channel: Channel, transaction: Transaction, others: ClusterApi, outputs: list[Question]
) -> list[Question]:
    """Find what only other nodes know. Raises 406 if a queue takes no publishes at all."""
    # The refusal of a single message leaves nothing behind.
    is_single = len(outputs) == 1 and len(outputs[0].messages) == 1
    if not is_single and not all(others.takes_publishes(each.queue) for each in outputs):
        raise refusal()
    doubtful = {
        int(each.queue.id): each
        for each in outputs
        if each.queue.role == ELSEWHERE
        and (_rejects(each.queue) or not others.is_up(each.queue.leader))
    }
    can_ask = not others.lacks_release(CHECKS_SINCE)
    questions = doubtful if can_ask and not is_single else {}
    transaction.has_room = len(questions) == len(doubtful)
    for settle in transaction.settles:
        if settle.outcome not in (ACK, REJECT):
            continue
        for entry in settle.entries:
            queue = entry.line.queue
            if entry.file != HELD_ELSEWHERE or queue.deleted:
                continue
            # The leader's tag is cleared when the session or the term ends.
            was_interrupted = entry.deliveries == 0
            if queue.role != ELSEWHERE or (was_interrupted and not is_claimed(queue)):
                # This node leads the queue now, and did not find the message for this channel. Or
                # the leader requeued it when the session ended.
                raise precondition_failed(TAKEN_BACK_TEXT)
            consumer = entry.consumer if isinstance(entry.consumer, ChannelConsumer) else None
            is_in_doubt = was_interrupted or timeout_ms(channel, queue, consumer) != NO_LIMIT
            if is_in_doubt and can_ask and others.can_be_led(queue):
                _about(questions, queue).deliveries.append(entry)
    return list(questions.values())


def spare(channel: Channel, tags: list[int]) -> bool:
    """Keep these deliveries of a proxy from timing out, as its client is about to commit. Return
    False if one has timed out already."""
    outstanding = {int(entry.delivery_tag): True for entry in channel.unacked.entries()}
    spared = dict.fromkeys(tags, True)
    for watch in channel.ack_watches:
        watch.spared = spared
    return all(tag in outstanding for tag in tags)


@final
class WaitingCommit(Committer):
    """A commit that waits for the verdict of other nodes."""

    def __init__(self, channel: Channel, transaction: Transaction) -> None:
        super().__init__(channel.client.id, int(channel.number))
        self._channel = channel
        self._transaction = transaction

    def decided(self, verdict: int) -> None:
        """Run the commit again, unless its channel is closed."""
        channel = self._channel
        if channel.transaction is not self._transaction:
            return
        # A delivery may have been revoked meanwhile.
        if self._transaction.verdict == UNDECIDED:
            self._transaction.verdict = verdict
        channel.committing = False
        channel.waiting_position = 0
        channel.client.run(channel.take_deferred())
