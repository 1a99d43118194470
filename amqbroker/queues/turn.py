"""The lists of things that must be looked at when a turn ends, and the state that queues share.

A turn is: all inputs that are there, then `Node.end_turn` once, then the edges drain the outputs.
Whoever changes something that must be looked at puts itself on one of these lists, at most once (a
flag on the object says so).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.log import LogLine
from amqbroker.queues.discard import HELD_BYTES_MAX, HELD_MAX, REASONS
from amqbroker.queues.memory import Memory
from amqbroker.queues.waiting import Quota
from amqbroker.store.segment_outbox import SegmentOutbox
from amqbroker.timers import Timers
from amqbroker.traffic import History, Waits

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.deduplication import SeenIds
    from amqbroker.queues.discard import Discard
    from amqbroker.queues.groups import Groups
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.retries import Retries
    from amqbroker.queues.skipped import Skipped
    from amqbroker.queues.unacked import Holder
    from amqbroker.queues.watermark import Watermark

# What a turn does for those who send, and for those who receive: some milliseconds of each.
WORK_A_TURN: Final = 8_192
# What one connection may have of that. A read of small messages that go to one queue is less.
SHARE_DIVISOR: Final = 4
# After so many times as much a connection that sends waits for another turn.
LONG_TURNS: Final = 2
# Messages that one queue keeps from its consumers take 160 MB then, besides their bodies.
HELD_BACK_MAX: Final = 1_000_000


class Forwarder:
    """Takes messages for queues that another node of a cluster leads."""

    def forward(self, queue: Queue, message: Message) -> i64:
        """Enqueue a message of another node's queue there; the answer is that of
        `Queue.enqueue`."""
        raise NotImplementedError

    def queue_gone(self, queue: Queue) -> None:
        """Hear that a queue is deleted."""
        raise NotImplementedError


def _no_holders() -> list[Holder]:
    return []


@final
class Turn:
    """The work lists of the turn that is under way."""

    def __init__(
        self, memory: Memory | None = None, holders: Callable[[], list[Holder]] | None = None
    ) -> None:
        self.memory = memory if memory is not None else Memory(SegmentOutbox(bytes(8)))
        self.timers = Timers()
        self.forwarder: Forwarder | None = None
        # The monotonic time of the last input, in seconds.
        self.now = 0.0
        # Nobody gets a message for now: other nodes may have gone on without this one.
        self.is_cut_off = False
        # Queues with something to deliver or someone to deliver to.
        self.queues: list[Queue] = []
        # Grows with every queue that delivers.
        self.served: i64 = 0
        # When publishers last outran consumers that work: all got what they may have, and much is
        # left.
        self.outrun_at = -1.0
        # What left its queues without an ack, and has a dead-letter exchange to go to.
        self.discards: list[Discard] = []
        # How many entries that are.
        self.discarded: i64 = 0
        # How many there ever were, by their reasons.
        self.deaths = [0] * len(REASONS)
        # How much of it one queue may have before its consumers get no more.
        self.dying_max: i64 = HELD_MAX
        self.dying_bytes_max: i64 = HELD_BYTES_MAX
        # What comes to queues now may have come before: it is a dead letter of a mirrored queue.
        self.may_repeat = False
        # What comes to queues now is dropped where they are full, though no client hears of it.
        self.may_be_refused = False
        # Queues were asked whether they have room for what comes to them now.
        self.room_is_known = False
        # Ids of messages that are to be in the next batch (deduplication.py).
        self.remembering: list[SeenIds] = []
        # The watermarks of queues with uncommitted messages.
        self.uncommitted: list[Watermark] = []
        # Queues, by id, that will discard more when dead letters go on.
        self.stalled: dict[int, Queue] = {}
        # By the queue's id: the delayed messages, the blocked ones, and those that a move skipped.
        self.retries: dict[int, Retries] = {}
        self.parking: dict[int, Groups] = {}
        self.skipped: dict[int, Skipped] = {}
        # The limits on delayed and on blocked messages: for each queue, and for the node.
        self.held_back_max: i64 = HELD_BACK_MAX
        self.delayed_quota = Quota()
        self.blocked_quota = Quota()
        # Lists all objects that have messages which are not ready.
        self.holders: Callable[[], list[Holder]] = _no_holders if holders is None else holders
        self.log_lines: list[LogLine] = []
        # The number and the time of the last moment at which figures were kept, and how long
        # messages waited (traffic.py).
        self.moment: i64 = 0
        self.sampled_at = 0.0
        # The figures of the node once a minute, and the number of the last minute.
        self.minutes = History()
        self.minute: i64 = 0
        self.waits = Waits()
        # Messages that could not be read from disk.
        self.messages_lost = 0
        # What was done since the turn began: commands, entries made and settled, queues looked at;
        # and how much of it is enough, for what comes in, and for what goes out.
        self.work: i64 = 0
        self.work_max: i64 = WORK_A_TURN
        # Tells the time of day, in seconds since 1970; without one it is the monotonic time.
        self.clock: Callable[[], float] | None = None
        # How far it is behind the time of day that counts: the nodes of a cluster agree on one.
        self.clock_behind = 0.0

    def share(self) -> i64:
        """The amount of `work` up to which one connection may go on now. In a turn that is long
        already each gets one command, so that small questions are answered at once."""
        if self.work < self.work_max:
            return self.work + self.work_max // SHARE_DIVISOR
        return self.work + 1 if self.work < LONG_TURNS * self.work_max else self.work

    def log(self, level: int, text: str, **fields: object) -> None:
        """One line for the log."""
        self.log_lines.append(LogLine(level, text, fields))

    def wall_ms(self) -> i64:
        """The time of day, in milliseconds since 1970.

        It is read whenever it is asked for: it goes on while the machine sleeps, and can be set.
        """
        clock = self.clock
        return i64(((self.now if clock is None else clock()) + self.clock_behind) * 1000)
