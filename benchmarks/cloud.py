"""Measure amqbroker and RabbitMQ under production conditions: slow syncs, a network and late acks.

    make bench ARGS="cloud --against ../before --rabbitmq PREFIX"
    make bench ARGS="cloud --list"
    make bench ARGS="cloud --rows tasks,slow,frozen --json results.json"

PREFIX is a conda environment that contains RabbitMQ. The benchmark needs a C compiler, and Debian's
`zookeeper` for the cluster rows. It uses only loopback addresses.

A preloaded library replaces every sync call by a sleep, so the machine's own disk does not matter,
and the CPU time excludes the kernel's work for a sync. Syncs of different threads overlap, as do
those that were started early with sync_file_range(). Bandwidth is reported, but not limited. The
library also diverts connections between nodes through a relay that delays them. Clients are not
delayed.

In a cluster, one node leads all queues, publishers use the second, and consumers the third. With a
fault, consumers use the second. Messages are persistent, have 1 KiB and are confirmed.

By default, a cluster has one ZooKeeper server, which no fault affects. With `--ensemble`, each node
has a server beside it, which shares its slow disk and its freezes, and all their connections use
TLS, as after `amqbroker cluster install`.

RabbitMQ 4.2 confirms without a sync on classic queues, so only its quorum queues are equivalent.

Columns:

    limit      the lowest possible latency of a stored message: one sync, one round trip to a
               replica, and one round trip to the leader if the client uses another node
    p50...     milliseconds from a publish to its confirm, or for the whole operation
    CPU        microseconds per operation, for all nodes and ZooKeeper
    syncs/s    for the busiest node. A sync is at least one I/O operation.
    MB/s, B/op bytes that the busiest node wrote to files. A device rounds each sync up to 4 KiB.
    ZK/s       writes to the cluster's register in ZooKeeper
    bypass %   the share of the time for which the register has named a late mirror
    starved    the time that the brokers and the client waited for a CPU, as a multiple of the time
               that they ran. Above 1, latency and throughput mostly describe the machine.

`!` marks a figure that exceeds a basic cloud volume (3,000 IOPS, 125 MB/s). On a busy machine,
`--slow-motion 10` makes syncs, round trips and the clients' pauses ten times as long, and scales
latencies and rates back. The brokers' timers are not scaled, so CPU time and bytes per operation
are then too high. It does not suit the rows with faults.
"""

import argparse
import asyncio
import json
import signal
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from _testbed import RABBITMQ, builds
from production.deployment import Deployment, deployed
from production.run import Row, Run
from production.workloads import ROWS

VOLUME_IOPS, VOLUME_MB_PER_S = 3000, 125
HEADINGS = {
    "per_second": "per second",
    "p50_ms": "p50",
    "p99_ms": "p99",
    "max_ms": "max",
    "cpu_us": "CPU µs",
    "syncs_per_second": "syncs/s",
    "mb_per_second": "MB/s",
    "bytes_per_operation": "B/op",
    "register_writes_per_second": "ZK/s",
    "bypassed_percent": "bypass %",
    "starved": "starved",
}
LIMITS = {"syncs_per_second": VOLUME_IOPS, "mb_per_second": VOLUME_MB_PER_S}


def cell(figures: dict, key: str) -> str:
    if key not in figures:
        return "-"
    value = figures[key]
    return f"{value:,.{0 if value >= 20 else 1}f}" + "!" * (value > LIMITS.get(key, value))


def print_table(results: dict[str, dict[str, dict]], options: argparse.Namespace) -> None:
    lines = [["row", "limit", *HEADINGS.values()]]
    for name, by_broker in results.items():
        trips = ROWS[name].round_trips if options.sync_ms >= 0 else None
        limit = "-" if trips is None else f"{options.sync_ms + trips * options.round_trip_ms:g}"
        cells = [" / ".join(cell(each, key) for each in by_broker.values()) for key in HEADINGS]
        lines.append([name, limit, *cells])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    print(f"\nSyncs take {options.sync_ms:g} ms, and round trips {options.round_trip_ms:g} ms.")
    print(f"Each cell shows {' / '.join(next(iter(results.values())))}.\n")
    for line in lines:
        print("| " + " | ".join(map(str.ljust, line, widths, strict=False)) + " |")
    for name, by_broker in results.items():
        for broker, figures in by_broker.items():
            for key in ("error", "missing_replies"):
                if figures.get(key):
                    print(f"{name}, {broker}: {key.replace('_', ' ')}: {figures[key]}")


