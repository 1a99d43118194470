"""The reasons for dead-lettering a message, and the limits on pending dead letters.

`Queue.discard` records the messages, and core/dead_letters/router.py routes them.
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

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

# The work of routing a dead letter to one queue.
DEAD_LETTER_COST: Final = 8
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


@final
class DeadLetterInbox:
    """The messages that a node's queues have discarded, and that remain to be routed."""

    def __init__(self) -> None:
        self.batches: list[DiscardBatch] = []
        # The number of unrouted entries in `batches`.
        self.count: i64 = 0
        # The number of all dead letters so far, for each of REASONS.
        self.totals = [0] * len(REASONS)
        # The dead letters that are left to a queue's next leader, by queue id.
        self.postponed: dict[int, list[DiscardBatch]] = {}
        # Queues, by id, whose drops are postponed until routing catches up.
        self.stalled_queues: dict[int, Queue] = {}
        # The count and size of unrouted or of blocked dead letters that stop a queue's deliveries.
        self.unrouted_max: i64 = PENDING_DEAD_LETTERS_MAX
        self.unrouted_bytes_max: i64 = PENDING_DEAD_LETTER_BYTES_MAX
        self.blocked_max: i64 = PENDING_DEAD_LETTERS_MAX
        self.blocked_bytes_max: i64 = PENDING_DEAD_LETTER_BYTES_MAX
