"""Recognizes Celery workers, which do not name their connections.

A worker receives its tasks on the connection on which it consumes `NAME.celery.pidbox`. The tasks
may come from other nodes, so the client's node passes the name on to the client's proxies.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

CONTROL_QUEUE_SUFFIX: Final = ".celery.pidbox"
REPLY_QUEUE_SUFFIX: Final = ".reply.celery.pidbox"


def note_consumed_queue(client: Client, queue: str) -> None:
    """Name the client after a queue that it is about to consume, if that is a worker's own."""
    is_control = queue.endswith(CONTROL_QUEUE_SUFFIX) and not queue.endswith(REPLY_QUEUE_SUFFIX)
    if is_control and client.hello is not None:
        client.hello.worker_name = queue.removesuffix(CONTROL_QUEUE_SUFFIX)
        for node in client.remote_sessions:
            share_name(client, node)


def share_name(client: Client, node: str) -> None:
    """Send the worker's name, if it has one, to its proxy on `node`."""
    hello, cluster = client.hello, client.broker.cluster
    if hello is not None and hello.worker_name and cluster is not None:
        cluster.name_worker(node, client.id, hello.worker_name)
