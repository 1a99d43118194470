"""Measure HTTP API and metrics requests with many queues, and how long they delay AMQP clients.

    python benchmarks/http_api.py
    python benchmarks/http_api.py --queues 1000 --runs 3

Each queue holds one message, so it also has statistics. "Took" is the duration of a request.
Meanwhile an AMQP client polls the length of a queue, and "Waited" is its longest wait during the
request. Both are medians over all runs, because other activity on the machine can delay any single
reply. `quiet` is the baseline without an HTTP request.
"""

import http.client
import json
import sys
import tempfile
import threading
import time
from base64 import b64encode
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from _broker import Installed, machine_line, median, parser_of, table
from fairness import PROBE, Load
from pamqp import commands

from tests.support.client import Client, publish
from tests.support.ports import free_port

QUEUES = 10_000
QUIET = "quiet"
PATHS = (
    QUIET,
    "/api/queues",
    "/api/queues?page=1&page_size=100&sort=messages&sort_reverse=true",
    "/api/queues?disable_stats=true",
    "/api/overview",
    "/metrics",
    "/metrics/per-object",
    "/metrics/detailed?family=queue_coarse_metrics",
)
QUIET_S = 0.2
PAUSE_S = 0.001
LOGIN = "Basic " + b64encode(b"guest:guest").decode()


class Ports:
    """The HTTP ports of a broker, and the arguments that configure them."""

    def __init__(self, folder: Path, **other_settings: object) -> None:
        self.api, self.metrics = free_port(), free_port()
        places = {
            "listeners": [f"127.0.0.1:{self.api}"],
            "metrics_listeners": [f"127.0.0.1:{self.metrics}"],
        }
        settings = folder / "amqbroker.yaml"
        settings.write_text(json.dumps({"management": places, **other_settings}))
        self.arguments = ("--config", str(settings))

    def of(self, path: str) -> int:
        """Return the port that serves a path."""
        return self.api if path.startswith("/api") else self.metrics


def get(port: int, path: str) -> tuple[float, int]:
    """Send a GET request, and return its duration in seconds and the response size in bytes."""
    if path == QUIET:
        time.sleep(QUIET_S)
        return QUIET_S, 0
    began = time.monotonic()
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request("GET", path, headers={"Authorization": LOGIN})
    answer = connection.getresponse()
    size = len(answer.read())
    connection.close()
    if answer.status != 200:
        raise RuntimeError(f"{path}: {answer.status}")
    return time.monotonic() - began, size


class Probe(threading.Thread):
    """A thread that polls a queue's length for the duration of a `with` block."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self._client = Client(port)
        self._is_over = threading.Event()
        self.waited_ms = 0.0

    def run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            began = time.monotonic()
            self._client.queue_depth(PROBE)
            self.waited_ms = max(self.waited_ms, (time.monotonic() - began) * 1000)

    def __enter__(self) -> Probe:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self.join()
        self._client.close()


def measure(installed: Installed, queues: int, runs: int) -> dict[str, dict[str, float]]:
    """Measure every path on one broker.

    The requests are made by another process, because in this process they would delay the probe.
    """
    found: dict[str, dict[str, float]] = {}
    with (
        tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name,
        ProcessPoolExecutor(1) as other,
    ):
        ports = Ports(Path(name))
        with installed.broker(Path(name), arguments=ports.arguments) as broker:
            load = Load(broker, 1.0)
            load.client.call(commands.Queue.Declare(0, PROBE))
            load.queues(queues, "all")
            load.send(publish("all", "", b"x", persistent=False))
            for path in ("/api/whoami", "/metrics"):
                other.submit(get, ports.of(path), path).result()
            for path in PATHS:
                took, waited = [], []
                for _ in range(runs):
                    with Probe(broker.port) as probe:
                        seconds, size = other.submit(get, ports.of(path), path).result()
                    took.append(seconds * 1000)
                    waited.append(probe.waited_ms)
                found[path] = {
                    "took_ms": median(took),
                    "waited_ms": median(waited),
                    "waited_ms_max": max(waited),
                    "mib": size / 2**20,
                }
    return found


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument("--queues", type=int, default=QUEUES, help="number of queues (%(default)s)")
    parser.add_argument("--runs", type=int, default=9, help="requests of each kind (%(default)s)")
    options = parser.parse_args()
    installed = Installed(options.python)
    found = measure(installed, options.queues, options.runs)
    if options.json:
        print(json.dumps({"broker": str(installed), "queues": options.queues, "paths": found}))
        return 0
    print(f"{installed} on {machine_line()}, {options.queues:,} queues\n")
    rows = [
        [
            path,
            f"{one['took_ms']:.0f}",
            f"{one['waited_ms']:.1f}",
            f"{one['waited_ms_max']:.1f}",
            f"{one['mib']:.1f}",
        ]
        for path, one in found.items()
    ]
    print(table(["path", "took, ms", "waited, ms", "at worst", "size, MiB"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
