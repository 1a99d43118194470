"""Declares, fills and inspects a queue with deduplication."""

from pamqp.commands import Basic
from pamqp.common import FieldTable

from amqbroker.queues.deduplication import cache as deduplication
from amqbroker.queues.deduplication.cache import deduplication_of
from tests.support.node import MemoryNode
from tests.support.peer import Channel

HEADER = "x-deduplication-header"
ONCE: FieldTable = {"x-message-deduplication": True, "x-cache-ttl": 10_000}


def publish(ch: Channel, value: object, body: bytes = b"m", key: str = "q", mode: int = 2) -> None:
    """Publish a message with the given deduplication id."""
    headers = {HEADER: value}
    ch.publish(body, key=key, properties=Basic.Properties(headers=headers, delivery_mode=mode))


def declare(ch: Channel, name: str = "q", **more: object) -> None:
    ch.declare_queue(name, durable=True, arguments={**ONCE, **more})


def ids_of(node: MemoryNode, name: str = "q") -> deduplication.DeduplicationCache:
    found = deduplication_of(node.queue(name))
    assert found is not None
    return found
