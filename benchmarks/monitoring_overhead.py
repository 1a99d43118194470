"""Measure the overhead per message of monitoring the broker.

    python benchmarks/monitoring_overhead.py
    python benchmarks/monitoring_overhead.py --workloads W1,W3 --runs 5

Runs alternate between two brokers. One has the HTTP API and metrics disabled. The other receives
the requests of an open web UI every 5 seconds, and a Prometheus scrape every 15. The result is CPU
time per message. The last columns show the median, minimum and maximum ratio over all pairs of
runs.

On a busy machine these ratios vary by more than the overhead itself. The first line therefore shows
the extra CPU time of the monitored broker while both are idle.
"""

from __future__ import annotations

import json
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from _broker import Installed, build_amqload, machine_line, median, parser_of, table
from http_api import Ports, get
from load import run_workloads
from load.run_workloads import WORKLOADS, Endpoint

from tests.support.process import BrokerProcess

CPU = "broker_cpu_us_per_message"
SAMPLES = "msg_rates_age=600&msg_rates_incr=10&lengths_age=600&lengths_incr=10"
PAGE = (f"/api/overview?{SAMPLES}", "/api/nodes")
PAGE_S = 5
PROMETHEUS = ("/metrics",)
PROMETHEUS_S = 15
NOBODY: dict[str, Any] = {"management": {"listeners": [], "metrics_listeners": []}}


def watch(ports: dict[str, int]) -> None:
    """Send the requests of the web UI and of Prometheus until this process is terminated."""
    second = 0
    while True:
        asked = PAGE if second % PAGE_S == 0 else ()
        if second % PROMETHEUS_S == 0:
            asked += PROMETHEUS
        for path in asked:
            get(ports[path], path)
        time.sleep(1)
        second += 1


@contextmanager
def both(installed: Installed, folder: Path) -> Iterator[tuple[BrokerProcess, BrokerProcess]]:
    """Provide an unmonitored broker and a monitored one."""
    homes = [folder / name for name in ("alone", "watched")]
    for home in homes:
        home.mkdir(parents=True)
    settings = homes[0] / "amqbroker.yaml"
    settings.write_text(json.dumps(NOBODY))
    ports = Ports(homes[1])
    places = {path: ports.of(path) for path in PAGE + PROMETHEUS}
    with (
        installed.broker(homes[0], arguments=("--config", str(settings))) as alone,
        installed.broker(homes[1], arguments=ports.arguments) as watched,
    ):
        for path, port in places.items():
            get(port, path)  # the first request imports the libraries
        watcher = multiprocessing.Process(target=watch, args=(places,))
        watcher.start()
        try:
            yield alone, watched
        finally:
            watcher.terminate()
            watcher.join()


def idle_cost(installed: Installed, folder: Path, seconds: float) -> float:
    """Return the fraction of one core that monitoring costs an idle broker."""
    with both(installed, folder) as brokers:
        before = [run_workloads.cpu_seconds([broker.pid]) for broker in brokers]
        time.sleep(seconds)
        after = [run_workloads.cpu_seconds([broker.pid]) for broker in brokers]
    alone, watched = (end - begin for begin, end in zip(before, after, strict=True))
    return float(watched - alone) / seconds


def measure(options: Any, installed: Installed, folder: Path, workload: str) -> list[list[Any]]:
    """Run one workload on both brokers, and return the pairs of runs."""
    with both(installed, folder / workload) as (alone, watched):
        options.endpoints = [
            Endpoint(f"alone={alone.address}"),
            Endpoint(f"watched={watched.address}"),
        ]
        pairs: list[list[Any]] = run_workloads.measure(options, workload)
    return pairs


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    run_workloads.add_options(parser)
    parser.set_defaults(workloads="W1,W2,W3,W4,W5,W6", seconds=5.0, warmup=1.0, retries=2)
    parser.set_defaults(patience=30.0, runs=5, user="guest", password="guest", vhost="/")
    parser.add_argument(
        "--idle", type=float, default=30.0, help="seconds of idle measurement (%(default)s)"
    )
    options = parser.parse_args()
    installed = Installed(options.python)
    rows = []
    found: dict[str, list[list[float]]] = {}
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        folder = Path(name)
        idle = idle_cost(installed, folder / "idle", options.idle)
        options.amqload = build_amqload(folder)
        for workload in filter(None, options.workloads.split(",")):
            pairs = measure(options, installed, folder, workload)
            if errors := [run["error"] for pair in pairs for run in pair if "error" in run]:
                sys.exit(f"{workload}: {errors[0]}")
            costs = [[run_workloads.get(run, CPU) for run in pair] for pair in pairs]
            found[workload] = costs
            ratios = [watched / alone for alone, watched in costs]
            cells = [f"{median(column):.2f}" for column in zip(*costs, strict=True)]
            cells += [f"{ratio:.3f}" for ratio in (median(ratios), min(ratios), max(ratios))]
            rows.append([f"{workload}: {WORKLOADS[workload][0]}", *cells])
    if options.json:
        print(json.dumps({"broker": str(installed), "idle": idle, "cpu_us": found}))
        return 0
    print(f"{installed} on {machine_line()}; {options.runs} pairs of runs")
    print(f"To be watched takes {idle:.2%} of a processor.\n")
    print(table(["workload", "alone, µs", "watched, µs", "ratio", "least", "most"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
