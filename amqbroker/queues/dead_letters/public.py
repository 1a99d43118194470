"""The public interface of dead-lettering."""

from amqbroker.queues.dead_letters.backlog import (
    DeadLetterBacklog,
    blocked_dead_letters,
    ensure_dead_letters,
    has_waiting_dead_letters,
    is_draining,
    loading_dead_letters,
)
from amqbroker.queues.dead_letters.checkpoint import (
    AWAITED,
    COPIED,
    DIED,
    DeadLetterCheckpoint,
    store_record,
    stored_record,
)
from amqbroker.queues.dead_letters.headers import (
    MARKER_HEADER,
    MOVED_FIELD,
    NO_ATTEMPTS,
    X_DEATH,
    DeadLetter,
    DeadLetterBuilder,
    DeadLetterOrigin,
    Death,
    demote_marker,
    has_dead_letter_marker,
    history_of,
    origin_of,
    with_new_history,
)
from amqbroker.queues.dead_letters.resumption import save_dead_letters

__all__ = [
    "AWAITED",
    "COPIED",
    "DIED",
    "MARKER_HEADER",
    "MOVED_FIELD",
    "NO_ATTEMPTS",
    "X_DEATH",
    "DeadLetter",
    "DeadLetterBacklog",
    "DeadLetterBuilder",
    "DeadLetterCheckpoint",
    "DeadLetterOrigin",
    "Death",
    "blocked_dead_letters",
    "demote_marker",
    "ensure_dead_letters",
    "has_dead_letter_marker",
    "has_waiting_dead_letters",
    "history_of",
    "is_draining",
    "loading_dead_letters",
    "origin_of",
    "save_dead_letters",
    "store_record",
    "stored_record",
    "with_new_history",
]
