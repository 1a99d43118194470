"""An in-memory cluster that spreads the leaders of a test's queues over its nodes.

A queue is led by the node on which it is first declared, and nothing else places a transient queue.
So before a test declares a new queue, a temporary client declares it on the intended leader.
Exclusive and server-named queues stay on the test's node.
"""

from itertools import cycle

from pamqp.commands import Queue

from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Channel, Peer


class SpreadCluster(MemoryCluster):
    """With the layout `c:acb`, clients use node c, and new queues go to a, c and b in turn."""

    def __init__(self, layout):
        front, leaders = layout.split(":")
        self._leaders = cycle(leaders)
        super().__init__(front=front)
        assert self.administered is self.nodes["a"].broker

    def create_node(self, name):
        # No node is draining.
        self.front_name = ""
        return super().create_node(name)

    def place(self, declare, login, vhost):
        """Create a queue on the next leader, unless it exists."""
        queues = self.front.broker.vhosts[vhost].queues
        if declare.queue in queues or declare.queue.startswith("amq."):
            return
        leader = next(self._leaders)
        peer = Peer(self.nodes[leader].transport())
        peer.handshake(*login, vhost=vhost)
        name = peer.open_channel().call(declare, Queue.DeclareOk).queue
        peer.close()
        has_locator = any(key.endswith("-locator") for key in declare.arguments)
        assert has_locator or queues[name].leader == leader


class SpreadPeer(Peer):
    """A client whose queues are placed by a `SpreadCluster`."""

    def __init__(self, cluster, address):
        super().__init__(cluster.transport(address))
        self.cluster = cluster
        self.login = ()
        self.vhost = "/"

    def log_in(self, *login, **options):
        self.login = login
        super().log_in(*login, **options)

    def open(self, vhost="/"):
        self.vhost = vhost
        super().open(vhost)

    def channel(self, number):
        return _SpreadChannel(self, number)


class _SpreadChannel(Channel):
    def call(self, value, answer):
        if answer is Queue.DeclareOk and value.queue and not (value.passive or value.exclusive):
            self.peer.cluster.place(value, self.peer.login, self.peer.vhost)
        return super().call(value, answer)
