"""Names the connections of Celery workers, which do not name them themselves.

A worker receives its tasks on the connection on which it consumes its control queue. The tasks
may come from other nodes, so the client's node passes the name on to the client's proxies.
"""

from typing import TYPE_CHECKING

from amqbroker.queues.frameworks import worker_name_in

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client


def note_consumed_queue(client: Client, queue: str) -> None:
    """Name the client after a queue that it is about to consume, if that is a worker's own."""
    name = worker_name_in(queue)
    if name and client.hello is not None:
        client.hello.worker_name = name
        for node in client.remote_sessions:
            share_name(client, node)


def share_name(client: Client, node: str) -> None:
    """Send the worker's name, if it has one, to its proxy on `node`."""
    hello, cluster = client.hello, client.broker.cluster
    if hello is not None and hello.worker_name and cluster is not None:
        cluster.remote.name_worker(node, client.id, hello.worker_name)
