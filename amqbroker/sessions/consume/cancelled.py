"""Records the deliveries that outlast their consumer, as in a Celery worker's warm shutdown.

If the worker's node falls silent and the queue moves, the new leader reserves as many messages as
these records say (queues/replication/consumer_records.py). The cluster's tick updates them, so that
an acknowledgement costs nothing more.
"""

from typing import TYPE_CHECKING, final

from amqbroker.queues.consumers import ConsumerRecord
from amqbroker.queues.replication.consumer_records import save_cancelled_record

if TYPE_CHECKING:
    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


@final
class CancelledConsumer:
    """The deliveries of `consumer`, or else those with `tags`, which a client has claimed."""

    def __init__(
        self, channel: Channel, queue: Queue, consumer: Consumer | None, tags: list[int]
    ) -> None:
        self._channel = channel
        self._queue = queue
        self._consumer = consumer
        self._tags = tags
        self._replicator = queue.replicator
        self._stored_count = -1
        # A consumer tag can be used again, so the name includes a delivery tag.
        self._name = f"{channel.next_delivery_tag}.{tags[0] if consumer is None else consumer.tag}"

    def update(self) -> bool:
        """Store or delete the record, and return whether it is still needed."""
        channel, queue, tags = self._channel, self._queue, self._tags
        if queue.deleted or queue.replicator is not self._replicator:
            return False
        if not queue.is_replicated_leader():
            # The handover may be aborted.
            return True
        while tags and not channel.unacked.has_tag(tags[-1]):
            tags.pop()
        count = len(tags) if self._consumer is None else int(self._consumer.unacked)
        count = min(count, int(channel.unacked.count))
        if count == self._stored_count:
            return True
        self._stored_count = count
        node = channel.client.proxy_for or queue.leader
        record = ConsumerRecord(
            node, channel.client.id, channel.number, self._name, False, 0, "", count
        )
        save_cancelled_record(queue, record)
        return count > 0


def record_cancelled(
    channel: Channel, queue: Queue, consumer: Consumer | None, tags: list[int]
) -> None:
    """Keep a record while these deliveries are unsettled, if a new leader could reserve them."""
    cluster = channel.client.broker.cluster
    has_deliveries = len(tags) > 0 if consumer is None else consumer.unacked > 0
    if (
        cluster is not None
        and has_deliveries
        and queue.is_replicated_leader()
        and queue.stream is None
    ):
        cancelled = CancelledConsumer(channel, queue, consumer, tags)
        if cancelled.update():
            cluster.cancelled_consumers.append(cancelled.update)
