"""Reads a node's active queues once a minute, and turns their changes into rows."""

from collections.abc import Iterator
from itertools import chain
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.events.audit import is_permanent
from amqbroker.history.rows import ZERO_LEVEL, Level, Numbers, RowBuffer, key_of
from amqbroker.management.listings.statistics import COUNTER_INDEXES, DELIVERY_COUNTERS, samples
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import oldest_ready_s
from amqbroker.queues.statistics.queue_map import QueueMap, QueueSet
from amqbroker.runtime.traffic import History
from amqbroker.server.loop.time_slices import chunks_of

# The indexes of the published, delivered and acknowledged messages in a sample.
COUNT_INDEXES: Final = [
    tuple(COUNTER_INDEXES[name] for name in names)
    for names in (("publish",), DELIVERY_COUNTERS, ("ack",))
]
NO_COUNTS: Final = (0, 0, 0)
# The counts, followed by the numbers of ready and unacknowledged messages.
NEVER_USED: Final = (*NO_COUNTS, 0, 0)
NODE_KEY: Final = key_of()


@final
class ChartRecorder:
    """Fills the buffer of the node's totals, and that of its queues and virtual hosts."""

    def __init__(self, broker: Broker, source: int, start_s: int) -> None:
        self._broker = broker
        self.totals = RowBuffer(source, start_s)
        self.queues = RowBuffer(source, start_s)
        self._active: QueueSet = QueueMap()
        # The numbers of each queue at the last reading, if the queue has ever been used.
        self._readings: dict[Queue, Numbers] = {}
        # The ready and unacknowledged messages, and the counts at the last reading, by vhost.
        self._vhost_levels: dict[str, Numbers] = {}
        self._counts: dict[bytes, Numbers] = {}

    def note_sample(self) -> None:
        """Remember the queues that the latest sampling pass has found to be active."""
        self._active.update(self._broker.context.census.active)

    def read(self, now_s: int) -> Iterator[None]:
        """Record the changes since the last reading. Yields after each small step."""
        # A deleted queue comes first, because a new queue may have its name.
        for chunk in chunks_of(list(self._readings)):
            for queue in chunk:
                if queue.deleted or not queue.is_served():
                    self._read_queue(queue, now_s)
                    if queue.deleted:
                        self._forget(queue)
                    yield None
            yield None
        active, self._active = self._active, QueueMap()
        for queue in chain(active, self._broker.context.census.queues_to_sample()):
            if not (queue.deleted or queue.is_delay_queue):
                self._read_queue(queue, now_s)
            yield None
        yield from self._read_totals(now_s)

    def _forget(self, queue: Queue) -> None:
        del self._readings[queue]
        if queue.vhost is not None and queue.owner == 0:
            key = key_of(queue.vhost.name, queue.name)
            self.queues.discard(key, is_permanent=is_permanent(queue))

    def _read_totals(self, now_s: int) -> Iterator[None]:
        ready = unacknowledged = 0
        for name in dict.fromkeys([*self._broker.vhosts, *self._vhost_levels]):
            # Every virtual host gets a level, so that a later reading notices its deletion.
            level = Level(*self._vhost_levels.setdefault(name, ZERO_LEVEL))
            ready += level.ready
            unacknowledged += level.unacknowledged
            key, vhost = key_of(name), self._broker.vhosts.get(name)
            if vhost is None:
                del self._vhost_levels[name]
                self._counts.pop(key, None)
            counts = NO_COUNTS if vhost is None else self._new_counts(key, vhost.traffic.history)
            self.queues.update(key, level, counts, now_s)
            yield None
        counts = self._new_counts(NODE_KEY, self._broker.history)
        self.totals.update(NODE_KEY, Level(ready, unacknowledged), counts, now_s)

    def _read_queue(self, queue: Queue, now_s: int) -> None:
        traffic = queue.traffic
        is_served = not queue.deleted and queue.is_served()
        ready = int(queue.ready_count()) if is_served else 0
        unacknowledged = int(queue.unacked_messages()) if is_served else 0
        delivered = (
            traffic.delivered + traffic.delivered_no_ack + traffic.gets + traffic.gets_no_ack
        )
        reading: Numbers = (
            traffic.published,
            delivered,
            traffic.acknowledged,
            ready,
            unacknowledged,
        )
        before = self._readings.get(queue, NEVER_USED)
        if reading == before or queue.vhost is None:
            return
        self._readings[queue] = reading
        vhost = queue.vhost.name
        total = self._vhost_levels.get(vhost, ZERO_LEVEL)
        self._vhost_levels[vhost] = (
            total[0] + ready - before[3],
            total[1] + unacknowledged - before[4],
        )
        # An exclusive queue counts in the totals, but ends with its connection.
        if queue.owner == 0:
            waits = ready > 0 and not queue.type.retains_messages
            since_s = now_s - round(oldest_ready_s(queue)) if waits else 0
            level = Level(ready, unacknowledged, since_s)
            self.queues.update(key_of(vhost, queue.name), level, _increase(before, reading), now_s)

    def _new_counts(self, key: bytes, history: History) -> Numbers:
        """Return the messages that a virtual host or the node has handled since the last call."""
        number = int(self._broker.context.sample_number)
        before = self._counts.get(key, NO_COUNTS)
        self._counts[key] = tuple(samples(history, number, each, 1)[0] for each in COUNT_INDEXES)
        return _increase(before, self._counts[key])


def _increase(before: Numbers, after: Numbers) -> Numbers:
    return max(0, after[0] - before[0]), max(0, after[1] - before[1]), max(0, after[2] - before[2])
