"""Checks that a remote `reject-publish` queue has capacity before dead letters are sent to it.

A leader accepts every dead letter that another node sends, because a refusal would arrive after
later dead letters had been sent and would reorder them. Dead letters therefore wait in their source
queue, and are sent in batches that the leader has approved. The request is the same as for a
transaction (commit_requests.py). It follows the previous batch on the connection, so the reply
accounts for that batch.

The leader accepts or refuses a batch as a whole. The batch size doubles after an acceptance and
halves after a refusal. If even one dead letter is refused, the leader reports when it has room.
"""

from typing import Final, final, override

from amqbroker.cluster.clients.commit_requests import CommitChecks
from amqbroker.cluster.clients.forwarding import NO_PUBLISHER, Forwarding
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import CommitPart, Committer
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.sessions.transactions.buffer import ACCEPTED, QUEUE_FULL

# A leader's reply to a capacity check is discarded after this many seconds.
REPLY_LIFETIME_S: Final = 2.0


@final
class CapacityCheck(Committer):
    """A request that asks a queue's leader whether the queue can accept a batch of dead letters.

    `verdict` is None until the reply arrives.
    """

    def __init__(self, broker: Broker, part: CommitPart) -> None:
        super().__init__(NO_PUBLISHER, 0)
        self._broker = broker
        self.request = part
        self.verdict: int | None = None
        self.is_approval_used = False
        self.answered_at = 0.0

    @override
    def on_verdict(self, verdict: int) -> None:
        """Record the leader's verdict on the batch.

        If the batch was accepted, or a smaller batch can be tried, the waiting dead letters are
        retried at once. Otherwise the leader's report of room, or the dead-letter retry timer,
        repeats the check.
        """
        self.verdict = verdict
        self.answered_at = self._broker.now
        if verdict == QUEUE_FULL and len(self.request.messages) == 1:
            self._broker.dead_letters.on_target_full(self.request.queue)
        elif verdict in (ACCEPTED, QUEUE_FULL):
            self._broker.dead_letters.should_retry = True

    def next_batch_size(self) -> int:
        """Return the maximum batch size for the next check."""
        count = len(self.request.messages)
        return count * 2 if self.verdict == ACCEPTED else max(count // 2, 1)


@final
class CapacityChecks:
    """Asks remote leaders whether their `reject-publish` queues can accept dead letters from this
    node.
    """

    def __init__(self, broker: Broker, checks: CommitChecks, forwarding: Forwarding) -> None:
        self._broker = broker
        self._commit_checks = checks
        self._forwarding = forwarding
        # The latest check for each queue id.
        self._latest_checks: dict[int, CapacityCheck] = {}

    def sendable_count(self, queue: Queue, messages: list[Message]) -> int:
        """Return how many of the dead letters in `messages` may be sent to `queue` now.

        If no batch is approved, return 0 and, when possible, ask the queue's leader to approve one.
        """
        last = self._latest_checks.get(queue.id)
        if last is not None:
            if last.verdict is None:
                return 0
            requested = last.request.messages
            if (
                last.verdict == ACCEPTED
                and not last.is_approval_used
                and requested[0] is messages[0]
            ):
                last.is_approval_used = True
                return len(requested)
        if not self._forwarding.has_unsent(queue):
            part = CommitPart(queue)
            part.messages = messages if last is None else messages[: last.next_batch_size()]
            check = CapacityCheck(self._broker, part)
            self._latest_checks[queue.id] = check
            self._commit_checks.request(check, [part])
        return 0

    def tick(self, now: float) -> None:
        """Discard capacity checks that were answered more than `REPLY_LIFETIME_S` ago."""
        for queue_id, check in list(self._latest_checks.items()):
            if check.verdict is not None and now - check.answered_at > REPLY_LIFETIME_S:
                del self._latest_checks[queue_id]
