"""Lets a new leader keep the place and the messages of consumers whose node is silent.

A new leader learns of consumers from their nodes' claims, which a silent node cannot send. The
leader therefore stores a state record for each consumer. Deliveries are not replicated, so its
successor has to estimate which messages they hold (cluster/clients/reservations.py).
"""

import json
from typing import TYPE_CHECKING, Final

from amqbroker.message import TERM_BITS
from amqbroker.queues.consumers import FIRST_LINK_CLIENT_ID, ConsumerRecord
from amqbroker.queues.dead_letters.checkpoint import DeadLetterCheckpoint, stored_record
from amqbroker.queues.due_times import PAGE_INDEXES, waiting_indexes
from amqbroker.queues.replication.consumer_order import key_of, was_active
from amqbroker.queues.replication.marks import Marks
from amqbroker.queues.replication.replica import attach
from amqbroker.queues.stored_state import load_state, save_state, state_names
from amqbroker.queues.streams.subscription import name_of
from amqbroker.store.ranges import difference

if TYPE_CHECKING:
    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.queue import Queue

PREFIX: Final = "consumer."
# A stream records only the active consumer of each name.
STREAM_PREFIX: Final = "reader."
# A cancelled consumer keeps its messages, but not its place (sessions/consume/cancelled.py).
CANCELLED_PREFIX: Final = "cancelled."
# The most messages of a line that a new leader reserves for the consumers of a silent node.
ESTIMATE_MAX: Final = 32_768
# The margin for the acks of a consumer in flight, and the most delayed messages that are skipped.
ACKS_MAX: Final = 64
DELAYED_MAX: Final = 4096


def save_record(consumer: Consumer, *, has_left: bool = False) -> None:
    """Store or delete the record of a consumer that has joined, returned or left."""
    queue, progress = consumer.queue, consumer.progress
    if queue.replicator is None or queue.deleted:
        return
    record, data = None if has_left else consumer.record(), b""
    # A link moves to the next leader, instead of returning.
    if record is not None and record.client_id < FIRST_LINK_CLIENT_ID:
        if queue.stream is None:
            data = json.dumps(record[:-2]).encode()
        elif progress is not None and progress.is_active:
            data = json.dumps([*record[:-2], name_of(consumer.arguments)]).encode()
    save_state(queue, _prefix_of(queue) + key_of(consumer.cluster_wide_name()).hex(), data)


def save_cancelled_record(queue: Queue, record: ConsumerRecord) -> None:
    """Store the record of a cancelled consumer, or delete it if its capacity is 0."""
    is_needed = record.capacity > 0 and record.client_id < FIRST_LINK_CLIENT_ID
    data = json.dumps(record[:-2]).encode() if is_needed else b""
    save_state(queue, CANCELLED_PREFIX + key_of(record.name()).hex(), data)


def _prefix_of(queue: Queue) -> str:
    return PREFIX if queue.stream is None else STREAM_PREFIX


def take_records(queue: Queue) -> list[ConsumerRecord]:
    """Delete and return the records of earlier leaders."""
    records: list[ConsumerRecord] = []
    for name in state_names(queue, _prefix_of(queue)):
        record = ConsumerRecord(*json.loads(load_state(queue, name)))
        is_standby = queue.settings().is_single_active() and not was_active(queue, record.name())
        records.append(record._replace(capacity=0) if is_standby else record)
        save_state(queue, name, b"")
    for name in state_names(queue, CANCELLED_PREFIX):
        record = ConsumerRecord(*json.loads(load_state(queue, name)))
        records.append(record._replace(is_cancelled=True))
        save_state(queue, name, b"")
    return records


def estimate_deliveries(
    queue: Queue,
    term: int,
    records: list[ConsumerRecord],
    claimed: list[tuple[int, int]],
    marks: dict[int, Marks],
) -> list[tuple[int, int]]:
    """Return each line's oldest unclaimed messages that the leader before `term` may have delivered
    to these consumers.

    Return none if the queue has groups: a message that is reserved by mistake would stop its
    group, and one whose key is on disk would be overtaken.
    """
    if queue.rules.group_header or queue.stream is not None:
        return []
    count = min(sum([e.capacity + min(e.capacity, ACKS_MAX) for e in records]), ESTIMATE_MAX)
    scan_max = count + len(claimed) + DELAYED_MAX
    found: list[tuple[int, int]] = []
    for line in queue.lines() if count > 0 else []:
        known = marks.get(line.id)
        excluded = [] if known is None else known.unmarked
        indexes: list[int] = []
        for first, last in difference(attach(line, queue.replicator).indexes(), excluded):
            end = min(last + 1, term << TERM_BITS, first + scan_max - len(indexes))
            indexes.extend(range(first, end))
        unavailable = {index for line_id, index in claimed if line_id == line.id}
        for page in {index // PAGE_INDEXES: None for index in indexes}:
            unavailable.update(waiting_indexes(queue, (line.id, page)))
        dead = DeadLetterCheckpoint(stored_record(queue))
        ready = [e for e in indexes if not (e in unavailable or dead.has_died(line.id, e, e))]
        found.extend([(int(line.id), index) for index in ready[:count]])
    return found
