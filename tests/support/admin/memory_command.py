"""Runs a control command on an in-memory node, one turn at a time."""

from amqbroker.management.errors import ManagementError
from tests.sim.administrators import commands_of


class Command:
    """A control command that advances together with the node's turns."""

    def __init__(self, cluster, node, command, **arguments):
        known = commands_of(cluster.nodes[node])[1]
        self.running = known.run_locally(command, {"vhost": "/", **arguments})
        self.cluster, self.result, self.error = cluster, None, ""
        self.go_on()

    def go_on(self):
        try:
            self.running.send(None)
        except StopIteration as end:
            self.result = end.value
        except ManagementError as error:
            self.error = error.text

    def end(self, seconds=20.0):
        """Return the command's result, or None if it does not finish in time."""
        for _ in range(int(seconds / 0.5)):
            if self.result is not None or self.error:
                break
            self.cluster.advance(0.5)
            self.go_on()
        return self.error or self.result
