"""A queue in a listing. Its properties are the values of the columns in queue_columns.py.

A listing reads all of a row's properties in one call, and this module is compiled, so a row runs no
interpreted code.
"""

from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.listings import queue_nodes
from amqbroker.management.listings.ledgers import queue_ledger
from amqbroker.management.listings.pids import connection_pid_of, consumer_pid
from amqbroker.management.listings.statistics import (
    COUNTER_INDEXES,
    DELIVERY_INDEXES,
    READY_COUNT_INDEX,
    length_rate,
    message_stats,
    rate,
    sampled_intervals,
    samples,
)
from amqbroker.management.values import table_to_json
from amqbroker.queues import states
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import queue_type
from amqbroker.queues.rules.policies import effective_definition
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED
from amqbroker.queues.statistics.figures import memory_of
from amqbroker.queues.statistics.name_index import properties_of
from amqbroker.queues.streams.public import stream_of
from amqbroker.queues.waiting.public import Schedule

# The number of samples per queue in a listing: five minutes of history.
LISTED_SAMPLE_COUNT: Final = 60


@final
class MessagesInState:
    """The messages of one queue that are in one state."""

    def __init__(self, queue: Queue, state: str) -> None:
        self._queue = queue
        self._state = state

    @property
    def count(self) -> int:
        return states.count_in(self._queue, self._state)

    @property
    def body_bytes(self) -> int:
        return states.bytes_in(self._queue, self._state)

    @property
    def oldest_s(self) -> float:
        return states.oldest_age_s(self._queue, self._state) if self.count > 0 else 0.0


