"""Holds back the dead letters of replicated queues until the mirrors have caught up.

A message may pass through several queues, either delay queues or a chain of dead-letter queues.
After a failover, each hop that the mirrors had not recorded is repeated and produces a duplicate.
So does each dead letter that the old leader resends when it returns. To allow at most one
duplicate, a discarded message is forwarded only after two waits:

- First, all earlier writes must be committed. The message is then replicated, and this node has
  settled it in the previous queue.
- Second, the mirrors must have stored those settlements. This also proves that this node is not
  isolated.

One pass through both waits is called a round. A round covers all messages that were discarded
before it began, and preserves their order.
"""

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
    """A barrier that delays dead-lettering from replicated queues until mirrors have caught up."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._phase: i64 = IDLE
        # The number of discarded messages, oldest first, that may pass once the current waits end.
        self._messages_in_round: i64 = 0
        # The journal position that must be durable before the barrier enters its next phase.
        self._awaited_position: i64 = 0

    def try_pass(self, queue: Queue) -> bool:
        """Return whether the oldest discarded message, which came from `queue`, may be forwarded.

        If the result is True, the caller must forward the message.
        """
        if self._phase != OPEN and self._applies_to(queue) and not self._advance():
            return False
        if self._messages_in_round > 0:
            self._messages_in_round -= 1
            if self._messages_in_round == 0:
                self._phase = IDLE
        return True

    def is_waiting(self, queue: Queue) -> bool:
        """Return whether the barrier is currently holding back dead letters from `queue`."""
        return (
            self._phase in (COMMITTING, AWAITING_MIRRORS)
            and self._applies_to(queue)
            and not self._broker.is_durable(self._awaited_position)
        )

    def reset(self) -> None:
        """Return the barrier to its idle state, after discarded messages were withdrawn."""
        self._phase = IDLE
        self._messages_in_round = 0

    def _applies_to(self, queue: Queue) -> bool:
        """Return whether the queue has an in-sync mirror and the journal has not failed."""
        placement = queue.placement
        return (
            placement is not None and len(placement.in_sync) > 1 and not self._broker.journal.broken
        )

    def _advance(self) -> bool:
        """Move to the next phase wherever a wait has ended, and return whether the barrier is
        open.
        """
        broker = self._broker
        if self._phase == IDLE:
            self._phase = COMMITTING
            self._messages_in_round = broker.context.dead_letters.count
            self._awaited_position = broker.journal.barrier_position()
        if self._phase == COMMITTING and broker.is_durable(self._awaited_position):
            self._phase = AWAITING_MIRRORS
            self._await_mirrors()
            self._awaited_position = broker.journal.barrier_position()
        if self._phase == AWAITING_MIRRORS and broker.is_durable(self._awaited_position):
            self._phase = OPEN
        return self._phase == OPEN

    def _await_mirrors(self) -> None:
        cluster = self._broker.cluster
        if cluster is not None:
            queues = {
                discard.queue.id: discard.queue
                for discard in self._broker.context.dead_letters.batches
            }
            for queue in queues.values():
                cluster.await_mirrors(queue)
