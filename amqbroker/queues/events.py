"""The events in the life of a queue, to each of which every feature states its response.

    declared or recovered   RulesChanged, LogOpened
    served after a restart  Started
    a failover              Ended; on the next leader RulesChanged, Started
    a handover              the same, after Saving
    a clean stop            Saving
    deleted                 Deleting, Deleted

The other events can occur at any time in between. Every node sends the events for its own `Queue`
object, also if it does not serve the queue, except for `Started`, `Saving` and `Ended`.
"""

from typing import TYPE_CHECKING, final

if TYPE_CHECKING:
    from amqbroker.queues.rules.effective import Rules
    from amqbroker.store.journal.journal import Journal


@final
class RulesChanged:
    """Create, change or remove the feature's state, as `queue.rules` requires.

    `old` is the current rules if the queue is new, or if this node is about to serve it. A part
    that is built then has not loaded its state, and is discarded without `Ended` if another node
    turns out to lead the queue. So it must save nothing and start no timer yet.
    """

    def __init__(self, old: Rules) -> None:
        self.old = old


@final
class LogOpened:
    """The queue is durable or replicated, and has opened its log in this journal. A queue without
    any part or admission omits this event.
    """

    def __init__(self, journal: Journal) -> None:
        self.journal = journal


@final
class Started:
    """Load the stored state, because this node now serves a queue that was served before.

    The queue's messages are ready. `is_planned` means that `Saving` has preceded the event. With
    `is_paced`, loading may take several turns.
    """

    def __init__(self, *, is_planned: bool, is_paced: bool) -> None:
        self.is_planned = is_planned
        self.is_paced = is_paced


@final
class Saving:
    """Store what the next start needs, before a handover or a clean stop. Every `StateWriter` of
    the queue has been flushed.
    """


@final
class Ended:
    """Cancel all timers and jobs, because another node leads the queue. Store nothing.

    The waiting messages have been taken. `queue.serving` is discarded next, with all its parts.
    """


@final
class ClockJumped:
    """The wall clock has jumped by `step_s` seconds, or its correction has changed."""

    def __init__(self, step_s: float) -> None:
        self.step_s = step_s


@final
class Purged:
    """The waiting messages are gone. With `is_gradual`, some are released only in later turns."""

    def __init__(self, *, is_gradual: bool) -> None:
        self.is_gradual = is_gradual


@final
class Damaged:
    """Unreadable messages have left the queue, without being released one by one."""


@final
class TransientStored:
    """The queue has stored its transient messages, because it is now replicated or a quorum queue.
    Store the state that belongs to them.
    """


@final
class Deleting:
    """Cancel all timers and jobs, because the queue is deleted. It still has its messages and logs.

    Its state records are deleted with it.
    """


@final
class Deleted:
    """The queue's messages and logs are gone. `journal` had the logs, if the queue had any."""

    def __init__(self, journal: Journal | None) -> None:
        self.journal = journal


type Event = (
    RulesChanged
    | LogOpened
    | Started
    | Saving
    | Ended
    | ClockJumped
    | Purged
    | Damaged
    | TransientStored
    | Deleting
    | Deleted
)
