"""Keeps the shares equal when several of a node's queues wait for one channel's prefetch limit.

The node serves the least recently served queue first, and that queue takes all free slots. Acks
that arrive in batches of 2, 1, 1, 2, 1, 1 would then give one of three queues half of the slots.
The channel therefore counts each waiting queue's deliveries, and the one with the fewest goes
first.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.queues.queue import Queue

# A queue that misses turns during disk reads makes up for this many. More would end a long search
# on disk with a burst.
MISSED_MAX: Final = 2


@final
class FairShares:
    """How many deliveries each waiting queue is ahead of the one that has had the fewest."""

    __slots__ = ("_leads",)

    def __init__(self) -> None:
        self._leads: dict[int, int] = {}

    def count_delivery(self, queue: Queue) -> None:
        if queue.id in self._leads:
            self._leads[queue.id] += 1

    def arrange(self, queues: list[Queue], lead_max: int) -> None:
        """Let the waiting queues exchange their places in the node's serving order."""
        queues.sort(key=self._rank_of)
        least = self._leads.get(queues[0].id, 0)
        places = sorted([int(queue.last_served_sequence) for queue in queues])
        leads: dict[int, int] = {}
        for position, queue in enumerate(queues):
            queue.last_served_sequence = places[position]
            leads[queue.id] = min(self._leads.get(queue.id, 0) - least, lead_max)
        self._leads = leads

    def _rank_of(self, queue: Queue) -> tuple[int, int]:
        return self._leads.get(queue.id, 0), int(queue.last_served_sequence)
