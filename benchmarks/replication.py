"""Measure the cost of replication against RabbitMQ, or compare two builds of amqbroker.

  make bench ARGS="replication"                             all measurements
  make bench ARGS="replication --messages --rounds 1"       a single measurement
  make bench ARGS="replication --backlog 1000000"
  make bench ARGS="replication --against ../before --seconds 2"

--messages   Total CPU time per message, throughput and latency of three nodes on loopback, with
             zero, one and two mirrors. Clients connect to the leader. Runs alternate with three
             nodes of the locally installed RabbitMQ, using `ha-mode: all` and quorum queues.
--backlog    Add the first mirror to a queue of this many messages. Reports the time until it is
             in sync, the memory of both nodes, and confirm latency before and during the sync.
--against    Compare with another build: a checkout compiled in place, or a virtual environment.
             The builds alternate on the same workloads, on one node and on three (with two
             mirrors, with a quorum queue, and with an auto-ack consumer on a mirror). The ratio is
             this build's CPU time per message divided by the other's, as the median of ten pairs.
             Up to 1.03 is noise.
"""

import argparse
import json
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from _broker import (
    Installed,
    build_amqload,
    machine_line,
    median,
    parser_of,
    percentile,
    rss_kib,
    run_amqload,
    table,
)
from cluster import ask, cluster
from load.run_workloads import WORKLOADS, listeners
from pamqp import commands

from interop.rabbitmq_comparison.brokers import NoBrokerError, rabbitmq_cluster
from tests.support.client import Client, publish
from tests.support.cluster.zookeeper import is_installed
from tests.support.process import BrokerProcess

# What the queues of each way to have mirrors are called, and how amqload declares them.
OURS = {"no mirror": "none", "1 mirror": "one", "2 mirrors": "two"}
THEIRS = {
    "RabbitMQ, ha-mode: all": ("all", []),
    "RabbitMQ, quorum queues": ("quorum", ["--queue-arg", "x-queue-type=quorum"]),
}
# What two builds are compared by, and the ratio that may be chance.
ALONE = ("W1", "W2", "W3", "W4", "W5", "W6", "W7")
MIRRORED = ("W3", "W4", "W6")
QUORUM = ("W3", "W4", "W7")
REMOTE = ("W3", "W7")
REMOTE_AUTO_ACK = ("--ack", "auto", "--consumer-uri", "{last}")
NOISE = 1.03
PREFIX = "long"
QUEUE = f"{PREFIX}-d-0"
BODY = b"x" * 100

Result = dict[str, Any]


def measure_messages(installed: Installed, amqload: Path, options: argparse.Namespace) -> Result:
    """By workload and way to have mirrors, each as often as there are rounds."""
    found: Result = {workload: {} for workload in (options.workloads or "W3,W6").split(",")}

    def run(name: str, prefix: str, address: str, pids: list[int], more: list[str]) -> None:
        for workload, runs in found.items():
            taken = run_amqload(
                amqload,
                address,
                *("--prefix", prefix, "--pid", ",".join(map(str, pids))),
                *("--seconds", str(options.seconds), "--warmup", str(options.seconds / 5)),
                *(*WORKLOADS[workload][1], *more),
            )
            runs.setdefault(name, []).append(taken)

    with cluster(installed) as ours, others(with_rabbitmq=options.rabbitmq) as theirs:
        for count, prefix in ((2, "one"), (3, "two")):
            definition = {"ha-mode": "exactly", "ha-params": count}
            ours.nodes[0].control("set_policy", prefix, f"^{prefix}", json.dumps(definition))
        pids = [node.pid for node in ours.nodes]
        for _ in range(options.rounds):
            for name, prefix in OURS.items():
                run(name, prefix, ours.nodes[0].address, pids, [])
            for name, (prefix, more) in THEIRS.items() if theirs else ():
                run(name, prefix, theirs[0], theirs[1], more)
    return found


