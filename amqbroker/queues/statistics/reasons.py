"""The reasons why a message leaves a queue or never enters it (ledger.py).

They have their own module so that the CLI can use them without importing the broker.
"""

from typing import Final, final

from mypy_extensions import i64


@final
class Reason:
    """One reason. `name` appears in the API and the metrics, and `index` is its place in ALL."""

    __slots__ = ("index", "meaning", "name")

    def __init__(self, index: i64, name: str, meaning: str) -> None:
        self.index: i64 = index
        self.name = name
        self.meaning = meaning


ALL: Final[list[Reason]] = []


def _declare(name: str, meaning: str) -> Reason:
    reason = Reason(len(ALL), name, meaning)
    ALL.append(reason)
    return reason


ACKNOWLEDGED: Final = _declare("acknowledged", "acknowledged, or delivered in auto-ack mode")
MOVED: Final = _declare("moved", "moved to a queue")
DEAD_LETTERED: Final = _declare("dead_lettered", "accepted by a dead-letter queue")
REJECTED: Final = _declare("rejected", "rejected by a consumer, without a dead-letter exchange")
EXPIRED: Final = _declare("expired", "expired, without a dead-letter exchange")
OVERFLOW: Final = _declare("overflow", "over a length limit, without a dead-letter exchange")
DELIVERY_LIMIT: Final = _declare(
    "delivery_limit", "over the delivery limit, without a dead-letter exchange"
)
PURGED: Final = _declare("purged", "purged")
DELETED: Final = _declare("deleted", "deleted individually")
QUEUE_DELETED: Final = _declare("queue_deleted", "deleted with their queue")
RETENTION: Final = _declare("retention", "over a stream's size or age limit")
DEAD_LETTER_REFUSED: Final = _declare(
    "dead_letter_refused", "dropped because their dead-letter queue refused them"
)
CYCLE: Final = _declare("cycle", "dropped because their dead-letter route forms a cycle")
NO_DEAD_LETTER_TARGET: Final = _declare(
    "no_dead_letter_target", "dropped because their dead-letter exchange is missing or has no route"
)
DAMAGE: Final = _declare("damage", "unreadable on disk")
# These two are booked when a ledger continues (stored.py), and are in no node's totals.
TRANSIENT: Final = _declare("transient", "not persistent, and dropped by a restart")
UNACCOUNTED: Final = _declare("unaccounted", "gone after a crash, which lost the record of why")
# The reasons for removing a message from a queue.
REMOVALS: Final = tuple(ALL)

REFUSED: Final = _declare("refused", "refused because the queue was full or lacked replicas")
DUPLICATE: Final = _declare("duplicate", "dropped as duplicates")
NODE_LOST: Final = _declare("node_lost", "dropped because their queue's node was gone")
# The reasons why a queue does not accept a message.
REFUSALS: Final = (REFUSED, DUPLICATE, NODE_LOST)

# The reasons why a message reaches no queue. They are counted for its exchange.
UNROUTABLE: Final = _declare("unroutable", "dropped because no binding matched")
RETURNED: Final = _declare("returned", "returned to their publisher because no binding matched")
ROUTING_FAILURES: Final = (UNROUTABLE, RETURNED)
# A node's totals list these apart from the other unroutable messages, so that they raise no alert.
NO_LISTENER: Final = _declare("no_listener", "unroutable Celery broadcasts and late replies")

# These lose nothing, or a user has asked for them. Every other reason has a finding of its name.
WITHOUT_FINDING: Final = (ACKNOWLEDGED, MOVED, DEAD_LETTERED, PURGED, DELETED)
# The only cause of QUEUE_DELETED that an application has not chosen.
GIVEN_UP: Final = "the cluster gave it up while its node was absent"
