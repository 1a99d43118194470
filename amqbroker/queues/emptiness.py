"""Decides whether a deletion would destroy a message, as `if-empty` asks."""

from amqbroker.queues.dead_letters.backlog import has_waiting_dead_letters
from amqbroker.queues.queue import Queue
from amqbroker.queues.unacked import Holder


def is_empty(queue: Queue, own_deliveries: Holder | None = None) -> bool:
    """Return whether a deletion would destroy no message.

    Unacknowledged messages count, because their consumer may still fail. Those in `own_deliveries`
    do not, because the channel that holds them has asked for the deletion.
    """
    queue.catch_up()
    if queue.waiting_count() > 0 or has_waiting_dead_letters(queue):
        return False
    unacked = int(queue.unacked_messages())
    for holder in queue.context.holders.external:
        if not holder.awaits_consumer():
            unacked -= holder.count_in_flight(queue)
    if unacked > 0 and own_deliveries is not None:
        unacked -= len([each for each in own_deliveries.held_entries() if each.line.queue is queue])
    return unacked <= 0