@contextmanager
def others(*, with_rabbitmq: bool) -> Iterator[tuple[str, list[int]] | None]:
    """Three RabbitMQ nodes: the address of the first, and the processes of all."""
    if not with_rabbitmq:
        yield None
        return
    try:
        with rabbitmq_cluster(3) as nodes:
            first = nodes[0]
            assert first.controls is not None
            first.controls.set_policy("all", "^all", {"ha-mode": "all"})
            pids = sorted({pid for node in nodes for pid in listeners(node.address.port)})
            yield f"{first.address.host}:{first.address.port}", pids
    except NoBrokerError as error:
        sys.exit(str(error))


class Measured(threading.Thread):
    """A client that publishes to the long queue: how long its confirms take."""

    def __init__(self, node: BrokerProcess) -> None:
        super().__init__(daemon=True)
        self._client = Client(node.port)
        self._client.call(commands.Confirm.Select())
        self._is_over = threading.Event()
        self.times: list[float] = []

    def run(self) -> None:
        """Some hundred times a second."""
        frames = publish("", QUEUE, BODY, persistent=True)
        while not self._is_over.wait(0.002):
            self.times += self._client.time_confirms(frames, 1)

    def take(self) -> Result:
        """What was measured since the last call, in milliseconds."""
        times, self.times = self.times, []
        return {
            "confirms": len(times),
            "median_ms": median(times) * 1000,
            "p99_ms": percentile(times, 0.99) * 1000,
            "worst_ms": max(times) * 1000,
        }

    def end(self) -> None:
        """Stop."""
        self._is_over.set()
        self.join()
        self._client.close()


def measure_backlog(installed: Installed, amqload: Path, count: int, seconds: float) -> Result:
    """A queue with so many messages gets its first mirror."""
    with cluster(installed) as found:
        leader = found.nodes[0]
        run_amqload(
            amqload,
            leader.address,
            *("--mode", "publish", "--prefix", PREFIX, "--count", str(count)),
            *("--size", str(len(BODY)), "--durable", "--persistent", "--confirms", "5000"),
        )
        client = Measured(leader)
        client.start()
        time.sleep(seconds)
        before, rss = client.take(), [rss_kib(node) for node in found.nodes]
        highest = rss
        started = time.monotonic()
        definition = {"ha-mode": "exactly", "ha-params": 2}
        leader.control("set_policy", PREFIX, f"^{PREFIX}", json.dumps(definition))
        while len(ask(leader, "list_queues", columns=["in_sync"])[0][0]) < 2:
            highest = [
                max(most, rss_kib(node)) for most, node in zip(highest, found.nodes, strict=True)
            ]
            time.sleep(0.1)
        taken = time.monotonic() - started
        during = client.take()
        client.end()
    return {
        "messages": count,
        "in sync after s": taken,
        "leader MiB before": rss[0] / 1024,
        "leader MiB at most": highest[0] / 1024,
        "other nodes MiB before": max(rss[1:]) / 1024,
        "other nodes MiB at most": max(highest[1:]) / 1024,
        **{f"confirms before, {name}": value for name, value in before.items()},
        **{f"confirms meanwhile, {name}": value for name, value in during.items()},
    }


def measure_builds(
    builds: list[Installed], amqload: Path, options: argparse.Namespace
) -> dict[str, list[list[float]]]:
    """Processor time for each message by workload, of all builds in turns."""
    found: dict[str, list[list[float]]] = {}
    wanted = (options.workloads or ",".join(ALONE)).split(",")
    with ExitStack() as ends:
        folder = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="amqbroker-bench-")))
        alone, mirrored = [], []
        for number, installed in enumerate(builds):
            home = folder / str(number)
            home.mkdir()
            alone.append([ends.enter_context(installed.broker(home))])
            mirrored.append(ends.enter_context(cluster(installed)).nodes)
            definition = json.dumps({"ha-mode": "exactly", "ha-params": 3})
            mirrored[-1][0].control("set_policy", "two", "^two", definition)
        quorum = ["--prefix", "quorum", "--queue-arg", "x-queue-type=quorum"]
        for way, nodes, workloads, queues in (
            ("one node", alone, ALONE, ["--prefix", "two"]),
            ("two mirrors", mirrored, MIRRORED, ["--prefix", "two"]),
            ("quorum queue", mirrored, QUORUM, quorum),
            ("remote auto-ack", mirrored, REMOTE, ["--prefix", "two", *REMOTE_AUTO_ACK]),
        ):
            for workload in filter(wanted.__contains__, workloads):
                pairs = found[f"{workload}, {way}"] = []
                load = [*WORKLOADS[workload][1], *queues]
                for _ in range(options.pairs):
                    pairs.append([cost(amqload, each, load, options.seconds) for each in nodes])
                    print(f"{workload}, {way}: {pairs[-1]}", file=sys.stderr, flush=True)
    return found