@final
class QueueItem:
    """A queue with its virtual host. A name is "" if there is no such policy or consumer."""

    def __init__(self, vhost: VirtualHost, queue: Queue, broker: Broker) -> None:
        self.vhost = vhost
        self.queue = queue
        self.broker = broker

    # The definition.

    @property
    def type_name(self) -> str:
        return queue_type(self.queue.arguments)

    @property
    def is_exclusive(self) -> bool:
        return self.queue.owner != 0

    @property
    def owner_pid(self) -> str:
        return connection_pid_of(self.queue.owner)

    @property
    def arguments(self) -> dict[str, object]:
        return table_to_json(self.queue.arguments) if self.queue.arguments else {}

    @property
    def policy(self) -> str:
        policy = self.queue.rules.policy
        return "" if policy is None else policy.name

    @property
    def operator_policy(self) -> str:
        policy = self.queue.rules.operator_policy
        return "" if policy is None else policy.name

    @property
    def policy_definition(self) -> dict[str, object]:
        rules = self.queue.rules
        return dict(effective_definition(rules.policy, rules.operator_policy))

    @property
    def state(self) -> str:
        """One of `running`, `paused` and `down`."""
        if not self.queue.is_served():
            return "down"
        return "paused" if self.queue.settings().is_paused else "running"

    # Messages.

    @property
    def blocked(self) -> MessagesInState:
        return MessagesInState(self.queue, BLOCKED)

    @property
    def delayed(self) -> MessagesInState:
        return MessagesInState(self.queue, DELAYED)

    @property
    def unacknowledged(self) -> MessagesInState:
        return MessagesInState(self.queue, UNACKNOWLEDGED)

    @property
    def scheduled(self) -> MessagesInState:
        return MessagesInState(self.queue, SCHEDULED)

    @property
    def unreadable_times(self) -> int:
        schedule = self.queue.find(Schedule)
        return 0 if schedule is None else int(schedule.unreadable_count)

    @property
    def dead_lettering(self) -> MessagesInState:
        return MessagesInState(self.queue, DEAD_LETTERING)

    @property
    def messages(self) -> int:
        return states.held_count(self.queue)

    @property
    def ready(self) -> int:
        return int(self.queue.ready_count())

    @property
    def ready_bytes(self) -> int:
        return int(self.queue.ready_bytes())

    @property
    def oldest_ready_s(self) -> float:
        return states.oldest_ready_s(self.queue)

    @property
    def paged_out(self) -> int:
        """The number of ready messages that are only on disk."""
        return self.queue.type.paged_out_count(self.queue)

    @property
    def in_memory(self) -> int:
        return self.ready - self.paged_out + self.unacknowledged.count

    @property
    def bytes_in_memory(self) -> int:
        """The total body size of the ready messages that are in memory."""
        return self.queue.type.body_bytes_in_memory(self.queue)

    @property
    def memory(self) -> int:
        return memory_of(self.queue)

    @property
    def deduplicated(self) -> int:
        cache = deduplication_of(self.queue)
        return 0 if cache is None else int(cache.dropped_count)

    @property
    def ledger(self) -> dict[str, object]:
        return queue_ledger(self.queue)

    # Streams. The values are None for other queues.

    @property
    def first_offset(self) -> object:
        stream = stream_of(self.queue)
        return None if stream is None else stream.first_offset()

    @property
    def last_offset(self) -> object:
        stream = stream_of(self.queue)
        return None if stream is None else stream.last_offset()

    @property
    def segments(self) -> object:
        stream = stream_of(self.queue)
        return None if stream is None else len(stream.storage.segments())

    @property
    def overtaken(self) -> object:
        stream = stream_of(self.queue)
        return None if stream is None else int(stream.cursors.overtaken_count)

    # Consumers.

    @property
    def consumers(self) -> int:
        return len(self.queue.consumers.all)

    @property
    def consumer_capacity(self) -> float:
        return self.queue.consumers.capacity()

    @property
    def exclusive_consumer_pid(self) -> str:
        return consumer_pid(self._exclusive_consumer())

    @property
    def exclusive_consumer_tag(self) -> str:
        return _tag_of(self._exclusive_consumer())

    @property
    def active_consumer_pid(self) -> str:
        return consumer_pid(self._single_active_consumer())

    @property
    def active_consumer_tag(self) -> str:
        return _tag_of(self._single_active_consumer())

    def _exclusive_consumer(self) -> Consumer | None:
        consumers = self.queue.consumers
        return consumers.all[0] if consumers.has_exclusive() else None

    def _single_active_consumer(self) -> Consumer | None:
        consumers = self.queue.consumers
        return consumers.active_consumer if consumers.is_single_active else None

    # Nodes.

    @property
    def leader(self) -> str:
        return queue_nodes.leader_of(self.broker, self.queue)

    @property
    def in_sync_nodes(self) -> list[str]:
        return queue_nodes.in_sync_nodes(self.broker, self.queue)

    @property
    def members(self) -> list[str]:
        return queue_nodes.members(self.broker, self.queue)

    @property
    def online_members(self) -> list[str]:
        return queue_nodes.online_members(self.broker, self.queue)

    @property
    def mirrors(self) -> list[str]:
        return queue_nodes.mirrors(self.broker, self.queue)

    @property
    def mirrors_in_sync(self) -> list[str]:
        return queue_nodes.mirrors_in_sync(self.broker, self.queue)

    # Statistics. Rates are per second.

    @property
    def ready_samples(self) -> list[int]:
        """The number of ready messages in each recent sample that was taken, newest first."""
        history = self.queue.traffic.history
        count = min(max(2, sampled_intervals(self.queue) + 1), LISTED_SAMPLE_COUNT)
        return samples(history, self._sample_number(), (READY_COUNT_INDEX,), count)

    @property
    def publish_rate(self) -> float:
        return self._rate((COUNTER_INDEXES["publish"],))

    @property
    def delivery_rate(self) -> float:
        return self._rate(DELIVERY_INDEXES)

    @property
    def ack_rate(self) -> float:
        return self._rate((COUNTER_INDEXES["ack"],))

    @property
    def message_stats(self) -> dict[str, object]:
        return message_stats(self.queue.traffic, self._sample_number())

    @property
    def messages_details(self) -> dict[str, object]:
        return self._length_rate("messages")

    @property
    def ready_details(self) -> dict[str, object]:
        return self._length_rate("messages_ready")

    @property
    def unacknowledged_details(self) -> dict[str, object]:
        return self._length_rate("messages_unacknowledged")

    def _sample_number(self) -> int:
        return int(self.queue.context.sample_number)

    def _rate(self, indexes: tuple[int, ...]) -> float:
        return rate(self.queue.traffic.history, self._sample_number(), indexes)

    def _length_rate(self, name: str) -> dict[str, object]:
        return length_rate(self.queue.traffic.history, self._sample_number(), name)


def likeness_of(item: QueueItem) -> object:
    """Return a key that is equal for idle queues that differ only in their individual columns.

    Return None for a queue that has messages or traffic, or uses a feature with columns of its own.
    """
    queue = item.queue
    consumers, placement = queue.consumers, queue.placement
    if (
        states.held_count(queue) > 0
        or queue.traffic.history.has_changed_since(queue.context.sample_number)
        or queue.type.has_offsets
        or deduplication_of(queue) is not None
        or consumers.has_exclusive()
        or queue.settings().is_single_active()
    ):
        return None
    return (
        properties_of(queue),
        item.operator_policy,
        len(queue.lines()),
        len(consumers.all),
        consumers.capacity(),
        None if placement is None else placement.leader,
        None if placement is None else tuple(placement.replicas),
        None if placement is None else tuple(queue_nodes.in_sync_ids(item.broker, queue)),
    )


def _tag_of(consumer: Consumer | None) -> str:
    return "" if consumer is None else consumer.tag
