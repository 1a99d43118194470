"""A client keeps replacing the only binding of an auto-delete exchange, while nodes fail.

A node that returns gets the new binding from a snapshot, and must not delete the exchange when it
removes the old one.
"""

from pamqp.commands import Exchange, Queue

from tests.sim.parts import Part
from tests.sim.transactions import Caller

EXCHANGE, QUEUE = "rebound", "bound once"


class Rebinder(Caller):
    """Adds a binding and then removes the previous one, without waiting for replies."""

    opening = (Exchange.Declare(exchange=EXCHANGE, durable=True, auto_delete=True),)

    def hear(self, item):
        """Ignore the replies: the nodes must agree whichever changes take effect."""

    def act(self, channel):
        if self.random.random() < 0.02:
            self.part.key += 1
            channel.send(Queue.Bind(0, QUEUE, EXCHANGE, str(self.part.key)))
            for old in range(max(self.part.key - 3, 0), self.part.key):
                channel.send(Queue.Unbind(0, QUEUE, EXCHANGE, str(old)))


class Rebinding(Part):
    """An auto-delete exchange whose bindings keep changing."""

    key = 0

    def declare(self, channel):
        channel.declare_queue(QUEUE, durable=True)
        channel.declare_exchange(EXCHANGE, "direct", durable=True, auto_delete=True)
        channel.bind(QUEUE, EXCHANGE, "0")

    def clients(self):
        return [Rebinder(self)]

    def check(self, channel):
        keys = {}
        for node in self.cluster.up():
            exchange = node.node.broker.vhosts["/"].exchanges.get(EXCHANGE)
            keys[node.name] = exchange and sorted(each.key for each in exchange.bindings())
        assert len({str(each) for each in keys.values()}) == 1, f"the bindings differ: {keys}"
