"""Keeps the copies of queues from filling a mirror's disk.

An upgrade, a policy or a further node can add replicas to queues with long backlogs. A disk alarm
would block the publishers of the whole cluster, whereas such a queue is no worse off without its
new replica than it was before. The leader therefore states the queue's size in FOLLOW, and the node
does not answer until the copy fits: with it, the node's journal and segments may take as much space
as they leave free above `disk.free_limit`. That depends only on the disk's contents, so neither a
restart nor a change of leaders grants more. The leader keeps asking, so a copy begins once there is
room.

Short queues need not wait behind long ones: the replicas that this node lacks share a tenth of the
free space equally, and a copy also fits if it is within its share.

A replica that moves, or replaces a lost one, may take nearly all the free space, because publishes
may depend on it. It too waits rather than raise the alarm.
"""

from itertools import islice
from typing import Final, final

from amqbroker.cluster.replication.policies import configured_replicas
from amqbroker.core.broker import Broker
from amqbroker.core.resources.alarms import format_megabytes
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import attach, missing_until_of
from amqbroker.releases import REPLACEMENTS_RELEASE
from amqbroker.runtime import log
from amqbroker.runtime.throttles import LogThrottle

LOG_INTERVAL_S: Final = 60.0
SHORT_QUEUES_DIVISOR: Final = 10
# Even a replacement leaves this part of the free space, for new messages.
RESERVE_DIVISOR: Final = 10
# The number of messages from which the size of a line's part in the journal is estimated.
SAMPLE_COUNT: Final = 1024


def added_bytes(broker: Broker, queue: Queue, placement: Placement, node: str) -> int:
    """Estimate the size of a node's replica, or return 0 if it must not wait. Called on the
    leader.
    """
    cluster = broker.cluster
    if cluster is None or node in placement.current():
        return 0
    may_wait = cluster.release_of(node) >= REPLACEMENTS_RELEASE or _is_growing(broker, queue)
    return _local_bytes(queue) if may_wait else 0


def _is_growing(broker: Broker, queue: Queue) -> bool:
    """Return whether a queue is assigned more replicas than it has ever had, other than to move
    one (cluster/leadership/rebalance.py).
    """
    spec, placement = configured_replicas(broker, queue), queue.placement
    if placement is None or placement.peak_in_sync >= len(placement.replicas):
        return False
    return spec is None or not 0 < spec.count <= placement.peak_in_sync


def _local_bytes(queue: Queue) -> int:
    size = 0
    for line in queue.lines():
        # Unlike the ready messages, these exist before a new leader serves, and in every state.
        entries = attach(line, queue.replicator).entries
        costs = [int(each.message.cost) for each in islice(entries.values(), SAMPLE_COUNT)]
        size += sum(costs) * len(entries) // max(len(costs), 1)
        if line.log is not None:
            size += sum([int(segment.size) for segment in line.log.backlog.segments])
    return size


@final
class DiskBudget:
    """Decides whether this node has room for added replicas."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        # The sizes of the running copies, by queue id.
        self._running: dict[int, int] = {}
        # The size of the copies that the last measurement of free space may not include.
        self._reserved_bytes = 0
        self._stored_bytes = 0
        # The replicas that this node lacked at that time, and the requests since.
        self._lacking_ids: set[int] = set()
        self._measurement_count = -1
        # The ids of the queues whose replicas wait for space.
        self.waiting_queues: dict[int, None] = {}
        self._throttle = LogThrottle(LOG_INTERVAL_S)

    def admit(self, queue: Queue, size: int) -> bool:
        """Return whether a catch-up may begin, and reserve space for a replica of `size` bytes."""
        self.waiting_queues.pop(queue.id, None)
        if size == 0 or queue.id in self._running or _has_been_copied(queue):
            return True
        self._refresh()
        alarms, size = self._broker.alarms, max(size - _local_bytes(queue), 0)
        free = int(alarms.disk_free_bytes - alarms.disk_free_limit) - self._reserved_bytes
        missing = size + free // RESERVE_DIVISOR - free if size > 0 else 0
        if _is_growing(self._broker, queue):
            missing = self._stored_bytes + self._reserved_bytes + 2 * size - free
        self._lacking_ids.add(queue.id)
        is_short = size * len(self._lacking_ids) * SHORT_QUEUES_DIVISOR <= free
        is_measured = alarms.disk_free_bytes > 0 or alarms.is_disk_low_or_full()
        if is_measured and missing > 0 and not is_short:
            self.waiting_queues[queue.id] = None
            self._warn(queue, missing)
            return False
        self._running[queue.id] = size
        self._reserved_bytes += size
        return True

    def release(self, queue_id: int) -> None:
        """End the wait or the reservation of a replica that is complete or removed."""
        self.waiting_queues.pop(queue_id, None)
        if queue_id in self._running:
            # Its space stays reserved until the next measurement.
            self._refresh()
            del self._running[queue_id]

    def _refresh(self) -> None:
        """Sum up the stored and reserved bytes, once per measurement of free space."""
        count, journal = self._broker.alarms.disk_measurement_count, self._broker.journal
        if count != self._measurement_count:
            self._measurement_count = count
            self._reserved_bytes = sum(self._running.values())
            self._lacking_ids = {
                key for key, e in self._broker.queues_by_id.items() if self._lacks(e)
            }
            self._stored_bytes = sum([int(each.size) for each in journal.files_by_number.values()])
            self._stored_bytes += sum([int(each.size) for each in journal.segments.in_use.values()])

    def _lacks(self, queue: Queue) -> bool:
        placement, cluster = queue.placement, self._broker.cluster
        if placement is None or cluster is None:
            return False
        return cluster.node_id in placement.replicas and cluster.node_id not in placement.current()

    def _warn(self, queue: Queue, missing: int) -> None:
        if queue.vhost is not None and self._throttle.admit(self._broker.now):
            self._broker.log(
                log.WARNING,
                f"the new replica of queue '{queue.name}' in vhost '{queue.vhost.name}' waits for "
                f"{format_megabytes(missing)} more of free disk space on this node. Free some "
                "space, or consume the queue's backlog",
            )


def _has_been_copied(queue: Queue) -> bool:
    """Return whether the local replica has messages, other than from an interrupted copy."""
    lines = queue.lines()
    return not any(missing_until_of(line) for line in lines) and any(
        attach(line, None).indexes() for line in lines
    )
