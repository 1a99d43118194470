"""Estimates the broker's memory usage by category.

Messages are tracked exactly as they are added and removed (queues/paging/memory.py). Everything
else is estimated on demand, as the number of objects times the size of one. The sizes were measured
with benchmarks/memory_accounting.py on CPython 3.11 with compiled modules, and include the overhead
of asyncio and uvloop.
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.core.names import queue_resource
from amqbroker.message import ENTRY_OVERHEAD_BYTES

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

CONNECTION_BYTES: Final = 4_500
# The memory that OpenSSL uses for one TLS connection.
TLS_BYTES: Final = 24_000
CHANNEL_BYTES: Final = 600
CONSUMER_BYTES: Final = 600
BINDING_BYTES: Final = 900
ROUTE_BYTES: Final = 400
# The memory that a channel uses to track one unacknowledged delivery, excluding the message.
UNACKED_BYTES: Final = 10


@final
class MemoryUsage:
    """Memory usage in bytes, by category. `base` is the process's own overhead at startup."""

    def __init__(self, base: i64) -> None:
        self.base: i64 = base
        self.messages: i64 = 0
        self.unacked: i64 = 0
        # The memory used by the deduplication ids of all queues.
        self.deduplication_ids: i64 = 0
        # The queue whose deduplication ids use the most memory.
        self.top_deduplication_queue = ""
        self._top_id_bytes: i64 = 0
        self.queues: i64 = 0
        self.bindings: i64 = 0
        self.routes: i64 = 0
        self.connections: i64 = 0
        self.channels: i64 = 0
        self.consumers: i64 = 0
        # Buffered data: unsent output, incomplete frames, deferred commands and pending disk
        # writes.
        self.buffers: i64 = 0
        # Freed memory that allocators probably retain for reuse.
        self.retained_by_allocator: i64 = 0

    def add_connection(self, tls: bool, buffered: i64) -> None:
        """Add the memory of one connection, which has `buffered` bytes in its buffers."""
        self.connections += CONNECTION_BYTES + TLS_BYTES if tls else CONNECTION_BYTES
        self.buffers += buffered

    def add_channel(self, consumers: i64, unacked: i64) -> None:
        """Add the memory of one channel, its consumers and its unacknowledged deliveries."""
        self.channels += CHANNEL_BYTES
        self.consumers += consumers * CONSUMER_BYTES
        self.unacked += unacked * UNACKED_BYTES

    def add_features(self, queue: Queue) -> None:
        """Add the memory of one queue's features. Their records count there, not as messages."""
        usage = queue.usage()
        self.messages -= usage.record_bytes
        self.queues += usage.state_bytes - usage.id_bytes
        self.deduplication_ids += usage.id_bytes
        if usage.id_bytes > self._top_id_bytes and queue.vhost is not None:
            self._top_id_bytes = usage.id_bytes
            self.top_deduplication_queue = queue_resource(queue.name, queue.vhost.name)

    def by_category(self) -> dict[str, int]:
        """Return the usage by category name."""
        return {
            "base": self.base,
            "messages": self.messages,
            "unacked": self.unacked,
            "deduplication_ids": self.deduplication_ids,
            "queues": self.queues,
            "bindings": self.bindings,
            "routes": self.routes,
            "connections": self.connections,
            "channels": self.channels,
            "consumers": self.consumers,
            "buffers": self.buffers,
            "unused": self.retained_by_allocator,
        }

    def total(self) -> int:
        return sum(self.by_category().values())

    def object_bytes(self) -> int:
        """Return the usage that lasts when all messages are paged out, without `base`."""
        topology = self.queues + self.bindings + self.deduplication_ids
        return int(topology + self.connections + self.channels + self.consumers)

    def used_bytes(self) -> int:
        """Return the total usage, excluding freed memory that the allocator retains."""
        return self.total() - int(self.retained_by_allocator)


@final
class UsageMeasurement:
    """One estimate of the memory usage, in steps, because each connection takes up to 2 µs."""

    def __init__(self, broker: Broker, base: i64) -> None:
        self.usage = MemoryUsage(base)
        self._broker = broker
        self._clients = broker.connections.all()
        self._queues = list(broker.context.census.with_state)

    def step(self, count: int) -> bool:
        """Add up to `count` more connections and queues. Return False once `usage` is complete."""
        for _ in range(min(len(self._clients), count)):
            self._clients.pop().add_memory_usage(self.usage)
        for _ in range(min(len(self._queues), count)):
            self.usage.add_features(self._queues.pop())
        if self._clients or self._queues:
            return True
        _add_shared_usage(self._broker, self.usage)
        return False


def measure_usage(broker: Broker, base: i64) -> MemoryUsage:
    """Estimate the memory usage at once."""
    measurement = UsageMeasurement(broker, base)
    measurement.step(len(broker.connections.all()) + len(broker.context.census.with_state))
    return measurement.usage


def _add_shared_usage(broker: Broker, usage: MemoryUsage) -> None:
    usage.messages = max(usage.messages + broker.memory.bytes, 0)
    usage.unacked += broker.memory.evicted_unacked_count * ENTRY_OVERHEAD_BYTES
    usage.unacked -= broker.memory.saved_by_packing
    usage.buffers += broker.journal.encoded_bytes()
    usage.queues += broker.context.census.queue_bytes
    for vhost in broker.vhosts.values():
        bindings: i64 = 0
        for exchange in vhost.exchanges.values():
            bindings += exchange.binding_count()
        usage.bindings += bindings * BINDING_BYTES
        usage.routes += (i64(len(vhost.routes)) + vhost.class_routes.count) * ROUTE_BYTES
    usage.retained_by_allocator = broker.alarms.retained_bytes(usage.total())
