"""Simulation of replicated classic queues whose clients all connect to the leader.

Classic queues deliver immediately, and no forwarded traffic makes the leader send packets. Many
messages are therefore settled before they are replicated (cluster/transport/changes.py).
"""

from amqbroker.management.policies import set_policy
from tests.sim import messages


class LocalClient(messages.Client):
    """A client that connects to the node that leads the first queue, if that node is running."""

    def log_in(self, node):
        vhost = node.node.broker.vhosts.get("/")
        leader = vhost and vhost.queues[messages.QUEUES[0]].leader
        found = [each for each in self.run.cluster.up() if each.name == leader]
        return super().log_in(found[0] if found else node)


class Run(messages.Run):
    """A run with short time steps, whose clients connect to the leader and consume quickly."""

    queue_type = "classic"

    def __init__(self, seed):
        super().__init__(seed, has_handovers=seed % 4 == 3)
        self.cluster.ticks = (0.0, 0.001, 0.001, 0.003, 0.03)
        self.appetite, self.fault_rate = 0.7, 0.02
        self.clients = [LocalClient(self, name) for name in "uvwx"]

    def declare(self, has_delays, has_limits, parts):
        set_policy(self.cluster.administered, "/", "all", "", {"ha-mode": "all"})
        super().declare(has_delays, has_limits, parts)


def play(seed):
    """Run one seed and return the confirm count."""
    run = Run(seed)
    run.play()
    return len(run.confirmed)
