"""Holds back the dead letters of replicated queues until the mirrors have caught up.

A message may pass through several queues: the steps of a delay, or a chain of dead-letter
exchanges. After a failover, every step that was not settled on the mirrors produces its own copy,
and so does every dead letter that the old leader resends when it returns. To limit this to one
duplicate, a discarded message takes its next step only after two waits:

1. Everything so far is committed. The message is then replicated, and this node has settled it in
   the previous queue.
2. The mirrors have stored those settlements. This also proves that the node is not isolated.

All messages discarded before a round begins share its waits and keep their order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

IDLE: Final = 0
COMMITTING: Final = 1
AWAITING_MIRRORS: Final = 2
OPEN: Final = 3


@final
class DeadLetterBarrier:
    """The gate at the head of the turn's list of discarded messages."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._phase: i64 = IDLE
        # How many of the oldest discarded messages still belong to the current round.
        self._count: i64 = 0
        # The journal position that the round waits for.
        self._position: i64 = 0

    def try_pass(self, queue: Queue) -> bool:
        """Return whether the oldest discarded message, from `queue`, may be forwarded now.

        If so, the caller must forward it.
        """
        if self._phase != OPEN and self._applies_to(queue) and not self._advance():
            return False
        if self._count > 0:
            self._count -= 1
            if self._count == 0:
                self._phase = IDLE
        return True

    def is_waiting(self, queue: Queue) -> bool:
        """Return whether the oldest discarded message, from `queue`, is waiting for a commit."""
        return (
            self._phase in (COMMITTING, AWAITING_MIRRORS)
            and self._applies_to(queue)
            and not self._broker.is_durable(self._position)
        )

    def reset(self) -> None:
        """Abandon the current round, after messages were removed from the discard list."""
        self._phase = IDLE
        self._count = 0

    def _applies_to(self, queue: Queue) -> bool:
        """Return whether another node could take over the queue and the journal can still
        commit.
        """
        placement = queue.placement
        return (
            placement is not None and len(placement.in_sync) > 1 and not self._broker.journal.broken
        )

    def _advance(self) -> bool:
        """Advance past the completed waits, and return whether both are complete."""
        broker = self._broker
        if self._phase == IDLE:
            self._phase = COMMITTING
            self._count = broker.turn.discarded
            self._position = broker.journal.barrier_position()
        if self._phase == COMMITTING and broker.is_durable(self._position):
            self._phase = AWAITING_MIRRORS
            self._await_mirrors()
            self._position = broker.journal.barrier_position()
        if self._phase == AWAITING_MIRRORS and broker.is_durable(self._position):
            self._phase = OPEN
        return self._phase == OPEN

    def _await_mirrors(self) -> None:
        cluster = self._broker.cluster
        if cluster is not None:
            queues = {discard.queue.id: discard.queue for discard in self._broker.turn.discards}
            for queue in queues.values():
                cluster.await_mirrors(queue)
