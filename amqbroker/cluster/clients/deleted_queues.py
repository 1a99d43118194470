"""What a node remembers of deleted queues, to answer the publishes that were still in flight."""

from collections import deque
from typing import Final, final

from mypy_extensions import i64

from amqbroker.core.topology.delay_queues import is_shared
from amqbroker.queues.queue import Queue

# Far more than can be deleted while one publish is in flight. Publishes that are sent again after a
# lost connection do not depend on this record.
CLOSED_IDS_MAX: Final = 10_000


@final
class DeletedQueues:
    """Classifies the ids of queues that this node does not have."""

    def __init__(self) -> None:
        self._highest_id: i64 = 0
        self._closed_ids: deque[int] = deque()
        self._closed_id_set: set[int] = set()

    def add(self, queue: Queue) -> None:
        """Record a queue's deletion."""
        if is_shared(queue.name):
            self._highest_id = max(self._highest_id, queue.id)
        if queue.is_closed:
            self._closed_ids.append(int(queue.id))
            self._closed_id_set.add(int(queue.id))
            if len(self._closed_ids) > CLOSED_IDS_MAX:
                self._closed_id_set.discard(self._closed_ids.popleft())

    def was_closed(self, queue_id: i64) -> bool:
        """Return whether this node led the queue, and had it deleted as empty."""
        return queue_id in self._closed_id_set

    def may_be_new(self, queue_id: i64) -> bool:
        """Return whether an unknown queue may be one whose declaration the sender has applied
        before this node. Ids increase, and declarations are applied in order.
        """
        return queue_id > self._highest_id