def cost(amqload: Path, nodes: list[BrokerProcess], load: list[str], seconds: float) -> float:
    """Microseconds of all nodes for each message. Clients use the first, or `{last}`."""
    load = [word.format(last=nodes[-1].address) for word in load]
    taken = run_amqload(
        amqload,
        nodes[0].address,
        *("--pid", ",".join(str(node.pid) for node in nodes)),
        *("--seconds", str(seconds), "--warmup", str(seconds / 5), *load),
    )
    return taken["broker_cpu_us_per_message"]


def compared(found: dict[str, list[list[float]]]) -> str:
    """How the builds differ."""
    rows = []
    for name, pairs in found.items():
        ratios = sorted(mine / other for mine, other in pairs)
        mine, other = (f"{median(column):.2f}" for column in zip(*pairs, strict=True))
        ratio = median(ratios)
        verdict = "costs more" if ratio > NOISE else ""
        span = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
        rows.append([name, mine, other, f"{ratio:.3f}", span, verdict])
    return table(["", "this, µs/msg", "other, µs/msg", "ratio", "pairs", ""], rows)


def shown(found: Result) -> str:
    """The medians of all rounds."""
    rows = []
    for workload, ways in found.items():
        for way, runs in ways.items():
            figures = [
                median(run["broker_cpu_us_per_message"] for run in runs),
                median(run["consume_rate"] for run in runs),
                median(run["latency_us"]["p99"] / 1000 for run in runs),
            ]
            rows.append(
                [workload, way, f"{figures[0]:.1f}", f"{figures[1]:,.0f}", f"{figures[2]:.1f}"]
            )
    return table(["", "", "CPU µs/msg, all nodes", "messages/s", "p99 ms"], rows)


def main() -> None:
    """Measure, and print."""
    parser = parser_of(__doc__)
    parser.add_argument("--messages", action="store_true", help="measure the cost per message")
    parser.add_argument(
        "--workloads", help="workloads for --messages (default W3,W6) and --against (default all)"
    )
    parser.add_argument(
        "--seconds", type=float, default=5.0, help="duration of each run (%(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (%(default)s)")
    parser.add_argument("--no-rabbitmq", dest="rabbitmq", action="store_false")
    parser.add_argument(
        "--backlog", type=int, metavar="MESSAGES", help="number of 100-byte messages to sync"
    )
    parser.add_argument("--against", type=Path, metavar="PATH", help="compare with this build")
    parser.add_argument(
        "--pairs", type=int, default=10, help="pairs of runs for --against (%(default)s)"
    )
    options = parser.parse_args()
    if not options.messages and options.backlog is None and options.against is None:
        options.messages, options.backlog = True, 10_000_000
    if not is_installed():
        print("not measured: Debian's zookeeper and Java are not there", file=sys.stderr)
        return
    installed = Installed(options.python)
    if not options.json:
        print(f"{installed} on {machine_line()}", flush=True)
    other = None if options.against is None else Installed.at(options.against, options.python)
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        amqload = build_amqload(Path(name))
        if other is not None:
            if other.build != installed.build:
                sys.exit(f"the other build is {other.build}, this one is {installed.build}")
            pairs = measure_builds([installed, other], amqload, options)
            print(json.dumps({"pairs": pairs}) if options.json else compared(pairs), flush=True)
        if options.messages:
            print(shown(measure_messages(installed, amqload, options)), flush=True)
        if options.backlog:
            found = measure_backlog(installed, amqload, options.backlog, options.seconds)
            rows = [[key, f"{value:,.1f}"] for key, value in found.items()]
            print(table(["", ""], rows), flush=True)


if __name__ == "__main__":
    main()
