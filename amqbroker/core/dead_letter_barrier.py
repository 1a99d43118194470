"""Holds back the dead letters of replicated queues until the mirrors have caught up.

A message may pass through several queues: the steps of a delay, or a chain of dead-letter
exchanges. After a failover, each step that was not settled on the mirrors goes on by itself, and so
does each letter that the old leader sends again when it returns. To keep that to one extra copy, a
discarded message takes its next step only after two waits:

1. Everything up to now is committed. Then the message is replicated, and this node has settled it
   in the queue that it came from.
2. The mirrors have stored those settlements. This also shows that the node is not isolated.

All messages that were discarded when a round begins share its waits, and keep their order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

IDLE: Final = 0
COMMITTING: Final = 1
ASKING_MIRRORS: Final = 2
OPEN: Final = 3


@final
class DeadLetterBarrier:
    """The barrier before the first of a turn's `discards`."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._phase: i64 = IDLE
        # The number of discarded messages that are left of this round, from the oldest on.
        self._count: i64 = 0
        # The journal position that the round waits for.
        self._position: i64 = 0

    def lets_pass(self, queue: Queue) -> bool:
        """Whether the oldest discarded message, which is of this queue, may be sent on now. If so,
        the caller must do that."""
        if self._phase != OPEN and self._applies_to(queue) and not self._advance():
            return False
        if self._count > 0:
            self._count -= 1
            if self._count == 0:
                self._phase = IDLE
        return True

    def is_waiting(self, queue: Queue) -> bool:
        """Whether the oldest discarded message, which is of this queue, waits for a disk."""
        return (
            self._phase in (COMMITTING, ASKING_MIRRORS)
            and self._applies_to(queue)
            and not self._broker.is_durable(self._position)
        )

    def reset(self) -> None:
        """Give up the round, because discarded messages were taken away."""
        self._phase = IDLE
        self._count = 0

    def _applies_to(self, queue: Queue) -> bool:
        """Whether another node could take over this queue. A failed journal commits nothing."""
        placement = queue.placement
        return (
            placement is not None and len(placement.in_sync) > 1 and not self._broker.journal.broken
        )

    def _advance(self) -> bool:
        """Go through the waits that are over; whether both are."""
        broker = self._broker
        if self._phase == IDLE:
            self._phase = COMMITTING
            self._count = broker.turn.discarded
            self._position = broker.journal.covers()
        if self._phase == COMMITTING and broker.is_durable(self._position):
            self._phase = ASKING_MIRRORS
            self._ask_mirrors()
            self._position = broker.journal.covers()
        if self._phase == ASKING_MIRRORS and broker.is_durable(self._position):
            self._phase = OPEN
        return self._phase == OPEN

    def _ask_mirrors(self) -> None:
        others = self._broker.others
        if others is not None:
            queues = {discard.queue.id: discard.queue for discard in self._broker.turn.discards}
            for queue in queues.values():
                others.await_mirrors(queue)
