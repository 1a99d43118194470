"""The state that all queues of a node share.

An object that needs attention at the end of the turn adds itself to one of the lists here; a flag
on the object prevents duplicates.
"""

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.clock import WallClock
from amqbroker.queues.consumers import Consumers
from amqbroker.queues.discard import (
    DeadLetterInbox,
)
from amqbroker.queues.holders import Holders
from amqbroker.queues.link_ids import LinkIdGenerator
from amqbroker.queues.paging.damage import DiskDamage
from amqbroker.queues.paging.memory import Memory
from amqbroker.queues.replication.horizon import Horizons
from amqbroker.queues.replication.watermark import PendingWatermarks
from amqbroker.queues.statistics.ledger import NodeLedger
from amqbroker.queues.statistics.totals import Census
from amqbroker.queues.stored_state import StateWriters
from amqbroker.queues.waiting_messages import Quota
from amqbroker.runtime.disposal import Disposal
from amqbroker.runtime.log import LogLine
from amqbroker.runtime.scheduler import (
    Scheduler,
)
from amqbroker.runtime.traffic import History, WaitHistogram
from amqbroker.store.segments.outbox import SegmentOutbox

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.due_times import DueTimes
    from amqbroker.queues.feature import Admission, Features
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.traces.recorder import TraceRecorder

# A message reaches this many queues at once, so that all of them see the same order.
FAN_OUT_MAX: Final = 1_024
# In a cluster, each queue may send a copy to its mirrors, so a step is limited in bytes too.
FAN_OUT_BYTES_MAX: Final = 4 * 1024 * 1024
# The limit on a queue's blocked messages, and separately on its delayed messages. This many entries
# use 160 MB, excluding bodies.
WAITING_PER_QUEUE_MAX: Final = 1_000_000


class Forwarder:
    """The interface for forwarding messages to queues that another node leads."""

    def forward(self, queue: Queue, message: Message, flags: i64) -> i64:
        """Forward a message to the queue's leader. The flags and the return value are the same as
        for `Queue.enqueue`.
        """
        raise NotImplementedError

    def queue_deleted(self, queue: Queue) -> None:
        """Handle the deletion of a queue."""
        raise NotImplementedError


class QueueOwner:
    """The services that the broker provides to its queues."""

    def free(self, queue: Queue) -> None:
        """Break the reference cycles of a deleted queue, once nothing uses it."""

    def is_kept(self, queue: Queue) -> bool:
        """Return whether a queue must stay although no client uses it."""
        return False

    def expire(self, queue: Queue) -> None:
        """Delete a queue that has been unused for its idle timeout."""


@final
class QueueContext:
    """The work lists and services that a node's queues share."""

    def __init__(
        self,
        features: Features,
        memory: Memory | None = None,
        holders: Holders | None = None,
        random: Random | None = None,
        traces: TraceRecorder | None = None,
        owner: QueueOwner | None = None,
    ) -> None:
        self.features = features
        # The consumers of every queue that this node does not serve. There are none.
        self.no_consumers = Consumers(False)
        self.memory = memory if memory is not None else Memory(SegmentOutbox(bytes(8)))
        self.scheduler = Scheduler()
        self.budget = self.scheduler.budget
        self.timers = self.scheduler.timers
        self.disposal = Disposal(self.scheduler.background)
        self.state_writers = StateWriters(self.scheduler.background)
        self.changed_due_times: list[DueTimes] = []
        self.horizons = Horizons()
        self.forwarder: Forwarder | None = None
        self.owner = QueueOwner() if owner is None else owner
        # The monotonic time of the last input, in seconds.
        self.now = 0.0
        # Whether this node is cut off from the cluster. Deliveries and publishes then wait, because
        # other nodes may have taken over its queues or changed the bindings.
        self.is_cut_off = False
        self.scheduled_queues: list[Queue] = []
        # A counter that increases whenever a queue delivers, used to serve queues fairly.
        self.delivery_sequence: i64 = 0
        # The last time that a queue still had a long backlog after all its consumers were busy.
        self.outpaced_at = -1.0
        self.dead_letters = DeadLetterInbox()
        # The admissions that have records for the next batch.
        self.dirty_admissions: list[Admission] = []
        self.link_ids = LinkIdGenerator(random)
        self.pending_watermarks = PendingWatermarks(self.scheduler.commands)
        # The limit on a single queue's delayed messages, and separately on its blocked messages.
        self.waiting_per_queue_max: i64 = WAITING_PER_QUEUE_MAX
        self.delayed_quota = Quota()
        self.blocked_quota = Quota()
        self.due_task_quota = Quota()
        self.holders = Holders(list) if holders is None else holders
        # In a cluster: gets the queue, the line id and index of an unfinished job, and its dropped
        # duplicate (cluster/clients/dropped_duplicates.py).
        self.on_duplicate_job: Callable[[Queue, int, int, Message], None] | None = None
        self.log_lines: list[LogLine] = []
        # The number and time of the latest statistics sample (runtime/traffic.py).
        self.sample_number: i64 = 0
        self.sampled_at = 0.0
        # The node's statistics, sampled once a minute.
        self.minute_history = History()
        # The number of the latest per-minute sample.
        self.minute: i64 = 0
        self.queueing_latency = WaitHistogram()
        self.damage = DiskDamage()
        self.ledger = NodeLedger()
        self.traces = traces
        self.census = Census()
        self.fan_out_max: i64 = FAN_OUT_MAX
        self.fan_out_bytes_max: i64 = FAN_OUT_BYTES_MAX
        self.wall_clock = WallClock()

    def fan_out_count(self, message: Message) -> i64:
        """Return the number of queues in which one step may enqueue a message."""
        if self.forwarder is None:
            return self.fan_out_max
        return min(self.fan_out_max, max(self.fan_out_bytes_max // message.cost, 1))

    def save_due_times(self) -> None:
        """Save the due times that have changed in this turn."""
        while self.changed_due_times:
            self.changed_due_times.pop().write_urgent()

    def log(self, level: int, text: str, **fields: object) -> None:
        """Queue a line for the I/O layer to log."""
        self.log_lines.append(LogLine(level, text, fields))

    def system_ms(self) -> i64:
        return self.wall_clock.system_ms(self.now)

    def wall_ms(self) -> i64:
        """Return the wall-clock time in Unix milliseconds."""
        return self.wall_clock.read_ms(self.now)
