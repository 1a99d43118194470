"""Measure the cost of declaring a replicated queue in a cluster that already has many.

    python benchmarks/cluster_declarations.py
    python benchmarks/cluster_declarations.py --queues 500,2000 --declarations 100

Starts three nodes and a real ZooKeeper (Debian's package). For each count in --queues, a
definitions import brings the cluster up to that many quorum queues, and a client then declares
more, one at a time. Both millisecond columns show the total CPU time of all nodes per queue.
"""

import json
import sys
import time
from typing import Any

from _broker import Installed, machine_line, parser_of, table
from cluster import cluster
from pamqp import commands

from amqbroker.console.client import ControlClient
from tests.support.client import Client
from tests.support.cluster.zookeeper import is_installed
from tests.support.process import BrokerProcess

QUEUES = "500,10000,20000"
ARGUMENTS = {"x-queue-type": "quorum"}
IMPORT_S = 600.0


def cpu_s(nodes: list[BrokerProcess]) -> float:
    """Return the total CPU time of the nodes, in seconds."""
    return sum(node.cpu_s() for node in nodes)


def import_queues(node: BrokerProcess, first: int, end: int) -> None:
    """Create the queues numbered `first` to `end - 1` with one definitions import."""
    queue = {"vhost": "/", "durable": True, "auto_delete": False, "arguments": ARGUMENTS}
    queues = [{"name": f"queue-{number}", **queue} for number in range(first, end)]
    with ControlClient(node.data_dir, IMPORT_S) as control:
        control.ask("import_definitions", {"definitions": {"queues": queues}})


def measure(installed: Installed, sizes: list[int], declarations: int) -> list[dict[str, Any]]:
    """Return one row of results for each queue count in `sizes`."""
    found = []
    with cluster(installed) as running:
        nodes = running.nodes
        client = Client(nodes[1].port)
        count = 0
        for size in sizes:
            missing, before, began = size - count, cpu_s(nodes), time.monotonic()
            import_queues(nodes[1], count, size)
            imported, took = cpu_s(nodes) - before, time.monotonic() - began
            # A durable declaration waits until the import has been written to disk.
            client.call(commands.Queue.Declare(0, f"last-of-{size}", durable=True))
            before = cpu_s(nodes)
            for number in range(declarations):
                name = f"declared-{size}-{number}"
                client.call(commands.Queue.Declare(0, name, durable=True, arguments=ARGUMENTS))
            found.append(
                {
                    "queues": size,
                    "import_ms": imported * 1000 / missing,
                    "import_s": took,
                    "declare_ms": (cpu_s(nodes) - before) * 1000 / declarations,
                }
            )
            count = size
        client.close()
    return found


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument("--queues", default=QUEUES, help="ascending queue counts (%(default)s)")
    parser.add_argument(
        "--declarations", type=int, default=500, help="declarations per count (%(default)s)"
    )
    options = parser.parse_args()
    if not is_installed():
        sys.exit("Debian's package zookeeper is needed")
    installed = Installed(options.python)
    sizes = [int(size) for size in options.queues.split(",")]
    found = measure(installed, sizes, options.declarations)
    if options.json:
        print(json.dumps({"broker": str(installed), "sizes": found}))
        return 0
    print(f"{installed} on {machine_line()}\n")
    rows = [
        [
            f"{each['queues']:,}",
            f"{each['declare_ms']:.1f}",
            f"{each['import_ms']:.2f}",
            f"{each['import_s']:.1f}",
        ]
        for each in found
    ]
    print(table(["queues", "declared, ms", "imported, ms", "import took, s"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
