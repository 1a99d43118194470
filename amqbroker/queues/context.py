"""The work lists for the end of a turn, and the state shared by all queues of a node.

In each turn, the core processes all available input, `Node.end_turn` runs once, and the I/O layer
drains the output. An object that needs attention at the end of the turn adds itself to one of these
lists; a flag on the object prevents duplicates.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.clock import WallClock
from amqbroker.queues.dead_letters.discard import (
    PENDING_DEAD_LETTER_BYTES_MAX,
    PENDING_DEAD_LETTERS_MAX,
    REASONS,
)
from amqbroker.queues.deduplication.link_ids import LinkIdGenerator
from amqbroker.queues.paging.damage import DiskDamage
from amqbroker.queues.paging.memory import Memory
from amqbroker.queues.replication.watermark import PendingWatermarks
from amqbroker.queues.statistics.ledger import NodeLedger
from amqbroker.queues.statistics.totals import Census
from amqbroker.queues.waiting.base import Quota
from amqbroker.runtime.disposal import Disposal
from amqbroker.runtime.log import LogLine
from amqbroker.runtime.timers import Timers
from amqbroker.runtime.traffic import History, WaitHistogram
from amqbroker.store.segments.outbox import SegmentOutbox

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.dead_letters.discard import DiscardBatch
    from amqbroker.queues.deduplication.cache import DeduplicationCache
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.traces.recorder import TraceRecorder
    from amqbroker.queues.unacked import Holder
    from amqbroker.queues.waiting.groups import MessageGroups
    from amqbroker.queues.waiting.retries import Retries
    from amqbroker.queues.waiting.skipped import SkippedMessages

# The work budget of a turn, equivalent to a few milliseconds. Input processing and deliveries each
# get this budget.
WORK_PER_TURN: Final = 8_192
# The work of parsing or executing a method such as queue.declare. A publish or an ack counts as 1.
METHOD_WORK: Final = 8
# One connection may use a quarter of a turn's work budget. That is enough for one socket read of
# small messages that go to a single queue.
CONNECTION_SHARE_DIVISOR: Final = 4
# Once a turn has used this multiple of its budget, further input waits for the next turn.
OVERRUN_FACTOR: Final = 2
# The number of queues that get one message in one turn.
FAN_OUT_MAX: Final = 1_024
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


def _no_holders() -> list[Holder]:
    return []


def _leave_to_collector(queue: Queue) -> None:
    pass


@final
class QueueContext:
    """The work lists of the current turn, and the state that a node's queues share."""

    def __init__(
        self,
        memory: Memory | None = None,
        holders: Callable[[], list[Holder]] | None = None,
        random: Random | None = None,
        traces: TraceRecorder | None = None,
        free_queue: Callable[[Queue], None] | None = None,
    ) -> None:
        self.memory = memory if memory is not None else Memory(SegmentOutbox(bytes(8)))
        self.timers = Timers()
        self.disposal = Disposal(self.timers)
        self.forwarder: Forwarder | None = None
        # Has the reference cycles of a deleted queue broken (core/topology/cleanup.py).
        self.free_queue = free_queue if free_queue is not None else _leave_to_collector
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
        # Discarded messages that are waiting to be routed to a dead-letter exchange.
        self.discards: list[DiscardBatch] = []
        self.discarded_count: i64 = 0
        self.dead_letter_counts = [0] * len(REASONS)
        # The count and size of unrouted dead letters at which a queue suspends deliveries.
        self.unrouted_max: i64 = PENDING_DEAD_LETTERS_MAX
        self.unrouted_bytes_max: i64 = PENDING_DEAD_LETTER_BYTES_MAX
        # The deduplication caches that have new ids for the next batch.
        self.dirty_caches: list[DeduplicationCache] = []
        self.link_ids = LinkIdGenerator(random)
        self.pending_watermarks = PendingWatermarks()
        # Queues, by id, whose drops are postponed until dead-letter routing catches up.
        self.stalled_queues: dict[int, Queue] = {}
        # The dead letters that are left to a queue's next leader, by queue id.
        self.postponed_discards: dict[int, list[DiscardBatch]] = {}
        # The messages that wait for a delayed retry, by queue id.
        self.retries: dict[int, Retries] = {}
        # The message groups of each queue that has blocked messages, by queue id.
        self.blocked_groups: dict[int, MessageGroups] = {}
        # The messages that a move has examined and left in their queue, by queue id.
        self.skipped: dict[int, SkippedMessages] = {}
        # The limit on a single queue's delayed messages, and separately on its blocked messages.
        self.waiting_per_queue_max: i64 = WAITING_PER_QUEUE_MAX
        self.delayed_quota = Quota()
        self.blocked_quota = Quota()
        # Returns every object that holds messages outside the ready lists.
        self.holders: Callable[[], list[Holder]] = _no_holders if holders is None else holders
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
        # The work done in this turn: commands, entries created or settled, and queues served.
        self.work: i64 = 0
        self.work_max: i64 = WORK_PER_TURN
        self.fan_out_max: i64 = FAN_OUT_MAX
        self.wall_clock = WallClock()

    def add_work(self, amount: i64) -> None:
        """Count work against the turn's budget."""
        self.work += amount

    def connection_work_limit(self) -> i64:
        """Return the value of `work` at which the current connection must yield.

        Once the turn is over budget, each connection gets a single command, so that small requests
        are still answered promptly.
        """
        if self.work < self.work_max:
            return self.work + self.work_max // CONNECTION_SHARE_DIVISOR
        return self.work + 1 if self.work < OVERRUN_FACTOR * self.work_max else self.work

    def log(self, level: int, text: str, **fields: object) -> None:
        """Queue a line for the I/O layer to log."""
        self.log_lines.append(LogLine(level, text, fields))

    def wall_ms(self) -> i64:
        """Return the wall-clock time in Unix milliseconds."""
        return self.wall_clock.read_ms(self.now)
