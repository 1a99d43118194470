"""The base class of parts: optional clients or faults added to the simulation in messages.py.

Each part has its own module in this package. It can run alone, or with other parts in a `mixed`
run.
"""

from pamqp.commands import Connection

from tests.support.node import items
from tests.support.peer import PROTOCOL_HEADER, Peer

CAPABILITIES = {"publisher_confirms": True, "consumer_cancel_notify": True}


def log_in(node, capabilities=CAPABILITIES, password="guest", user="guest"):
    """Return a client of `node` that has sent its whole handshake without waiting for replies."""
    peer = Peer(node.transport())
    peer.send_raw(PROTOCOL_HEADER)
    response = f"\0{user}\0{password}"
    peer.send(0, Connection.StartOk({"capabilities": capabilities}, "PLAIN", response))
    peer.send(0, Connection.TuneOk(100, 131072, 0))
    peer.send(0, Connection.Open("/"))
    return peer


def drain(channel, queue):
    """Return all messages of a queue. A consumer takes a backlog, because each get costs turns."""
    messages = []
    while (message := channel.get(queue, no_ack=True)) is not None:
        messages.append(message)
        if message.method.message_count > 3:
            tag = channel.consume(queue, no_ack=True)
            messages += items(channel)
            channel.cancel(tag)
    return messages


def drain_bodies(channel, queue):
    return [message.body for message in drain(channel, queue)]


class Part:
    """An extension of one `messages.Run`. All hooks do nothing by default."""

    # Whether the run's own clients may lose messages, as after a restore from backup.
    loses = False

    def __init__(self, run):
        self.run = run
        self.cluster = run.cluster
        self.random = run.cluster.random

    def declare(self, channel):
        """Declare queues and exchanges, before faults begin."""

    def clients(self):
        """Return extra clients, each with `step()` for every step and `close()` for the end."""
        return []

    def faults(self):
        """Map each extra fault, a function of (cluster, node), to its relative frequency.

        For comparison, killing a process has weight 4 and restarting one has weight 15.
        """
        return {}

    def healed(self):
        """Perform any manual recovery, after all faults have ended."""

    def check(self, channel):
        """Check the guarantees, after the cluster has recovered and all clients have left."""
