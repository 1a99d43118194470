"""Loads a queue's state when this node begins to serve it, and saves that state at the end.

    state                                       clean stop, handover    crash, failover
    retry delays and schedules                  kept                    kept
    used tokens, ledger, stream bookmarks       kept                    as last saved
    waiting dead letters, with at-least-once    kept                    as last saved, up to a limit
    other waiting dead letters                  kept                    ready again
    leases                                      kept                    ready again
    `redelivered` flags                         exact                   set up to the horizon

Leases and flags are not handled here. They go into the final records (`Node.stop`) or to the next
leader (cluster/leadership/handover_state.py). New state belongs in queues/stored_state.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amqbroker.queues.dead_letters.checkpoint import restore_checkpoint
from amqbroker.queues.dead_letters.resumption import resume_dead_letters
from amqbroker.queues.due_times import restore_due_times
from amqbroker.queues.queue import Queue
from amqbroker.queues.rates.stored_tokens import restore_tokens
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics.stored import restore_statistics, save_statistics
from amqbroker.queues.waiting.schedule import restore_schedule

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker


def begin_serving(queue: Queue, withheld_count: int, *, is_planned: bool, is_paced: bool) -> None:
    """Load the state of a queue whose messages are ready, except for some that the caller holds.

    `is_planned` means that `end_serving` has saved it. With `is_paced`, loading may take turns.
    """
    # The ledger must be open before any message can leave.
    restore_statistics(queue, held_count(queue) + withheld_count, is_planned=is_planned)
    # Dead letters precede delays, because the record of an earlier delay may still list them.
    restore_checkpoint(queue)
    resume_dead_letters(queue)
    restore_tokens(queue)
    # Stored times precede the schedule, which reads the headers of the remaining messages.
    restore_due_times(queue, is_paced=is_paced)
    restore_schedule(queue)


def end_serving(broker: Broker, queue: Queue) -> None:
    """Save a queue's state before a handover or a clean stop. On a mirror, this saves nothing."""
    broker.dead_letters.save_waiting(queue)
    queue.context.state_writers.flush(queue)
    # The final ledger comes after the writers, so that no periodic one replaces it.
    save_statistics(queue)
    if queue.stream is not None:
        queue.stream.flush()
