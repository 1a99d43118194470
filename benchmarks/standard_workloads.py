"""Measure all standard workloads in one run, beside RabbitMQ or another build.

    make bench ARGS="standard_workloads --rabbitmq PREFIX --chart docs/internals/performance.svg"
    make bench ARGS="standard_workloads --against ../before --parts messages,clusters"

PREFIX is a conda prefix that contains RabbitMQ. The brokers take turns, and every figure is a
median. Each part starts new brokers:

messages     W1 to W8 and W12 to W14, as defined in load/run_workloads.py
realistic    R1 to R10, as defined in headers_topics_tls.py
backlog      W9 and W11: fill a queue, kill the broker, restart it and drain the queue
connections  W10: open connections with one channel each
pika         one pika publisher that waits for the confirm of each persistent message
clusters     W3 and W4 on three nodes, with two mirrors and with a quorum queue; needs ZooKeeper
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import headers_topics_tls
import pika
from _broker import build_amqload, machine_line, parser_of, run_amqload, table
from _testbed import OTHER, RABBITMQ, THIS, Figures, Target, builds, in_turns, testbed
from cluster import cluster
from headers_topics_tls import BACKLOG
from load.run_workloads import WORKLOADS, listeners, rss_mib

from interop.rabbitmq_comparison.brokers import rabbitmq_cluster
from interop.rabbitmq_comparison.installed import in_prefix
from tests.support.cluster.zookeeper import is_installed

HEADINGS = {
    "cpu_us": "CPU time (µs)",
    "per_second": "per second",
    "p99_ms": "p99 latency (ms)",
    "rss_mib": "memory (MiB)",
    "first_message_s": "first message after (s)",
    "recovered": "messages recovered",
}
REPLICATED = {
    "two mirrors": ("--prefix", "mirrored"),
    "quorum queue": ("--prefix", "quorum", "--queue-arg", "x-queue-type=quorum"),
}

# The title of a workload, and its figures by broker.
Row = tuple[str, dict[str, Figures]]


def run_workload(load: Callable[..., Figures], key: str, seconds: float) -> Figures:
    """Run one of the W workloads through `load`, which takes amqload's options."""
    found = load("--seconds", str(seconds), "--warmup", str(seconds / 4), *WORKLOADS[key][1])
    figures = {"cpu_us": found["broker_cpu_us_per_message"], "per_second": found["consume_rate"]}
    # A short run may end while the consumers still receive the messages of the warm-up.
    if found["latency_us"] is not None:
        figures["p99_ms"] = found["latency_us"]["p99"] / 1000
    return figures


def measure_messages(options: argparse.Namespace) -> Iterator[Row]:
    with testbed(options) as bed:
        for key, (title, *_) in WORKLOADS.items():
            runs = {
                name: partial(run_workload, target.load, key, options.seconds)
                for name, target in bed.targets.items()
            }
            yield f"{key}: {title}", in_turns(runs, options.rounds)


def measure_realistic(options: argparse.Namespace) -> Iterator[Row]:
    with testbed(options) as bed:
        for key, workload in headers_topics_tls.WORKLOADS.items():
            yield f"{key}: {workload.title}", headers_topics_tls.measure_workload(bed, key, options)


def run_backlog(target: Target, count: int) -> Figures:
    """Fill a queue, crash the broker and drain the queue. The drain checks that nothing is lost."""
    queue = (*BACKLOG, "--prefix", "backlog", "--count", str(count), "--timeout", "300")
    filled = target.load("--mode", "publish", *queue)
    memory = rss_mib(target.pids())
    killed_at = time.monotonic()
    target.crash()
    first_message_at = target.load("--mode", "probe", *queue)["message_ns"] / 1e9
    drained = target.load("--mode", "drain", *queue, "--delete")
    if drained["consumed"] != count:
        sys.exit(f"{drained['consumed']} of {count} messages survived the crash")
    return {
        "fill cpu_us": filled["broker_cpu_us_per_message"],
        "fill per_second": filled["publish_rate"],
        "fill rss_mib": memory,
        "restart first_message_s": first_message_at - killed_at,
        "restart recovered": drained["consumed"],
        "drain cpu_us": drained["broker_cpu_us_per_message"],
        "drain per_second": drained["consume_rate"],
    }


def measure_backlog(options: argparse.Namespace) -> Iterator[Row]:
    with testbed(options) as bed:
        runs = {
            name: partial(run_backlog, target, options.messages)
            for name, target in bed.targets.items()
        }
        found = in_turns(runs, options.rounds)
    for step, title in (
        ("fill ", "W9: fill a queue"),
        ("restart ", "W11: restart after kill -9"),
        ("drain ", "W9: drain the queue"),
    ):
        yield title, {broker: with_prefix(figures, step) for broker, figures in found.items()}


def with_prefix(figures: Figures, prefix: str) -> Figures:
    """Return the figures whose names have this prefix, and remove it."""
    return {name[len(prefix) :]: each for name, each in figures.items() if name.startswith(prefix)}


