"""The reasons for dead-lettering a message, and the limits on pending dead letters.

`Queue.discard` records the messages, and core/dead_letters/router.py routes them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.state_names import DEATH_REASONS
from amqbroker.queues.statistics import reasons

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

EXPIRED: Final = 0
MAXLEN: Final = 1
REJECTED: Final = 2
DELIVERY_LIMIT: Final = 3
# The names of the reasons in `x-death`.
REASONS: Final = DEATH_REASONS
# The corresponding reasons in the ledger of a queue that has no dead-letter exchange.
DROP_REASONS: Final = [reasons.EXPIRED, reasons.OVERFLOW, reasons.REJECTED, reasons.DELIVERY_LIMIT]

# The maximum number of dead letters routed in one turn. A dead letter counts once per target queue.
DEAD_LETTERS_PER_TURN: Final = 1024
# Once a node has this many unrouted dead letters, its queues postpone expiry and overflow drops.
NODE_UNROUTED_MAX: Final = 2048
# A queue suspends deliveries when its blocked or unrouted dead letters reach this count or size.
PENDING_DEAD_LETTERS_MAX: Final = 10_000
PENDING_DEAD_LETTER_BYTES_MAX: Final = 64 * 1024 * 1024


@final
class DiscardBatch:
    """A batch of entries that one queue discards for the same reason. `position` is the offset of
    the next entry to process.
    """

    __slots__ = ("entries", "position", "queue", "reason")

    def __init__(self, queue: Queue, entries: list[QueueEntry], reason: int) -> None:
        self.queue = queue
        self.entries = entries
        self.reason = reason
        self.position = 0
