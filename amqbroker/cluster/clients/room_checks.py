"""Asks the leader of a queue with `reject-publish` whether it has room for dead letters.

A leader takes every dead letter that another node sends: a refusal would come back behind later
letters, and out of their order. So the letters wait in their source, and go in batches for which
the leader has said that it has room. The question is that of a transaction (commit_checks.py). It
follows the previous batch on the link, so the answer takes that batch into account.

The answer is yes or no for a whole batch. A batch doubles after a yes, and is halved after a no.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.clients.commit_checks import CommitChecks
from amqbroker.cluster.clients.forwarding import NOBODY, Forwarding
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import Committer, Question
from amqbroker.message import Message
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules import NO_LIMIT, REJECT_PUBLISH
from amqbroker.releases import release_of
from amqbroker.sessions.commit_checks import CHECKS_SINCE
from amqbroker.sessions.transaction_buffer import ACCEPTED, NO_ROOM

# An answer that no letter has used for so long is forgotten.
UNUSED_S: Final = 2.0


@final
class RoomCheck(Committer):
    """One question about the first letters that wait for a queue. `verdict` is None until the
    answer comes."""

    def __init__(self, broker: Broker, question: Question) -> None:
        super().__init__(NOBODY, 0)
        self._broker = broker
        self.question = question
        self.verdict: int | None = None
        self.is_used = False
        self.answered_at = 0.0

    def decided(self, verdict: int) -> None:
        """Let the letters go on, or ask for fewer. Otherwise their timer asks again."""
        self.verdict = verdict
        self.answered_at = self._broker.now
        if verdict == NO_ROOM and len(self.question.messages) == 1:
            self._broker.dead_letters.found_full(self.question.queue)
        elif verdict in (ACCEPTED, NO_ROOM):
            self._broker.dead_letters.has_room = True

    def next_count(self) -> int:
        """The number of letters that the next question is about, at most."""
        count = len(self.question.messages)
        return count * 2 if self.verdict == ACCEPTED else max(count // 2, 1)


@final
class RoomChecks:
    """The questions of one node."""

    def __init__(
        self, broker: Broker, nodes: Nodes, checks: CommitChecks, forwarding: Forwarding
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._checks = checks
        self._forwarding = forwarding
        # The last question about each queue, by its id.
        self._last: dict[int, RoomCheck] = {}

    def applies_to(self, queue: Queue) -> bool:
        """Whether only another node knows if this queue has room, and can be asked."""
        rules = queue.rules
        if queue.role != ELSEWHERE or rules.overflow != REJECT_PUBLISH:
            return False
        if rules.max_length == NO_LIMIT and rules.max_length_bytes == NO_LIMIT:
            return False
        leader = self._nodes.election.neighbours.get(queue.leader)
        return leader is None or leader.version == "" or release_of(leader.version) >= CHECKS_SINCE

    def room_for(self, queue: Queue, messages: list[Message]) -> int:
        """The number of these letters that may be sent now. If none may, the leader is asked."""
        last = self._last.get(queue.id)
        if last is not None:
            if last.verdict is None:
                return 0
            asked = last.question.messages
            if last.verdict == ACCEPTED and not last.is_used and asked[0] is messages[0]:
                last.is_used = True
                return len(asked)
        if not self._forwarding.has_unsent(queue):
            question = Question(queue)
            question.messages = messages if last is None else messages[: last.next_count()]
            check = RoomCheck(self._broker, question)
            self._last[queue.id] = check
            self._checks.ask(check, [question])
        return 0

    def tick(self, now: float) -> None:
        """Forget old answers."""
        for queue_id, check in list(self._last.items()):
            if check.verdict is not None and now - check.answered_at > UNUSED_S:
                del self._last[queue_id]
