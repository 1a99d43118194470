"""Refuses the operations that streams do not support."""

from __future__ import annotations

from amqbroker.core.names import queue_resource
from amqbroker.errors import not_implemented
from amqbroker.queues.queue import Queue


def refuse_on_stream(queue: Queue, vhost: str, operation: str, verb: str) -> None:
    """Raise 540 if the queue is a stream, because `operation` would take messages out of it.

    `verb` names the operation in the message for administrators.
    """
    if queue.type.retains_messages:
        resource = queue_resource(queue.name, vhost)
        raise not_implemented(
            f"{operation} not supported by stream queues {resource}",
            f"cannot {verb} '{queue.name}': it is a stream",
        )
