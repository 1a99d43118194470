"""The damage that a node has found on its disk, and what became of it.

A reader that finds a damaged segment reports it here. If another node has every confirmed message
of the queue, the reader waits and the cluster repairs the replica (cluster/replication/repair.py).
Otherwise the unreadable messages are lost, and the reader skips them.
"""

from typing import TYPE_CHECKING, Final, final

from amqbroker.queues.statistics.drops import Losses
from amqbroker.runtime import log

if TYPE_CHECKING:
    from amqbroker.message import Entry
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue
    from amqbroker.store.segments.segment import Segment

REPAIR_ADVICE: Final = (
    ". Its messages will be copied from another replica. If none is running, the queue does not "
    "deliver past the damage until one returns, or `amqbroker ctl let_lead` gives the messages up"
)


@final
class DiskDamage:
    """One node's record of disk damage since its start."""

    def __init__(self) -> None:
        # The id of this node in its cluster, or "" on a single broker.
        self.node_id = ""
        # The number of files found damaged, missing or out of date. A failed write counts as one.
        self.found_count = 0
        # The number of files and replicas that have been repaired.
        self.repair_count = 0
        # The number of messages that were unreadable and that no other replica could supply.
        self.lost_message_count = 0
        self.losses = Losses()
        # Whether startup found the journal damaged, and some of its queues had no other replica.
        # An unknown number of messages may then be lost.
        self.has_lost_records = False
        # After such damage, until the definitions are complete: the queues that have been reported.
        self.reported_queue_ids: set[int] | None = None
        # The segments with messages that the damaged journal no longer describes.
        self.overlong_segments: set[str] = set()
        # The queues whose local replica lacks data, by id. The cluster removes those it repairs.
        self.damaged_replicas: dict[int, Queue] = {}
        # The recovered entries that wait for their queue's definition, by log id
        # (core/recovery/orphans.py).
        self.orphans: dict[int, list[Entry]] = {}
        # The queues with newly reported damage that the cluster has yet to act on.
        self.new_reports: list[Queue] = []
        # The journal files, snapshot or mark that `Journal.replace_files` has yet to replace.
        self.damaged_journal_files: dict[str, bool] = {}
        # Whether the I/O layer must write the node id's file again. It then clears this attribute.
        self.is_id_file_damaged = False
        # Why the data directory must be copied before the node may continue to join its cluster,
        # or "". The I/O layer makes the copy, and then clears this attribute.
        self.set_aside_reason = ""
        # The copies that exist in the data directory, also those of earlier runs.
        self.set_aside_paths: list[str] = []

    def add_counts(self, other: DiskDamage) -> None:
        """Add the totals of another record, without its pending repairs."""
        self.found_count += other.found_count
        self.repair_count += other.repair_count
        self.lost_message_count += other.lost_message_count
        self.losses.by_queue.update(other.losses.by_queue)
        self.has_lost_records = self.has_lost_records or other.has_lost_records

    def count_loss(self, queue: Queue, count: int) -> None:
        """Count messages of a queue that are unreadable, and that no other replica can supply."""
        self.lost_message_count += count
        self.losses.add(queue, count)

    def count_segment(self, segment: Segment) -> bool:
        """Mark a segment as damaged, and return whether it was not marked before."""
        if segment.is_damaged:
            return False
        segment.is_damaged = True
        self.found_count += 1
        return True


def has_other_source(queue: Queue) -> bool:
    """Return whether another node has all confirmed messages of the queue, even if it is down."""
    placement, own_id = queue.placement, queue.context.damage.node_id
    # A single broker that runs on the data of a cluster node still has that node's placements.
    if placement is None or not own_id:
        return False
    return any(node != own_id for node in placement.sources())


def report_damaged_segment(queue: Queue, segment: Segment, offset: int, problem: str) -> None:
    """Log and count a damaged segment, once, and request the repair of a replicated queue."""
    context = queue.context
    is_repairable = has_other_source(queue)
    if is_repairable:
        context.damage.new_reports.append(queue)
    if not context.damage.count_segment(segment):
        return
    remedy = REPAIR_ADVICE if is_repairable else ""
    text = f"queue '{queue.name}': {segment.name}, offset {offset}: {problem}{remedy}"
    context.log(log.ERROR, text, queue=queue.name, event="damage_found")


def report_damaged_file(context: QueueContext, name: str, problem: str) -> None:
    """Log and count a damaged file whose contents are also in memory."""
    context.damage.found_count += 1
    context.log(
        log.ERROR,
        f"{name}, {problem}. The broker repairs it from memory. Check the disk",
        event="damage_found",
    )


def report_repaired_file(context: QueueContext, name: str) -> None:
    """Log and count a file that has been written again or is no longer needed."""
    context.damage.repair_count += 1
    context.log(log.WARNING, f"the damaged file {name} has been replaced", event="repaired")


def report_repaired_journal(context: QueueContext) -> None:
    """Log and count the files that a finished `Journal.replace_files` has repaired."""
    for name in context.damage.damaged_journal_files:
        report_repaired_file(context, name)
    context.damage.damaged_journal_files = {}