def measure_connections(options: argparse.Namespace) -> Iterator[Row]:
    with testbed(options) as bed:
        figures = headers_topics_tls.measure_workload(bed, "connect", options)
    yield "W10: open a connection and a channel", figures


def run_pika(target: Target, kind: str, seconds: float) -> Figures:
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", target.port)) as connection:
        channel, properties = connection.channel(), pika.BasicProperties(delivery_mode=2)
        channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
        channel.confirm_delivery()
        count, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            channel.basic_publish("", kind, bytes(100), properties)
            count += 1
        channel.queue_delete(kind)
    return {"per_second": count / seconds}


def measure_pika(options: argparse.Namespace) -> Iterator[Row]:
    with testbed(options) as bed:
        for kind in ("classic", "quorum"):
            runs = {
                name: partial(run_pika, target, kind, options.seconds)
                for name, target in bed.targets.items()
            }
            yield f"pika: one confirm at a time, {kind} queue", in_turns(runs, options.rounds)


def measure_clusters(options: argparse.Namespace) -> Iterator[Row]:
    if not is_installed():
        print("clusters not measured: ZooKeeper is not installed", file=sys.stderr)
        return
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="amqbroker-bench-"))
        amqload = build_amqload(Path(directory))
        ports = {}
        for name, installed in builds(options).items():
            nodes = stack.enter_context(cluster(installed)).nodes
            nodes[0].control("set_policy", "mirrored", "^mirrored", '{"ha-mode": "all"}')
            ports[name] = [node.port for node in nodes]
        if options.rabbitmq:
            theirs = stack.enter_context(rabbitmq_cluster(3, in_prefix(options.rabbitmq.resolve())))
            ports[RABBITMQ] = [node.address.port for node in theirs]
        for kind, queue in REPLICATED.items():
            for key in ("W3", "W4"):
                runs = {
                    name: partial(
                        run_workload, cluster_load(amqload, each, queue), key, options.seconds
                    )
                    for name, each in ports.items()
                    # RabbitMQ 4 has no mirrored classic queues.
                    if name != RABBITMQ or kind == "quorum queue"
                }
                yield f"{key}: three nodes, {kind}", in_turns(runs, options.rounds)


def cluster_load(amqload: Path, ports: list[int], queue: tuple[str, ...]) -> Callable[..., Figures]:
    """Return a function that loads the first node, and measures the CPU time of all nodes."""
    pids = ",".join(str(pid) for port in ports for pid in listeners(port))
    return partial(run_amqload, amqload, f"127.0.0.1:{ports[0]}", "--pid", pids, *queue)


PARTS = {
    "messages": measure_messages,
    "realistic": measure_realistic,
    "backlog": measure_backlog,
    "connections": measure_connections,
    "pika": measure_pika,
    "clusters": measure_clusters,
}


def rounded(value: float | None) -> str:
    """Format a figure with two significant digits, or three if it is 100 or more."""
    if value is None:
        return "-"
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 99.5 else f"{value:#.2g}".rstrip(".")


def format_part(rows: dict[str, dict[str, Figures]], brokers: list[str]) -> str:
    """Format a table in which each cell lists the brokers' figures in the given order."""
    names = [name for name in HEADINGS if any(name in row[THIS] for row in rows.values())]
    lines = []
    for title, row in rows.items():
        line = [title]
        for name in names:
            values = [row.get(broker, {}).get(name) for broker in brokers]
            line.append(" / ".join(map(rounded, values)) if name in row[THIS] else "")
        if OTHER in brokers:
            other = row[OTHER].get("cpu_us")
            line.append(f"{row[THIS]['cpu_us'] / other:.2f}" if other else "")
        lines.append(line)
    ratio = ["CPU ratio"] if OTHER in brokers else []
    return table(["workload", *(HEADINGS[name] for name in names), *ratio], lines)


def main() -> None:
    """Measure, print the results, and draw the chart if requested."""
    parser = parser_of(__doc__)
    headers_topics_tls.add_options(parser)
    parser.add_argument("--parts", default=",".join(PARTS), help="default: %(default)s")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="draw the CPU times as SVG")
    parser.set_defaults(seconds=2.0)
    options = parser.parse_args()
    if unknown := set(options.parts.split(",")) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    if options.chart:
        # Import it before measuring, so that a missing library does not waste the run.
        from _chart import draw
    brokers = [*builds(options), *([RABBITMQ] if options.rabbitmq else [])]
    if not options.json:
        print(f"{machine_line()}. Each cell shows {' / '.join(brokers)}.", flush=True)
    found = {}
    for part in options.parts.split(","):
        found[part] = dict(PARTS[part](options))
        if not options.json:
            print(f"\n{format_part(found[part], brokers)}", flush=True)
    if options.json:
        print(json.dumps(found))
    if options.chart:
        draw([row for rows in found.values() for row in rows.items()], options.chart)


if __name__ == "__main__":
    main()
