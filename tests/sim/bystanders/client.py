"""A client of the bystanders' virtual host that can act in the middle of a simulated turn."""

from contextlib import contextmanager

from pamqp.commands import Basic, Channel, Connection

from tests.support.peer import PROTOCOL_HEADER, Peer

VHOST = "other"
# Each policy applies to the queues whose names begin with its own.
POLICIES = {
    "three": {"ha-mode": "exactly", "ha-params": 3},
    "two": {"ha-mode": "exactly", "ha-params": 2},
}


@contextmanager
def paused(cluster):
    """Keep the clients' reads and writes from running the cluster."""
    was_busy, cluster.is_busy = cluster.is_busy, True
    try:
        yield
    finally:
        cluster.is_busy = was_busy


class Client:
    """One connection with one channel. It never waits for a reply, and never reconnects."""

    def __init__(self, node, *frames):
        self.node, self.peer, self.received = node, Peer(node.transport()), []
        properties = {"capabilities": {"consumer_cancel_notify": True, "connection.blocked": True}}
        self.peer.send_raw(PROTOCOL_HEADER)
        self.peer.send(0, Connection.StartOk(properties, "PLAIN", "\0stranger\0stranger-pw"))
        self.peer.send(0, Connection.TuneOk(100, 131072, 0))
        self.peer.send(0, Connection.Open(VHOST))
        self.channel = self.peer.channel(1)
        for frame in (Channel.Open(), *frames):
            self.channel.send(frame)

    def got(self, kind):
        """Return all items of this type that have arrived."""
        for number, _ in self.peer.waiting() if self.peer.transport.output else ():
            self.received.append(self.peer._inbox[number].popleft())
        return [item for item in self.received if isinstance(item, kind)]

    def answers(self):
        """Return the numbers of the confirmed and of the nacked publishes, by method."""
        found, answered = {Basic.Ack: set(), Basic.Nack: set()}, set()
        for each in self.got((Basic.Ack, Basic.Nack)):
            tags = set(range(1 if each.multiple else each.delivery_tag, each.delivery_tag + 1))
            found[type(each)] |= tags - answered
            answered |= tags
        return found

    def is_closed(self):
        return self.peer.transport.closed or bool(self.got((Connection.Close, Channel.Close)))

    def close(self):
        self.peer.transport.close()
