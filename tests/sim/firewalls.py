"""A firewall occasionally drops or rejects the traffic between two healthy nodes.

One of the two must then leave the cluster, and clients may wait only for seconds.
"""

from pamqp.commands import Basic, Connection

from tests.sim.parts import Part
from tests.support.peer import Peer

PATIENCE_S = 6.0


class Firewalls(Part):
    """A firewall between two nodes."""

    def __init__(self, run):
        super().__init__(run)
        self.count = 0

    def faults(self):
        return {self.change_rule: 4, self.separate_two_nodes: 1}

    def change_rule(self, cluster, node):
        """Toggle whether network cuts refuse connections or drop packets."""
        cluster.refuses = not cluster.refuses

    def separate_two_nodes(self, cluster, node):
        """Cut the connection between two members, and check that a third can still publish."""
        # The check needs three members, and one may leave while the cluster heals.
        if cluster.register is None or len(cluster.register.members) < 3:
            return
        for each in cluster.nodes.values():
            each.disk_is_full = False
        cluster.heal()
        names = sorted(cluster.register.members)
        if len(names) < 3:
            return
        one, other = self.random.sample(names, 2)
        client = cluster.nodes[min(set(names) - {one, other})]
        cluster.refuses = self.random.random() < 0.7
        peer = Peer(client.transport())
        peer.handshake()
        channel = peer.open_channel()
        channel.confirm()
        cluster.cuts = {frozenset((one, other))}
        self.count += 1
        body = f"firewall{self.count} {self.count}".encode()
        self.run.published[body] = "q0"
        channel.publish(body, key="q0", properties=Basic.Properties(delivery_mode=2))
        cluster.advance(PATIENCE_S)
        left = {one, other} & set(cluster.register.members)
        assert len(left) == 1, f"{one} and {other} do not reach each other, and both are members"
        # A node that is low on disk sends connection.blocked, and confirms later.
        if not any(isinstance(item, Connection.Blocked) for _, item in peer.waiting()):
            channel.expect_confirms(1)
            self.run.confirmed.add(body)
        peer.transport.close()
        cluster.cuts = set()
        cluster.is_busy, cluster.is_well = True, False
