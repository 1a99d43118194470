"""Acknowledges publishes queue by queue, so that a slow disk delays only the queues that it holds.

Acknowledgements are normally cumulative journal positions. They cost almost nothing, but a publish
that waits for a slow mirror delays all later ones. While some node lags
(membership/laggards.py, slow_disks.py), each leader therefore also tracks every queue by itself:

    queue   replicas   publishes by position   stored by all replicas up to   acknowledged
    orders  a, b, c    40: no. 7, 43: no. 9    39, because c is slow          none
    mail    a, b       41: no. 8, 44: no. 10   43                             up to no. 8

The leader sends the result in PUBLISHES_STORED, and the publisher's node confirms these publishes
individually (outgoing.py). The cumulative acknowledgements continue, and cover whatever is not
acknowledged here.
"""

from typing import final

from mypy_extensions import i64

from amqbroker.cluster.replication.leader import QueueLeader, QueueLeaders
from amqbroker.queues.queue import Queue
from amqbroker.store.journal.journal import Journal


@final
class AdmittedPublishes:
    """One node's unacknowledged publishes to one queue, within one term of its leader."""

    __slots__ = ("led", "queue", "runs")

    def __init__(self, queue: Queue, led: QueueLeader | None) -> None:
        self.queue = queue
        # None if the queue is not replicated.
        self.led = led
        # (journal position, last publish number that waits for it), oldest first.
        self.runs: list[tuple[int, int]] = []

    def take_stored(self, limit: i64) -> int:
        """Remove the publishes that all required replicas have stored at positions up to `limit`.
        Return the last of their numbers, or 0.
        """
        led = self.led
        if led is not None:
            if led.has_too_few_replicas():
                return 0
            limit = led.stored_up_to(limit)
        number = 0
        while self.runs and self.runs[0][0] <= limit:
            number = max(number, self.runs.pop(0)[1])
        return number


@final
class QueueAcks:
    """The publishes that this node has admitted as a leader, and not yet acknowledged."""

    def __init__(self, journal: Journal, leaders: QueueLeaders) -> None:
        self._journal = journal
        self._leaders = leaders
        # Keyed by the publishing node and the queue id.
        self._admitted: dict[tuple[str, int], AdmittedPublishes] = {}

    def record(self, node: str, queue: Queue, number: i64) -> None:
        """Record that a queue has admitted the publishes of `node` up to `number`."""
        key = (node, int(queue.id))
        admitted = self._admitted.get(key)
        if admitted is None or not self._is_current(admitted):
            admitted = AdmittedPublishes(queue, self._leaders.queues.get(queue.id))
            self._admitted[key] = admitted
        # The publish may have been sent to the mirrors at a position that wrote nothing locally.
        position = max(self._journal.barrier_position(), self._journal.position - 1)
        if admitted.runs and admitted.runs[-1][0] == position:
            number = max(number, admitted.runs.pop()[1])
        admitted.runs.append((int(position), int(number)))

    def take_stored(self, limit: i64) -> dict[str, dict[int, int]]:
        """Return the last newly stored publish number, by publishing node and queue id.

        `limit` is the journal position up to which this node itself allows confirms.
        """
        stored: dict[str, dict[int, int]] = {}
        for key, admitted in list(self._admitted.items()):
            is_current = self._is_current(admitted)
            number = admitted.take_stored(limit) if is_current else 0
            if number != 0:
                stored.setdefault(key[0], {})[key[1]] = number
            if not is_current or not admitted.runs:
                del self._admitted[key]
        return stored

    def connection_lost(self, node: str) -> None:
        """Forget a peer's publishes, because it reuses their numbers after a restart."""
        self._admitted = {key: each for key, each in self._admitted.items() if key[0] != node}

    def _is_current(self, admitted: AdmittedPublishes) -> bool:
        """Return whether this node still leads the queue as it did at the admission."""
        queue = admitted.queue
        if admitted.led is None:
            return queue.is_sole_replica() and not queue.deleted
        return self._leaders.queues.get(queue.id) is admitted.led
