"""The queue type `stream`.

Source: RabbitMQ's `rabbit_stream_queue`.
"""

from typing import Final, final, override

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.message import ENTRY_OVERHEAD_BYTES
from amqbroker.queue_options import POLICY_KEYS, STREAM
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.context import QueueContext
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import value_error
from amqbroker.queues.rules.policies import STREAMS
from amqbroker.queues.streams import subscription
from amqbroker.queues.streams.stream import Stream, stream_of
from amqbroker.queues.types import (
    QUORUM_REPLICAS,
    QUORUM_TYPE,
    QueueType,
    arguments_for,
    policy_keys_for,
)

REPLICAS_ARGUMENT: Final = "x-initial-cluster-size"
SEGMENT_SIZE_ARGUMENT: Final = "x-stream-max-segment-size-bytes"
# The limit that RabbitMQ sets on this argument, which has no effect here.
SEGMENT_SIZE_ARGUMENT_MAX: Final = 3_000_000_000
FILTER_SIZE_KEY: Final = "stream-filter-size-bytes"


@final
class _StreamType(QueueType):
    @override
    def create_queue(
        self,
        context: QueueContext,
        queue_id: int,
        name: str,
        durable: bool,
        auto_delete: bool,
        owner: int,
        arguments: Table,
    ) -> Queue:
        queue = Queue(context, queue_id, name, durable, auto_delete, owner, arguments)
        queue.stream = Stream(queue)
        return queue

    @override
    def check_arguments(self, resource: str, arguments: Table) -> None:
        if arguments.get(REPLICAS_ARGUMENT) == 0:
            raise precondition_failed(
                f"invalid arg '{REPLICAS_ARGUMENT}' for {resource}: {{value_zero,0}}",
                f"{resource}: {REPLICAS_ARGUMENT} must be at least 1",
            )
        segment_size = arguments.get(SEGMENT_SIZE_ARGUMENT)
        if isinstance(segment_size, int) and segment_size > SEGMENT_SIZE_ARGUMENT_MAX:
            raise precondition_failed(f"Exceeded max value for {SEGMENT_SIZE_ARGUMENT}")
        # Other queue types ignore this argument, so queue_options.py lists only the policy key.
        key = f"x-{FILTER_SIZE_KEY}"
        if key in arguments and value_error(POLICY_KEYS[FILTER_SIZE_KEY].values, arguments[key]):
            raise precondition_failed(f"Invalid value for {key}")

    @override
    def replica_count(self, arguments: Table, definition: Table) -> int | None:
        for size in (definition.get("initial-cluster-size"), arguments.get(REPLICAS_ARGUMENT)):
            if isinstance(size, int) and size > 0:
                return size
        return QUORUM_REPLICAS

    @override
    def leader_strategy(self, arguments: Table, definition: Table) -> str:
        return QUORUM_TYPE.leader_strategy(arguments, definition)

    @override
    def paged_out_count(self, queue: Queue) -> int:
        return sum(int(segment.live()) for segment in _stream_of(queue).storage.segments())

    @override
    def message_memory(self, queue: Queue) -> int:
        storage = _stream_of(queue).storage
        costs = [int(each.message.cost) for each in storage.entries().values()]
        return sum(costs) + len(costs) * ENTRY_OVERHEAD_BYTES + int(storage.recent.bytes)

    @override
    def body_bytes_in_memory(self, queue: Queue) -> int:
        entries = _stream_of(queue).storage.entries().values()
        return sum([len(entry.message.body) for entry in entries])

    @override
    def is_active(self, consumer: Consumer) -> bool:
        return _stream_of(consumer.queue).cursors.is_active(consumer)


def _stream_of(queue: Queue) -> Stream:
    stream = stream_of(queue)
    assert stream is not None, queue.name
    return stream


STREAM_TYPE: Final[QueueType] = _StreamType(
    STREAM,
    policy_target=STREAMS,
    arguments=arguments_for(STREAM),
    policy_keys=policy_keys_for(STREAM),
    consumer_arguments=(
        subscription.FILTER_ARGUMENT,
        subscription.MATCH_UNFILTERED_ARGUMENT,
        subscription.OFFSET_ARGUMENT,
        subscription.NAME_ARGUMENT,
    ),
    is_permanent=True,
    stores_transient=True,
    delivers_after_commit=True,
    retains_messages=True,
    has_offsets=True,
    has_independent_consumers=True,
    orders_removals=True,
    has_members=True,
)
