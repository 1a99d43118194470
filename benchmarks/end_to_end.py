"""Measure the CPU cost and latency of messages over real sockets.

    python benchmarks/end_to_end.py                                     all workloads
    python benchmarks/end_to_end.py --workloads W1,W7 --runs 5
    python benchmarks/end_to_end.py --beside rabbitmq=127.0.0.1:5673    compare with another broker
    python benchmarks/end_to_end.py --against ../before                 compare with another build
    python benchmarks/end_to_end.py --workloads W3,W7 --encrypted       the cost of encryption

Each workload starts the installed broker on a free port and drives it with amqload, which is built
on demand and checks for lost, duplicated and reordered messages. Rows show medians.

"CPU" is the broker's user and system time per delivery, so a fanout to ten queues counts as ten.
Compare this column, because throughput and latency depend on other activity on the machine. "noise"
is the fraction of the machine that other processes used; noisy runs are retried a few times. At
full speed, latency only reflects the queue length, so use W7 to measure it.

"disk" is the number of bytes written per published message. It can be less than the body size,
because a message that is acknowledged before its journal batch is never written. Linux counts whole
pages, and nothing on tmpfs.
"""

import argparse
import json
import secrets
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from _broker import Installed, build_amqload, machine_line, median, parser_of, table
from load import run_workloads
from load.run_workloads import WORKLOADS, Endpoint

from tests.support.process import BrokerProcess

# Column heading, path in amqload's result, scale factor, format.
COLUMNS = (
    ("CPU µs/msg", "broker_cpu_us_per_message", 1.0, ".2f"),
    ("published/s", "publish_rate", 1.0, ",.0f"),
    ("delivered/s", "consume_rate", 1.0, ",.0f"),
    ("p50 ms", "latency_us.p50", 1e-3, ".3f"),
    ("p99 ms", "latency_us.p99", 1e-3, ".3f"),
    ("confirm p50 ms", "confirm_latency_us.p50", 1e-3, ".3f"),
    ("confirm p99 ms", "confirm_latency_us.p99", 1e-3, ".3f"),
    ("disk B/msg", "written_bytes_per_message", 1.0, ",.0f"),
    ("RSS MiB", "broker_rss_kib", 1 / 1024, ".0f"),
    ("noise %", "noise", 100.0, ".0f"),
)

Result = dict[str, Any]


def parse_options(arguments: list[str]) -> argparse.Namespace:
    """Parse and validate the command line."""
    parser = parser_of(__doc__)
    run_workloads.add_options(parser)
    parser.set_defaults(seconds=5.0, warmup=1.0, retries=2, patience=30.0)
    parser.add_argument(
        "--beside",
        action="append",
        default=[],
        type=Endpoint,
        metavar="NAME=HOST:PORT",
        help="a running broker to compare with, in alternating runs (repeatable)",
    )
    parser.add_argument("--against", type=Path, help="another checkout or virtual environment")
    parser.add_argument(
        "--encrypted",
        action="store_true",
        help="compare with a broker that encrypts its data directory, in alternating runs",
    )
    parser.add_argument("--user", default="guest", help="login for all brokers (%(default)s)")
    parser.add_argument("--pass", dest="password", default="guest")
    parser.add_argument("--vhost", default="/")
    options = parser.parse_args(arguments)
    if unknown := set(options.workloads.split(",")) - set(WORKLOADS):
        parser.error(f"no such workload: {', '.join(sorted(unknown))}")
    return options


def encrypted_broker(installed: Installed, home: Path) -> BrokerProcess:
    """Start a broker with a new encryption key."""
    home.mkdir()
    config = home / "amqbroker.yaml"
    config.write_text(f"encryption: {{keys: {secrets.token_hex(32)}}}")
    return installed.broker(home, arguments=("--config", str(config)))


def measure(
    options: argparse.Namespace, installed: Installed, folder: Path, workload: str
) -> dict[str, list[Result]]:
    """Run one workload, and return the results by broker."""
    home = folder / workload
    home.mkdir()
    with ExitStack() as stack:
        broker = stack.enter_context(installed.broker(home))
        options.endpoints = [Endpoint(f"amqbroker={broker.address}"), *options.beside]
        if options.against:
            other = Installed.at(options.against, options.python)
            broker = stack.enter_context(other.broker(home / "against"))
            options.endpoints.append(Endpoint(f"against={broker.address}"))
        if options.encrypted:
            broker = stack.enter_context(encrypted_broker(installed, home / "encrypted"))
            options.endpoints.append(Endpoint(f"encrypted={broker.address}"))
        print(f"{workload}: {WORKLOADS[workload][0]}", file=sys.stderr, flush=True)
        rounds = run_workloads.measure(options, workload)
    return {
        endpoint.name: [each[number] for each in rounds]
        for number, endpoint in enumerate(options.endpoints)
    }


def row(workload: str, broker: str, runs: list[Result]) -> list[str]:
    """Return the table row with the medians of the runs."""
    cells = [workload, broker]
    for _, path, scale, form in COLUMNS:
        values = [value for run in runs if (value := run_workloads.get(run, path)) is not None]
        cells.append(f"{median(values) * scale:{form}}" if values else "-")
    return cells


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark and print the results.

    Return 1 if a broker lost a message or refused a request.
    """
    options = parse_options(sys.argv[1:] if arguments is None else arguments)
    installed = Installed(options.python)
    results: dict[str, dict[str, list[Result]]] = {}
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        folder = Path(name)
        options.amqload = build_amqload(folder)
        for workload in options.workloads.split(","):
            results[workload] = measure(options, installed, folder, workload)
    errors = [
        f"{workload}, {broker}: {run['error']}"
        for workload, brokers in results.items()
        for broker, runs in brokers.items()
        for run in runs
        if "error" in run
    ]
    if options.json:
        how = {"broker": str(installed), "runs": options.runs, "seconds": options.seconds}
        print(json.dumps(run_workloads.machine() | how | {"workloads": results}, indent=1))
    else:
        print(f"{installed} on {machine_line()}; medians of {options.runs} runs\n")
        heads = ["", "broker", *(column[0] for column in COLUMNS)]
        rows = [row(w, b, runs) for w, brokers in results.items() for b, runs in brokers.items()]
        print(table(heads, rows) + "\n")
        for workload in results:
            print(f"{workload}: {WORKLOADS[workload][0]}")
    for error in errors:
        print(f"FAILED: {error}", file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
