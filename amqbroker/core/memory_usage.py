"""The memory that the broker takes, by purpose.

Messages are counted exactly, as they come and go (memory.py). All else is counted when somebody
asks: how many there are, times what one costs. What one costs was measured with
benchmarks/memory.py on CPython 3.11 with compiled modules, asyncio's and uvloop's part included.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.core.names import queue_resource
from amqbroker.message import ENTRY_OVERHEAD_BYTES

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.deduplication import SeenIds

CONNECTION_BYTES: Final = 4_500
# What OpenSSL keeps for one connection.
TLS_BYTES: Final = 24_000
CHANNEL_BYTES: Final = 600
CONSUMER_BYTES: Final = 600
QUEUE_BYTES: Final = 1_600
# A durable queue has a log in the journal and a definition besides.
DURABLE_BYTES: Final = 1_300
BINDING_BYTES: Final = 900
ROUTE_BYTES: Final = 400
# The place of an outstanding delivery in the list of its channel; the message is counted with all
# others, or is only on disk.
UNACKED_BYTES: Final = 10


@final
class MemoryUsage:
    """Bytes, by what they are for. `base` is what the process had when it began to serve."""

    def __init__(self, base: i64) -> None:
        self.base: i64 = base
        self.messages: i64 = 0
        self.unacked: i64 = 0
        # The remembered ids of deduplicating queues, and the queue whose ids take most.
        self.ids: i64 = 0
        self.most_ids = ""
        self._most_id_bytes: i64 = 0
        self.queues: i64 = 0
        self.bindings: i64 = 0
        self.routes: i64 = 0
        self.connections: i64 = 0
        self.channels: i64 = 0
        self.consumers: i64 = 0
        # What waits for sockets, in unfinished frames, behind replies that wait, and for the disk.
        self.buffers: i64 = 0
        # What was accounted for and went, and is probably kept by allocators for what comes next.
        self.unused: i64 = 0

    def add_connection(self, tls: bool, buffered: i64) -> None:
        """One connection, with what waits in its buffers."""
        self.connections += CONNECTION_BYTES + TLS_BYTES if tls else CONNECTION_BYTES
        self.buffers += buffered

    def add_channel(self, consumers: i64, unacked: i64) -> None:
        """One channel, with its consumers and its outstanding deliveries."""
        self.channels += CHANNEL_BYTES
        self.consumers += consumers * CONSUMER_BYTES
        self.unacked += unacked * UNACKED_BYTES

    def add_ids(self, seen: SeenIds, queue: str, vhost: str) -> None:
        """The remembered ids of one queue. Their log is counted among the messages so far."""
        size = seen.log_bytes + seen.index_bytes()
        self.messages -= seen.log_bytes
        self.ids += size
        if size > self._most_id_bytes:
            self._most_id_bytes = size
            self.most_ids = queue_resource(queue, vhost)

    def parts(self) -> dict[str, int]:
        """All of it, by name."""
        return {
            "base": self.base,
            "messages": self.messages,
            "unacked": self.unacked,
            "deduplication_ids": self.ids,
            "queues": self.queues,
            "bindings": self.bindings,
            "routes": self.routes,
            "connections": self.connections,
            "channels": self.channels,
            "consumers": self.consumers,
            "buffers": self.buffers,
            "unused": self.unused,
        }

    def total(self) -> int:
        """All of it."""
        return sum(self.parts().values())

    def used(self) -> int:
        """The bytes that are in use."""
        return self.total() - int(self.unused)


def take_account(broker: Broker, base: i64) -> MemoryUsage:
    """Count. It takes some milliseconds with tens of thousands of connections and queues."""
    account = MemoryUsage(base)
    account.messages = broker.memory.bytes
    account.unacked = broker.memory.unloaded * ENTRY_OVERHEAD_BYTES
    account.buffers = broker.journal.encoded_bytes()
    for client in broker.clients.values():
        client.add_to(account)
    for vhost in broker.vhosts.values():
        for queue in [*vhost.queues.values(), *vhost.waiting.values()]:
            lines: i64 = len(queue.lines())
            account.queues += lines * (QUEUE_BYTES + (DURABLE_BYTES if queue.durable else 0))
            if queue.seen is not None:
                account.add_ids(queue.seen, queue.name, vhost.name)
        bindings: i64 = 0
        for exchange in vhost.exchanges.values():
            bindings += exchange.binding_count()
        account.bindings += bindings * BINDING_BYTES
        account.routes += i64(len(vhost.routes)) * ROUTE_BYTES
    account.unused = broker.alarms.kept(account.total())
    return account