def measure(deployment: Deployment, row: Row, options: argparse.Namespace) -> dict:
    """Return the figures of a row, or its error."""
    limit_s = options.warm_up + row.settle_s + options.seconds + options.timeout
    try:
        return asyncio.run(asyncio.wait_for(Run(deployment, row, options).measure(), limit_s))
    except (OSError, RuntimeError) as error:
        return {"error": repr(error)}


def summarize(rounds: list[dict]) -> dict:
    """Return the median of each figure, or the first error."""
    errors = [each for each in rounds if "error" in each]
    if errors:
        return errors[0]
    medians = {key: median(each[key] for each in rounds) for key in rounds[0]}
    return medians | {"missing_replies": sum(each["missing_replies"] for each in rounds)}


def measure_group(
    brokers: dict, size: int, names: list[str], options: argparse.Namespace
) -> dict[str, dict[str, dict]]:
    """Start all brokers, and alternate between them, because a machine's speed drifts."""
    results = {}
    with ExitStack() as stack:
        running = {
            broker: stack.enter_context(deployed(installed, size, options))
            for broker, installed in brokers.items()
        }
        for name in names:
            rounds = {broker: [] for broker in brokers}
            for broker in list(brokers) * (1 if ROWS[name].fault else options.rounds):
                found = measure(running[broker], ROWS[name], options)
                rounds[broker].append(found)
                text = ", ".join(f"{HEADINGS[key]} {cell(found, key)}" for key in HEADINGS)
                print(f"{name}, {broker}: {found.get('error', text)}", file=sys.stderr)
            results[name] = {broker: summarize(each) for broker, each in rounds.items()}
    return results


def parse_options(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, names = parser.add_argument, partial(str.split, sep=",")
    add("--list", action="store_true", help="describe the rows")
    add("--rows", type=names, default=list(ROWS), help="names, separated by commas")
    add("--python", default=sys.executable, help="the interpreter that runs amqbroker")
    add("--against", type=Path, help="another checkout or virtual environment")
    add("--rabbitmq", type=Path, metavar="PREFIX", help="compare with RabbitMQ")
    add("--seconds", type=float, default=6, help="duration of each measurement (%(default)s)")
    add("--rounds", type=int, default=1, help="for the median of rows without a fault (1)")
    add("--warm-up", type=float, default=2, help="seconds of load before it (%(default)s)")
    add("--timeout", type=float, default=120, help="further seconds allowed per row (%(default)s)")
    add("--sync-ms", type=float, default=2, help="duration of a sync; -1: real (%(default)s)")
    add("--round-trip-ms", type=float, default=1, help="between nodes (%(default)s)")
    add("--ensemble", action="store_true", help="see above")
    add("--slow-motion", type=float, default=1, metavar="FACTOR", help="see above")
    add("--json", type=Path, metavar="FILE", help="also write all figures to this file")
    options = parser.parse_args(words)
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    return options


def group_by_deployment(names: list[str]) -> dict[tuple[int, str], list[str]]:
    """Group rows by their number of nodes. A row with a fault runs alone, since roles may move."""
    groups: dict[tuple[int, str], list[str]] = {}
    for name in names:
        groups.setdefault((ROWS[name].size, name if ROWS[name].fault else ""), []).append(name)
    return groups


def main() -> int:
    options = parse_options()
    if options.list:
        for name, row in ROWS.items():
            print(f"{name:18}{'three nodes' if row.size > 1 else 'one node':13}{row.title}")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    results: dict[str, dict[str, dict]] = {name: {} for name in options.rows}
    brokers = builds(options) | ({RABBITMQ: options.rabbitmq} if options.rabbitmq else {})
    for (size, _), names in group_by_deployment(options.rows).items():
        results |= measure_group(brokers, size, names, options)
    print_table(results, options)
    if options.json:
        options.json.write_text(json.dumps(results, indent=1))
    return int(any("error" in each for row in results.values() for each in row.values()))


if __name__ == "__main__":
    sys.exit(main())
