"""The figures of a queue that can be added up over many queues, such as its number of messages.

They are computed together, as a list in the order of FIGURES. A figure that is also a column of
`list_queues` has that column's name. totals.py keeps their totals.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.runtime.traffic import TRAFFIC_COUNTERS

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The memory of an empty line, measured like the sizes in core/resources/memory_usage.py.
QUEUE_BYTES: Final = 1_600
# The additional memory that a durable queue uses for journal bookkeeping and its definition.
DURABLE_BYTES: Final = 1_300
# The figure of a consumer capacity of 1. Integers keep a total exact, however often it changes.
FULL_CAPACITY: Final = 1_000_000_000

FIGURES: Final = [
    "queues",
    "messages",
    "messages_ready",
    "messages_unacknowledged",
    "messages_blocked",
    "messages_delayed",
    "messages_dead_lettering",
    "messages_scheduled",
    "messages_without_consumer",
    "messages_ram",
    "messages_paged_out",
    "message_bytes",
    "message_bytes_unacknowledged",
    "message_bytes_blocked",
    "message_bytes_delayed",
    "message_bytes_dead_lettering",
    "message_bytes_scheduled",
    "memory",
    "consumers",
    "consumer_capacity",
    "copies_behind",
    "segments",
    "messages_overtaken",
    *TRAFFIC_COUNTERS,
]
QUEUES_INDEX: Final = FIGURES.index("queues")
MESSAGES_INDEX: Final = FIGURES.index("messages")
READY_INDEX: Final = FIGURES.index("messages_ready")


def line_bytes(queue: Queue) -> i64:
    """Return the memory that each line of the queue uses while it is empty."""
    return QUEUE_BYTES + DURABLE_BYTES if queue.durable else QUEUE_BYTES


def memory_of(queue: Queue) -> int:
    """Return the memory used by a queue and its ready messages, in bytes."""
    return int(line_bytes(queue)) * len(queue.lines()) + queue.type.message_memory(queue)


def figures_of(queue: Queue) -> list[int]:
    """Return the queue's current figures."""
    ready, unacked = int(queue.ready_count()), int(queue.unacked_messages())
    delayed, dead_lettering = int(queue.retrying_count()), count_in(queue, DEAD_LETTERING)
    scheduled = int(queue.scheduled_count())
    paged_out = queue.type.paged_out_count(queue)
    consumers, placement, stream = queue.consumers, queue.placement, queue.stream
    figures = [
        1,
        ready + unacked + delayed + dead_lettering + scheduled,
        ready,
        unacked,
        count_in(queue, BLOCKED),
        delayed,
        dead_lettering,
        scheduled,
        0 if consumers.all or stream is not None else ready,
        ready - paged_out + unacked,
        paged_out,
        int(queue.ready_bytes()),
        bytes_in(queue, UNACKNOWLEDGED),
        bytes_in(queue, BLOCKED),
        bytes_in(queue, DELAYED),
        bytes_in(queue, DEAD_LETTERING),
        bytes_in(queue, SCHEDULED),
        memory_of(queue),
        len(consumers.all),
        int(consumers.capacity() * FULL_CAPACITY),
        0 if placement is None else len(placement.replicas) - len(placement.in_sync),
        *((0, 0) if stream is None else stream.figures()),
    ]
    figures.extend(queue.traffic.counters())
    return figures


def remote_figures_of(queue: Queue) -> list[int]:
    """Return the figures of a queue that another node leads. Only a stream has ready messages."""
    figures = [0] * len(FIGURES)
    figures[QUEUES_INDEX] = 1
    figures[READY_INDEX] = int(queue.ready_count())
    return figures
