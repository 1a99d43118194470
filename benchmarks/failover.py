"""Measure how long clients wait when the leader of their queues dies.

    make bench ARGS="failover"
    make bench ARGS="failover --times 10 --queues 100"

Three brokers and three ZooKeeper servers run on loopback. In each round one node is killed with
SIGKILL, a client of another node immediately sends a request, and the dead node is then restarted.
Three cases are timed: a confirmed publish after killing the leader of a quorum queue, a queue
declaration after killing the controller, and a confirmed publish to every queue after killing a
node that leads many.
"""

import argparse
import statistics
import tempfile
import time
from pathlib import Path

from pamqp import commands

from interop.failures.machines import CLIENT_PORT, Machines, wait_for
from interop.failures.network import BROKERS, Network
from tests.support.client import Client, publish
from tests.support.cluster.zookeeper import is_installed

WHOLE_S = 120.0


class Bench:
    """The cluster under test, and the failures that are timed on it."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines

    def client(self, node: str) -> Client:
        """Return a client that is connected to `node` and is in confirm mode."""
        client = Client(CLIENT_PORT, self.machines.network.fronts[node])
        client.call(commands.Confirm.Select())
        return client

    def declare(self, node: str, names: list[str]) -> None:
        """Declare quorum queues that `node` leads, and wait until they are fully replicated."""
        client = self.client(node)
        for name in names:
            client.call(
                commands.Queue.Declare(0, name, durable=True, arguments={"x-queue-type": "quorum"})
            )
        client.close()
        wait_for(self.machines.is_whole, "all queues have all copies", WHOLE_S)

    def fail(self, names: list[str]) -> tuple[float, float]:
        """Kill the leader of these queues, and restart it after the measurement.

        Return the seconds until the first queue and until the last queue has confirmed a message.
        """
        queues = self.machines.queues()
        leader = queues[names[0]][0]
        if any(queues[name][0] != leader for name in names):
            raise SystemExit("the queues have several leaders")
        client = self.client(next(node for node in BROKERS if node != leader))
        frames = [publish("", name, b"x" * 100, persistent=True) for name in names]
        client.send(b"".join(frames))
        client.await_confirms(len(names))
        self.machines.brokers[leader].kill()
        killed_at = time.perf_counter()
        client.send(frames[0])
        client.await_confirms(len(names) + 1)
        first_s = time.perf_counter() - killed_at
        client.send(b"".join(frames[1:]))
        client.await_confirms(2 * len(names))
        last_s = time.perf_counter() - killed_at
        client.close()
        self.machines.brokers[leader].start()
        self.machines.wait_ready(leader)
        wait_for(self.machines.is_whole, "all queues have all copies", WHOLE_S)
        return first_s, last_s

    def fail_controller(self, number: int) -> float:
        """Kill the controller, and return the seconds until a queue declaration succeeds."""
        members = self.machines.members()
        controller = next(node for node, decides in members.items() if decides)
        client = self.client(next(node for node in BROKERS if node != controller))
        self.machines.brokers[controller].kill()
        killed_at = time.perf_counter()
        client.call(commands.Queue.Declare(0, f"declared-{number}", durable=True))
        taken = time.perf_counter() - killed_at
        # This queue has no mirrors, and would count as under-replicated.
        client.call(commands.Queue.Delete(0, f"declared-{number}"))
        client.close()
        self.machines.brokers[controller].start()
        self.machines.wait_ready(controller)
        wait_for(lambda: len(self.machines.members()) == len(BROKERS), "all are members", WHOLE_S)
        return taken


def shown(taken: list[float]) -> str:
    """Format the median and the maximum of these times."""
    return f"{len(taken)} times: median {statistics.median(taken):.3f} s, worst {max(taken):.3f} s"


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--times", type=int, default=50, help="number of leader kills")
    parser.add_argument(
        "--queues", type=int, default=1000, help="number of queues in the last case"
    )
    parser.add_argument("--controllers", type=int, default=30, help="number of controller kills")
    options = parser.parse_args()
    if not is_installed():
        raise SystemExit("ZooKeeper is not installed: apt-get install zookeeper")
    with tempfile.TemporaryDirectory(prefix="amqbroker-failover-") as name:
        machines = Machines(Path(name), Network())
        try:
            machines.start()
            bench = Bench(machines)
            bench.declare("a", ["one"])
            if options.times:
                taken = [bench.fail(["one"])[0] for _ in range(options.times)]
                print(f"one queue, {shown(taken)}", flush=True)
            if options.controllers:
                taken = [bench.fail_controller(each) for each in range(options.controllers)]
                print(f"the controller, {shown(taken)}", flush=True)
            if options.queues:
                names = [f"many-{number}" for number in range(options.queues)]
                bench.declare("b", names)
                first_s, last_s = bench.fail(names)
                print(
                    f"{len(names)} queues at once: the first after {first_s:.2f} s, the last after "
                    f"{last_s:.2f} s"
                )
        finally:
            machines.end()


if __name__ == "__main__":
    main()
