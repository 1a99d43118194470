"""Loads a queue's state when this node begins to serve it, and saves that state at the end.

    state                                       clean stop, handover    crash, failover
    retry delays and schedules                  kept                    kept
    used tokens, ledger, stream bookmarks       kept                    as last saved
    waiting dead letters, with at-least-once    kept                    as last saved, up to a limit
    other waiting dead letters                  kept                    ready again
    leases                                      kept                    ready again
    `redelivered` flags                         exact                   set up to the horizon

Leases and flags are not handled here. They go into the final records (`Node.stop`) or to the next
leader (cluster/leadership/handover_state.py). A feature loads and saves its own state, in
response to `Started` and `Saving` (queues/events.py).
"""

from typing import TYPE_CHECKING

from amqbroker.queues import events
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics.stored import restore_statistics, save_statistics

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker


def load_serving(queue: Queue, withheld_count: int, *, is_planned: bool, is_paced: bool) -> None:
    """Load the state of a queue whose messages are ready, except for some that the caller holds.

    `is_planned` means that `save_serving` has saved it. With `is_paced`, loading may take turns.
    """
    # The ledger must be open before any message can leave.
    restore_statistics(queue, held_count(queue) + withheld_count, is_planned=is_planned)
    queue.notify(events.Started(is_planned=is_planned, is_paced=is_paced))


def save_serving(broker: Broker, queue: Queue) -> None:
    """Save a queue's state before a handover or a clean stop. On a mirror, this saves nothing."""
    broker.dead_letters.save_waiting(queue)
    queue.context.state_writers.flush(queue)
    # The final ledger comes after the writers, so that no periodic one replaces it.
    save_statistics(queue)
    if queue.is_served():
        queue.notify(events.Saving())
