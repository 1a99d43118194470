"""In-memory brokers and clusters that federate with each other."""

from pamqp.commands import Basic

from amqbroker.management.parameters import set_global_parameter
from amqbroker.management.policies import clear_policy, set_policy
from tests.support.links.network import Network, controller_of, nodes_of
from tests.support.messages import Message
from tests.support.node import items
from tests.support.peer import Peer

PERSISTENT = Basic.Properties(delivery_mode=2)
QUORUM = {"x-queue-type": "quorum"}
ALL_UPSTREAMS = {"federation-upstream-set": "all"}


class Sites(Network):
    """A network in which each site has its key as its cluster name."""

    def __init__(self, **sites):
        super().__init__(**sites)
        for name, site in sites.items():
            set_global_parameter(controller_of(site), "cluster_name", name)
        self.run()

    def settle(self):
        """Wait until links have noticed changes to the topology, and have reconnected."""
        self.advance(0.6)

    def add_upstream(self, downstream, upstream, name="", **keys):
        """Define a federation upstream with the URIs of all its nodes.

        Keyword arguments set further keys, with `_` for `-`.
        """
        site = self.sites[upstream]
        hosts = [f"{upstream}.{node}" for node in getattr(site, "nodes", ())] or [upstream]
        value = {"uri": [f"amqp://guest:guest@{host}" for host in hosts], "reconnect-delay": 0.2}
        value |= {key.replace("_", "-"): item for key, item in keys.items()}
        self.set_parameter(downstream, "federation-upstream", name or upstream, value)

    def set_policy(self, name, pattern, definition, policy="p"):
        set_policy(controller_of(self.sites[name]), "/", policy, pattern, definition)
        self.settle()

    def clear_policy(self, name):
        clear_policy(controller_of(self.sites[name]), "/", "p")
        self.settle()

    def federate(self, downstream, upstream, pattern, **keys):
        self.add_upstream(downstream, upstream, **keys)
        self.set_policy(downstream, pattern, ALL_UPSTREAMS)

    def vhost(self, name):
        return controller_of(self.sites[name]).vhosts["/"]

    def node_channel(self, name, node):
        """Return a channel to one node of a cluster."""
        peer = Peer(self.sites[name].nodes[node].transport())
        peer.handshake()
        return peer.open_channel()

    def leader(self, name, queue):
        """Return the node that leads a queue."""
        [leader] = [
            node
            for node in nodes_of(self.sites[name])
            if node.node.broker.vhosts["/"].queues[queue].is_served()
        ]
        return leader

    def ready_count(self, name, queue):
        return self.channel(name).declare_queue(queue, passive=True).message_count

    def publish(self, name, bodies, exchange="", key="q"):
        """Publish persistent messages, and wait for their confirms. Links do not run meanwhile."""
        ch = self.channel(name)
        ch.confirm()
        for body in bodies:
            ch.publish(body, exchange=exchange, key=key, properties=PERSISTENT)
        ch.expect_confirms(len(bodies))

    def drain(self, name, queue="q"):
        """Let the links finish their work, and take all messages from a queue."""
        self.run()
        return self.channel(name).get_bodies(queue)

    def received(self, ch):
        """Let the links finish their work, and return a consumer's new messages."""
        self.run()
        ch.peer._take_in(0)
        return [item for item in items(ch) if isinstance(item, Message)]

    def states(self, name):
        return [status.state for status in self.statuses(name)]


def numbered(count, prefix="m"):
    return [f"{prefix}{number}".encode() for number in range(count)]


def bodies(messages):
    return [message.body for message in messages]
